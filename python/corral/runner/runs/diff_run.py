"""A turn that answers `!diff`. It needs no agent, so it can run beside a prompt or a question."""

import asyncio
from collections.abc import Callable, Sequence

from corral.core import logs
from corral.core.wire.attachments import Attachment
from corral.runner.acp.output.transcript import Transcript
from corral.runner.acp.source import AcpSource
from corral.runner.acp.tools import mcp
from corral.runner.acp.tools.tool_calls import make_fence
from corral.runner.acp.workplace import Workplace
from corral.runner.projects.diffs.diff_bases import DiffBase, choose_base
from corral.runner.projects.diffs.patches import Part, Patch
from corral.runner.projects.diffs.tree_search import (
    READ_ERRORS,
    TREES_MAX,
    find_trees,
    read_start,
)
from corral.runner.projects.repositories.git import CommandError
from corral.runner.projects.repositories.other_work import describe_other_work, format_names
from corral.runner.projects.repositories.working_tree import (
    ABSENT,
    Change,
    NoRepositoryError,
    RepositoryError,
    WorkingTree,
)
from corral.runner.protocol.messages import PrepareRequest, RunOutcome, RunResult
from corral.runner.replies.choices import make_visible
from corral.runner.replies.outcome import with_attachments
from corral.runner.replies.redaction import Secrets
from corral.runner.runs.base_run import TaskRun

TIMEOUT_S = 60.0
COMMITS_SHOWN_MAX = 20
FILES_SHOWN_MAX = 50  # of each list
NAME_MAX_CHARS = 160
PREVIEW_MAX_LINES = 80
PREVIEW_MAX_BYTES = 4000
LARGE_BYTES = 100_000  # from here on, a change's size is shown
_FAILED = "Git could not read the repository: it may be damaged or too large, or git is missing."
_SANDBOXED = "If it is outside the sandbox, the operator can add it to `sandbox_readable`."

_log = logs.get("cowboy.runner")


class DiffRun(TaskRun):
    """A problem is an ordinary reply, so that it is no failure of the agent's."""

    def __init__(
        self, source: AcpSource, request: PrepareRequest, on_over: Callable[[], None]
    ) -> None:
        super().__init__(on_over)
        self._source = source
        self._request = request
        self._patches = 0
        self._git = source.git.enter_home(source.find_channel(request.session))
        plan = source.plan
        if warm := source.find_conversation(request.session):
            self._secrets = warm.secrets
        else:
            self._secrets = Secrets(
                self._git.agent_environment, mcp.list_secret_files(plan), plan.mcp_servers
            )
        self._reply = Transcript(plan.output, self._secrets)

    def _build_result(self) -> RunResult | None:
        if self.ending:
            return None
        text, files = self._reply.build_reply()
        result = RunResult(RunOutcome.COMPLETED, text, "", went=True)
        return with_attachments(self._source.plan.output, result, files)

    async def _run(self) -> None:
        request = self._request
        say = self._reply.add_paragraph
        call = request.order.only_call
        if call is None or call.argument:
            say("Send `!diff` alone, without other words. Nothing was done.")
            return
        try:
            async with asyncio.timeout(TIMEOUT_S):
                await self._describe_work()
        except RepositoryError as error:
            say(f"There is no diff. {error}")
        except TimeoutError:
            say(f"There is no diff. The comparison took more than {TIMEOUT_S:g} seconds.")
        except (CommandError, OSError, ValueError) as error:  # the last is for unexpected output
            _log.warning("diff_failed", turn=request.turn, error=type(error).__name__)
            say(f"There is no diff. {_FAILED}")
            if self._source.git.is_sandboxed:
                say(_SANDBOXED)

    async def _describe_work(self) -> None:
        workplace = self._open_workplace()
        trees = find_trees(
            self._git, workplace.channel, workplace.root, is_private=workplace.is_private
        )
        if not trees:
            raise NoRepositoryError
        if len(trees) == 1:
            await self._describe_tree(workplace, trees[0])
        else:
            await self._describe_trees(workplace, trees)

    async def _describe_trees(self, workplace: Workplace, trees: list[WorkingTree]) -> None:
        say = self._reply.add_paragraph
        unchanged = []
        for tree in trees[:TREES_MAX]:
            try:
                if not await self._describe_tree(workplace, tree, needs_work=True):
                    unchanged.append(tree.subfolder)
            except READ_ERRORS:
                say(f"Git could not read the repository {self._quote(tree.subfolder)}.")
        if unchanged:
            say(f"No files have changed in {format_names(unchanged, self._quote)}.")
        if rest := [tree.subfolder for tree in trees[TREES_MAX:]]:
            names = format_names(rest, self._quote)
            say(f"Only {TREES_MAX} repositories are compared, which leaves out {names}.")

    async def _describe_tree(
        self, workplace: Workplace, tree: WorkingTree, *, needs_work: bool = False
    ) -> bool:
        """Return whether the repository was described."""
        await tree.open()
        base = await choose_base(tree, read_start(workplace.channel, tree), workplace.base_branch)
        commits = await tree.list_commits(base.commit)
        changes = await tree.list_changes(base.commit)
        for folder in workplace.private_folders:
            if not workplace.is_private and folder.is_relative_to(tree.top):
                # The conversations' own folders are inside this repository, and are not its work.
                foreign = f"{folder.relative_to(tree.top)}/"
                changes = [change for change in changes if not change.path.startswith(foreign)]
        other_work = await describe_other_work(tree, self._quote)
        if needs_work and not (commits or changes or other_work):
            return False

        self._add_heading(tree, base)
        if other_work:
            self._reply.add_paragraph(other_work)
        if changes and workplace.workspace is not None:
            patch = Patch(
                tree, workplace.workspace, self._secrets, self._reply.attachments.file_max_bytes
            )
            await self._describe_patch(patch, tree, commits, changes)
            return True
        self._add_list("Commits", commits, COMMITS_SHOWN_MAX, self._quote)
        if changes:
            self._add_names("Changed files", tree, changes, {})
            self._reply.note("No patch is attached: the operator has turned off sending files.")
        elif other_work:
            self._reply.add_paragraph("No files have changed in this checkout.")
        else:
            self._reply.add_paragraph("No files have changed.")
        return True

    async def _describe_patch(
        self, patch: Patch, tree: WorkingTree, commits: list[str], changes: list[Change]
    ) -> None:
        if body := await patch.build(changes):
            self._patches += 1
            name = "changes.patch" if self._patches == 1 else f"changes-{self._patches}.patch"
            self._reply.attachments.attach(Attachment("base64", body, name, "text/x-diff"))
            if tree.subfolder:
                self._reply.add_paragraph(f"Apply `{name}` in {self._quote(tree.subfolder)}.")
        parts = sorted(patch.parts.values(), key=lambda part: (-part.size_bytes, part.change.path))
        withheld = [change for change in changes if change.path in patch.withheld]
        self._reply.add_paragraph(_format_total(parts, len(withheld)))
        self._add_list("Commits", commits, COMMITS_SHOWN_MAX, self._quote)
        self._add_parts(parts)
        self._add_names("Changed files that are not sent", tree, withheld, patch.withheld)
        self._add_preview(parts)

    def _open_workplace(self) -> Workplace:
        """Return the running agent's workplace, or else one with the stored rules for files."""
        self._secrets.reload()
        warm = self._source.find_conversation(self._request.session)
        if warm is not None and warm.connection.process is not None:
            return warm.workplace
        workplace = self._source.locate_workplace(self._request)
        project = workplace.location.project
        if project and project not in self._source.plan.projects:
            raise RepositoryError("This conversation's project is no longer available.")
        if change := self._source.projects.describe_change(workplace.channel, workplace.location):
            raise RepositoryError(f"Note that {change}.")
        workplace.restore_rules(self._reply, self._source.git.list_hidden(workplace.root))
        return workplace

    def _add_heading(self, tree: WorkingTree, base: DiffBase) -> None:
        branch = f"Branch {self._quote(tree.branch)}" if tree.branch else "Detached HEAD"
        if tree.subfolder:
            branch += f" in {self._quote(tree.subfolder)}"
        name = self._quote(base.branch) if base.branch else base.description
        where = f" at {base.commit[:7]}" if base.commit else ""
        self._reply.add_paragraph(f"{branch}, compared with {name}{where}.")
        if not tree.is_private:
            self._reply.note("The directory is shared, so the lists may include others' work.")

    def _add_parts(self, parts: list[Part]) -> None:
        def format_part(part: Part) -> str:
            state = _describe_state(part.change)
            if part.old_path:
                state = f"renamed from {self._quote(part.old_path)}"
                if not part.change.is_committed:
                    state += ", uncommitted"
            line = f"{self._quote(part.change.path)} ({state})"
            if not (part.added or part.removed):
                return line
            return f"{line}: +{part.added} -{part.removed}{_format_size(part.size_bytes)}"

        self._add_list("Changed files", parts, FILES_SHOWN_MAX, format_part)

    def _add_names(
        self, title: str, tree: WorkingTree, changes: list[Change], reasons: dict[str, str]
    ) -> None:
        def format_change(change: Change) -> str:
            size = _format_size(tree.read_size(change))
            line = f"{self._quote(change.path)} ({_describe_state(change)}{size})"
            return f"{line}: {reasons[change.path]}" if change.path in reasons else line

        ranked = sorted(changes, key=tree.read_size, reverse=True)
        self._add_list(title, ranked, FILES_SHOWN_MAX, format_change)

    def _add_preview(self, parts: list[Part]) -> None:
        """Show a small patch in the message, because a phone does not open the file."""
        if sum(len(part.hunks) for part in parts) > PREVIEW_MAX_LINES:
            return
        blocks = []
        for part in parts:
            if part.hunks:
                text = "\n".join(part.hunks).encode("latin-1").decode(errors="replace")
                shown = make_visible(text[: PREVIEW_MAX_BYTES + 1].replace("\r\n", "\n"))
                fence = make_fence(shown, 3)
                blocks.append(f"{self._quote(part.change.path)}\n{fence}diff\n{shown}\n{fence}")
        preview = "\n\n".join(blocks)
        room_bytes = self._source.plan.output.reply_max_bytes - len(self._reply.text) - len("\n\n")
        if len(preview.encode()) <= min(room_bytes, PREVIEW_MAX_BYTES):
            self._reply.add_paragraph(preview)

    def _add_list[T](
        self, title: str, items: Sequence[T], limit: int, format_item: Callable[[T], str]
    ) -> None:
        lines = [f"- {format_item(item)}" for item in items[:limit]]
        if len(items) > limit:
            lines.append(f"- and {len(items) - limit} more")
        if lines:
            self._reply.add_paragraph("\n".join([f"{title} ({len(items)}):", *lines]))

    def _quote(self, text: str) -> str:
        """Return a code span. Secrets are replaced first, because cutting could hide one."""
        text = self._secrets.redact_json(text)[: NAME_MAX_CHARS + 1]
        text = make_visible(text).replace("\n", "\\n").replace("`", "\\x60")
        return f"`{text}`" if len(text) <= NAME_MAX_CHARS else f"`{text[:NAME_MAX_CHARS]}…`"


def _format_total(parts: list[Part], withheld_count: int) -> str:
    count = len(parts) + withheld_count
    total = f"Total: {count} {'file' if count == 1 else 'files'}"
    added = sum(part.added for part in parts)
    removed = sum(part.removed for part in parts)
    lines = f"+{added} -{removed}"
    if not parts:
        return f"{total}, not sent."
    if withheld_count:
        return f"{total}, {withheld_count} not sent. The patch has {lines}."
    return f"{total}, {lines}."


def _format_size(size_bytes: int) -> str:
    return f", {size_bytes / 1_000_000:.1f} MB" if size_bytes >= LARGE_BYTES else ""


def _describe_state(change: Change) -> str:
    if change.is_hidden:
        return "not compared"
    if not change.new_mode:
        return "untracked"
    kind = "changed"
    if change.new_mode == ABSENT:
        kind = "deleted"
    elif change.old_mode == ABSENT:
        kind = "added"
    return kind if change.is_committed else f"{kind}, uncommitted"
