"""The directory of one conversation: its project, and the files that it may send from there."""

import contextlib
import os
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from corral.core.text import join_paragraphs
from corral.core.wire import push_line
from corral.runner.acp.output.transcript import Transcript
from corral.runner.acp.prompt import Prompt
from corral.runner.acp.questions import unanswered
from corral.runner.acp.tools import mcp
from corral.runner.acp.work import pending_notes
from corral.runner.acp.work.interruptions import Interruptions
from corral.runner.network.plan import Egress, NetworkPlan
from corral.runner.network.spec import MeterSpec
from corral.runner.projects import environment_script, rights
from corral.runner.projects.attachments.provenance import Activity, Provenance
from corral.runner.projects.attachments.tracked_files import TrackedFiles
from corral.runner.projects.attachments.workspace import Workspace
from corral.runner.projects.clones.clone_paths import locate_clones
from corral.runner.projects.clones.manifests import Manifest, read_manifest
from corral.runner.projects.diffs.tree_search import list_start_files, record_start
from corral.runner.projects.lineage import Holding, Lineage
from corral.runner.projects.merges.clone import UsedClone
from corral.runner.projects.projects import (
    Location,
    Projects,
    is_choice,
)
from corral.runner.protocol.forge_route import ForgeRoute, find_upstream
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.protocol.names import apply_prefix
from corral.runner.protocol.plan import AcpPlan
from corral.runner.replies.choices import escape
from corral.runner.replies.redaction import Secrets
from corral.runner.sandbox.confinement import Grant, Sandbox
from corral.runner.storage import records
from corral.runner.storage.directories import (
    Channel,
)
from corral.runner.storage.uploads import Uploads
from corral.runner.vendors.default import HOST_TOOL
from corral.runner.vendors.registry import VENDORS

# Only a conversation in a clone loads the code for merges, and only one with a token the forge's.
if TYPE_CHECKING:
    from corral.runner.forge.reporting.lookups import Lookups
    from corral.runner.projects.merges.watch import MergeWatch

INLINE_MAX_BYTES = 64 * 1024  # the bridge makes a file of a longer reply, with its last line

_KEPT = (
    "This conversation keeps the previous one's clone of {project}, which has {work}. "
    "Nothing was fetched."
)
_KEPT_FOR_AGENT = (
    "Note from the chat system: your working directory is the previous conversation's clone, "
    "which has {work}. Do not discard that work unless the user asks you to. "
    "The clone may lack what was merged since."
)
_CLONE_FOR_AGENT = (
    "Note from the chat system: your working directory is a separate clone of the user's "
    "repository. This was its state when it was made. {note}"
)
_RENAMED = "Note from the chat system: your branch {old} is now named {new}."
_SANDBOX_FOR_AGENT = (
    "Note from the chat system: you run in a sandbox, {network}. You can write your "
    "working directory, a private home and a private /tmp. The user's home, with its tools, logins "
    "and SSH keys, is hidden, except for paths that the operator has added. If something that you "
    "need is missing or read-only, name it: the operator can add it to sandbox_readable or "
    "sandbox_writable. Do not skip hooks or checks to get around it."
)
_MOVED = (
    "This conversation has moved to another home, which keeps the agent's users apart. "
    "Files outside its project have stayed behind, where the operator can get them."
)
_OPEN_NETWORK = "with network access"
_CLOSED_NETWORK = (
    "whose proxy allows {hosts}. If you need another, ask for it with the tool "
    f"{HOST_TOOL}. The user cannot reach a server that you start"
)
HOSTS_TOLD_MAX = 40

REFUSALS_MAX = 16  # of commands, remembered for each conversation


class Workplace:
    """A location is fixed for an agent's process. Methods raise `AgentError` and `OSError`."""

    def __init__(
        self,
        plan: AcpPlan,
        channel: Channel,
        location: Location | None = None,
        projects: Projects | None = None,
        activity: Activity | None = None,
    ) -> None:
        self.location = location or Location("", Path(plan.working_directory or channel.directory))
        self.uploads = Uploads(channel)
        self.interruptions = Interruptions(channel)
        self.channel = channel
        self.is_busy: Callable[[], bool] = lambda: False  # with background work or a terminal
        self.is_followed: Callable[[str, str], bool] = lambda _project, _branch: False
        # Before each request in a project with a token, with the base for its pull requests.
        self.on_base: Callable[[PrepareRequest, str], None] = lambda _request, _base: None
        self.meter: MeterSpec | None = None  # if its proxy counts the model calls
        self._follow_up_clone: UsedClone | None = None  # in place of a `MergeWatch`
        self._merges: MergeWatch | None = None  # once an agent starts in a clone
        self._lookups: Lookups | None = None  # once it has a request in a project with a token
        self._briefing = ""  # about its pull requests, for the next prompt
        self._manifest = Manifest()
        self._introduction: list[str] = []  # for the first prompt of a process
        self._may_ask_for_hosts: bool | None = None  # None without a closed network
        self._knows_check = False
        self._has_moved = False  # to another home, which the introduction says
        self._plan = plan
        self._projects = projects
        self._holding: Holding | None = None
        self._described_in: Transcript | None = None
        self._project = plan.projects.get(self.location.project)
        self.output = plan.output
        if self.location.project in plan.forges:
            limit = min(plan.output.reply_max_bytes, INLINE_MAX_BYTES)
            limit -= min(push_line.LINE_MAX_BYTES, limit // 2)
            self.output = replace(plan.output, reply_max_bytes=limit)
        self.script = environment_script.locate_script(self._project)
        channels = Path(os.path.realpath(channel.directory.parent))
        clones = Path(os.path.realpath(locate_clones(plan, channels)))
        self.is_private = bool(self.location.branch) or self.directory == channel.directory
        self.root = root = self._resolve_root()
        self.roots = [self.directory, root]  # transcripts share this list
        self.private_folders = (channels, clones)  # of all conversations
        activity = activity or Activity()
        self.provenance = Provenance(channel, root, channels, activity, is_own=self.is_private)
        self.workspace: Workspace | None = None
        if plan.linked_files != "ignore":
            self.workspace = Workspace(root, channels, self.provenance, clones)

    @property
    def directory(self) -> Path:
        return self.location.directory

    @property
    def base_branch(self) -> str:
        """The project's setting, if it has one."""
        if self._project is None:
            return ""
        return str(self._project.get("base_branch") or "")

    def identify_directory(self) -> tuple[int, ...] | None:
        """A process stays in its directory when that is renamed, mounted over or made read-only."""
        try:
            status = self.directory.stat()
        except OSError:
            return None
        access = [os.access(self.directory, mode) for mode in (os.R_OK, os.W_OK, os.X_OK)]
        return (status.st_dev, status.st_ino, *access)

    def list_variables(self) -> dict[bytes, bytes]:
        return {b"CORRAL_CHANNEL_DIR": bytes(self.channel.directory), b"PWD": bytes(self.directory)}

    def build_wrapper(self, plan: AcpPlan) -> list[str]:
        """Return the words that source the project's script before the agent."""
        timeout_s = environment_script.TIMEOUT_S
        if self._project and self._is_task():  # nobody waits for its start
            timeout_s = max(timeout_s, self._project.get("check_timeout_s", 0))
        timeout_s = min(timeout_s, plan.turn_timeout_s / 2)
        agent = environment_script.Agent(plan.command, plan.environment, self.directory)
        return environment_script.build_wrapper(self._project, agent, "chat", timeout_s)

    def share_new_files(self) -> contextlib.AbstractContextManager[None]:
        return rights.share_new_files(self._project)

    def prepare_grant(self, sandbox: Sandbox | None) -> Grant | None:
        """Return what the conversation's agent sees. Its records are beside these folders."""
        if sandbox is None:
            return None
        if self.workspace is not None:
            self.workspace.hidden = sandbox.list_hidden(Path(os.path.realpath(self.directory)))
        network = _OPEN_NETWORK
        if sandbox.plan.network:
            network = _CLOSED_NETWORK.format(hosts=self._describe_hosts(sandbox.plan.network))
            self._may_ask_for_hosts = sandbox.plan.network.may_ask
        self._introduction.append(_SANDBOX_FOR_AGENT.format(network=network))
        # The runner writes there. As a mount point, it cannot be replaced with a link.
        self.uploads.create_directory()
        own = self.channel.directory
        launchers = []
        for vendor in VENDORS:
            launchers += [own.parent / name for name in vendor.launchers]
        egress = self._build_egress()
        if self.location.project in self._plan.forges:
            egress = egress._replace(forge=self._open_forge(sandbox))
        return Grant([self.directory, own, self.uploads.directory], launchers, egress, self.script)

    def record_refused_choice(self, request: PrepareRequest) -> None:
        """Record that a command chose nothing. Its message may have an `!issue` that waits."""
        tasks = [*self.channel.read_record(records.REFUSED_CHOICES), request.origin.task]
        self.channel.create()
        self.channel.write_record(records.REFUSED_CHOICES, tasks[-REFUSALS_MAX:], flush=True)

    async def apply_order(
        self,
        request: PrepareRequest,
        transcript: Transcript,
        room: Callable[[], Awaitable[None]],
        on_session_end: Callable[[], None],
    ) -> bool:
        """Run `/clear` and `!project`, and return whether the request asks for more.

        If they end the session, the pool has already retired its process.
        """
        order = request.order
        if order.clears:
            await room()
            self.channel.clear_session()
            self.uploads.clear()
            on_session_end()
            transcript.add_paragraph("Started a new conversation.")
        projects = self._projects
        if projects is not None and order.project is not None:
            name = projects.find_name(order.project)
            if not name:
                current = await projects.find_current(self.location)
                transcript.add_paragraph(projects.format_list(current, order))
                if order.project:
                    self.record_refused_choice(request)
                return False
            await room()
            if await self.enter(transcript, is_chosen=is_choice(request)):
                on_session_end()
            current = await projects.find_current(self.location)
            projects.record_choice(self.channel, request, name)
            transcript.add_remark(projects.describe_location(current))
            if not (order.text or order.calls):
                self._clear_description()
        if not order.has_move:
            return True
        return bool(order.text or order.calls or request.files)

    async def enter(self, transcript: Transcript, *, is_chosen: bool = False) -> bool:
        """Prepare the directory before the agent starts. Return whether that ends a session."""
        if self._projects is None:
            return False
        if not self._has_moved and self.channel.has_record(records.MOVED):
            transcript.note(_MOVED)
            self.add_note(f"Note from the chat system: {_MOVED}")
            self._has_moved = True
        if self.location.branch and self._holding is None:
            holding = await self._projects.take_over(self.channel, self.location)
            self._follow_clone(self._projects)
            self._holding = await self._follow_prefix(self._projects, holding)
            self.location = self.location._replace(branch=self._holding.branch)
            if work := self._holding.news:
                transcript.note(_KEPT.format(project=escape(self.location.project), work=work))
        note = await self._projects.prepare(self.channel, self.location, is_chosen=is_chosen)
        if self.location.branch:
            self._load_manifest(transcript)
        description = self.channel.read_record(records.CLONE_DESCRIPTION).get(self.location.project)
        if description and self._described_in is not transcript:
            transcript.add_endnote(description, is_news=False)
            self._described_in = transcript
        if note:
            transcript.note(note)
        ended = self._projects.record(self.channel, self.location)
        if ended:
            transcript.add_paragraph("Started a new conversation.")
        if not self.is_private:
            await record_start(self._projects.git, self.channel, self.root)
            if self.workspace is not None and self.provenance.tracked is None:
                paths = await list_start_files(self._projects.git, self.channel, self.root)
                self.provenance.tracked = TrackedFiles(paths)
        return ended

    async def prepare_start(self, request: PrepareRequest, transcript: Transcript) -> None:
        """Enter the directory and follow a merge, before the agent reads the project's settings."""
        await self.enter(transcript)
        if self._projects is None or not self.location.branch:
            return
        from corral.runner.projects.merges.watch import MergeWatch

        egress = self._build_egress()._replace(refused=None, uses_keys=False)
        clone = UsedClone(self._projects.git.enter_home(self.channel), self.root, egress)
        if self.channel.has_record(records.FOLLOW_UP):
            self._follow_up_clone = clone
            await self.follow_merge(request, transcript, is_warm=False)
            return
        self._merges = MergeWatch(
            clone=clone,
            lineage=Lineage(self.channel, self.location.first_session),
            project=self.location.project,
            base_branch=self.base_branch,
            is_busy=self.is_busy,
            is_followed=partial(self.is_followed, self.location.project),
        )
        await self._merges.start()
        await self.follow_merge(request, transcript, is_warm=False)

    async def follow_merge(
        self, request: PrepareRequest, transcript: Transcript, *, is_warm: bool
    ) -> None:
        """Before a request for work, leave a pushed branch that is known to have ended."""
        if self._follow_up_clone is not None:
            await self._update_follow_up_clone(self._follow_up_clone, request)
        if self._merges is None or self._holding is None:
            return
        has_work = request.order.text or request.files
        if has_work and self.location.project in self._plan.forges:
            has_ended = await self._brief_model(request)
            if has_ended and is_warm:
                await self._merges.look_now()
        if has_work and (news := await self._merges.begin_request(request, is_warm=is_warm)):
            transcript.add_endnote(news)
        branch = self._merges.read_branch()
        self.location = self.location._replace(branch=branch)
        self._holding = replace(self._holding, branch=branch)

    def end_request(self, prompt: Prompt, *, has_reply: bool) -> None:
        if self._merges is None:
            return
        if news := self._merges.end_request(was_sent=prompt.is_running, has_reply=has_reply):
            prompt.transcript.note(news)

    async def close(self) -> None:
        if self._merges is not None:
            await self._merges.close()

    def restore_rules(self, transcript: Transcript, hidden: list[Path]) -> None:
        """Load what decides which files may be sent, without starting the agent."""
        self.provenance.restore()
        if self.location.branch:
            self._load_manifest(transcript)
        if self.workspace is not None:
            self.workspace.hidden = hidden

    def record_script_outcome(self, cause: str) -> None:
        if self._projects is not None:
            self._projects.script_failures.record(self.location.project, self.directory, cause)

    def add_note(self, note: str) -> None:
        self._introduction.append(note)

    def keep_note(self, note: str) -> None:
        """Like `add_note`, for news that the session's next process must get if this one ends."""
        try:
            pending_notes.store_note(self.channel, note)
        except OSError:
            self.add_note(note)

    def take_notes(self) -> str:
        """Return what the agent must be told before its next prompt, if anything."""
        self._clear_description()
        if self._projects is not None:
            self._projects.mark_used(self.location)
        if self._has_moved:
            self._has_moved = False
            with contextlib.suppress(OSError):
                self.channel.remove_records(records.MOVED)
        notes = self._introduction
        self._introduction = []
        notes += pending_notes.take_notes(self.channel)
        notes += [self.interruptions.take_note(), unanswered.take_note(self.channel)]
        if self._holding is not None and self._holding.news:
            notes.append(_KEPT_FOR_AGENT.format(work=self._holding.news))
            self._holding = replace(self._holding, news="")
            lineage = Lineage(self.channel, self.location.first_session)
            with contextlib.suppress(OSError):  # on a full disk, the next process is told again
                lineage.write_holding(self.location.project, self._holding)
        if self._merges is not None:
            notes.append(self._merges.take_note())
        notes += self._describe_check()
        notes.append(self._briefing)
        self._briefing = ""
        return join_paragraphs(*notes)

    def _is_task(self) -> bool:
        """Whether the conversation is an issue task's or a follow-up turn's."""
        return self.channel.has_record(records.ISSUE) or self.channel.has_record(records.FOLLOW_UP)

    def _describe_check(self) -> list[str]:
        """Return the notes on the project's check: once for a chat, and always for a task."""
        is_task = self._is_task()
        command = self._project.get("check") if self._project else ""
        if not is_task and (self._knows_check or not command):
            return []
        from corral.runner.checks import texts

        self._knows_check = True
        notes = [texts.describe_command(command)] if command else []
        if is_task and self._may_ask_for_hosts is not None:
            may_ask = self._may_ask_for_hosts and self._plan.permissions != "deny"
            notes.append(texts.describe_host_requests(may_ask=may_ask))
        return notes

    async def _update_follow_up_clone(self, clone: UsedClone, request: PrepareRequest) -> None:
        from corral.runner.projects.clones.follow_up_clones import update_clone
        from corral.runner.projects.merges.watch import is_repeat

        if not is_repeat(request):
            self._briefing = await update_clone(clone, self.location.branch)

    def _resolve_root(self) -> Path:
        if self.is_private:
            # Not through the directory itself, which the agent can replace with a link.
            return Path(os.path.realpath(self.directory.parent), self.directory.name)
        return Path(os.path.realpath(self.directory))

    def _follow_clone(self, projects: Projects) -> None:
        """When a clone with a long path was set aside, the next one has a short path."""
        location = self.location
        clone = projects.locate_clone(self.channel, location.project, location.first_session)
        self.location = location._replace(directory=clone)
        self.root = self.provenance.root = self._resolve_root()
        self.roots[:] = [clone, self.root]
        if self.workspace is not None:
            self.workspace.root = self.root

    async def _follow_prefix(self, projects: Projects, holding: Holding) -> Holding:
        """Give the branch the project's `branch_prefix`, unless it has been pushed."""
        wanted = apply_prefix(holding.branch, self._project or {})
        if self._project is None or wanted == holding.branch:
            return holding
        from corral.runner.forge.branch_prefixes import rename_branch

        renamed = await rename_branch(projects, self.channel, self.location, holding, wanted)
        if renamed != holding and os.path.lexists(self.directory):  # noqa: ASYNC240  no threads
            self.keep_note(_RENAMED.format(old=holding.branch, new=wanted))
        return renamed

    def narrow_network(self, network: NetworkPlan) -> NetworkPlan:
        """Return what the agent's network leaves to the conversation, in its current project."""
        return network.narrow_for_token() if self.location.project in self._plan.forges else network

    def _describe_hosts(self, network: NetworkPlan) -> str:
        granted = self.channel.read_record(records.HOSTS)
        hosts = list(dict.fromkeys([*self.narrow_network(network).hosts, *granted]))
        if not hosts:
            return "no host of your choice"
        more = " and some more" if len(hosts) > HOSTS_TOLD_MAX else ""
        return f"only these hosts: {', '.join(hosts[:HOSTS_TOLD_MAX])}{more}"

    def _build_egress(self) -> Egress:
        return Egress(
            granted=self.channel.locate_record(records.HOSTS),
            refused=self.channel.locate_record(records.REFUSED_HOSTS),
            api_errors=self.channel.locate_record(records.API_ERRORS),
            meter=self.meter,
            forge=self._plan.forges.get(self.location.project),
        )

    def _find_route(self) -> ForgeRoute | None:
        """Only a clone of a project with a token has one."""
        from corral.runner.forge.conversations import build_route

        base = self._plan.forges.get(self.location.project)
        if base is None or not self.location.branch:
            return None
        agent = self._projects.agent if self._projects else ""  # a rehearsal has none
        route = build_route(base, agent, self.channel, self.location.branch)
        route["base"] = route["base"] or read_manifest(self.directory).base
        if self._plan.projects.get(self.location.project, {}).get("forge_comments"):
            route["has_comments"] = True
        return route

    async def _brief_model(self, request: PrepareRequest) -> bool:
        """Return whether the forge says that a pushed branch has ended."""
        from corral.runner.forge import conversations
        from corral.runner.forge.reporting.lookups import Lookups

        conversations.mark_chat(self.channel, request)
        route = self._find_route()
        if self._projects is None or route is None:
            return False
        if not find_upstream(route, route["base"]):  # otherwise Corral opens no pull request
            self.on_base(request, route["base"])
        self._lookups = self._lookups or Lookups(self._projects.git)
        briefing = await conversations.brief_model(self._lookups, route)
        self._briefing = briefing.note
        return briefing.has_ended

    def _open_forge(self, sandbox: Sandbox) -> ForgeRoute | None:
        """Return the route through which the agent can push, and tell it of that."""
        from corral.runner.forge.conversations import SECRETS_MAX_BYTES, describe_route

        plan = self._plan
        route = self._find_route()
        if route is None:
            return None
        manifest = read_manifest(self.directory)
        variables = {**plan.environment, **sandbox.variables}
        secrets = Secrets(variables, mcp.list_secret_files(plan), plan.mcp_servers)
        secrets.reload()
        secrets.add_private_texts(manifest.copied.values(), manifest.plain_words)
        route["secrets"] = secrets.list_values(SECRETS_MAX_BYTES)
        route["search_path"] = sandbox.adapt_for_outside(plan.environment).get("PATH", os.defpath)
        self.add_note(describe_route(route))
        return route

    def _load_manifest(self, transcript: Transcript) -> None:
        manifest = read_manifest(self.directory)
        if manifest.note and manifest != self._manifest:
            self._introduction.append(_CLONE_FOR_AGENT.format(note=manifest.note))
        self._manifest = manifest
        transcript.add_private_texts(manifest.copied.values(), manifest.plain_words)
        if self.workspace is not None:
            self.workspace.copied = [Path(name) for name in manifest.copied]

    def _clear_description(self) -> None:
        if self._described_in is not None:
            self._described_in = None
            with contextlib.suppress(OSError):  # on a full disk, it is repeated
                self.channel.write_record(records.CLONE_DESCRIPTION, {}, flush=False)
