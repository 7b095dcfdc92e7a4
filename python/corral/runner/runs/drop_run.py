"""A turn that does one step of `!drop`: it sends a task's unpushed work, or deletes its clones.

It stores nothing. The bridge asks for the deletion once the homeserver has accepted the work.
"""

import asyncio
import hashlib
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Final

from corral.core import logs
from corral.core.wire.issue_drops import DropQuery, DropReport
from corral.runner.acp.output.transcript import Transcript
from corral.runner.acp.source import AcpSource
from corral.runner.acp.workplace import INLINE_MAX_BYTES, Workplace
from corral.runner.projects import omissions
from corral.runner.projects.clones.clone_paths import parse_project
from corral.runner.projects.clones.versions import compute_version
from corral.runner.projects.diffs.diff_bases import choose_base
from corral.runner.projects.diffs.patches import Patch
from corral.runner.projects.diffs.tree_search import READ_ERRORS, read_start
from corral.runner.projects.lineage import name_branch
from corral.runner.projects.projects import Location
from corral.runner.projects.repositories.other_work import format_names
from corral.runner.projects.repositories.working_tree import Change, WorkingTree
from corral.runner.protocol.messages import PrepareRequest, RunOutcome, RunResult
from corral.runner.replies.outcome import with_attachments
from corral.runner.runs.diff_run import TIMEOUT_S, DiffRun

REPORT_MAX_BYTES: Final = 2048
_UNREADABLE: Final = "all of a clone that git could not read in time, or that is damaged"

_log = logs.get("cowboy.runner")


class DropRun(DiffRun):
    """`request` has the session of the task's conversation."""

    def __init__(
        self,
        source: AcpSource,
        request: PrepareRequest,
        query: DropQuery,
        on_over: Callable[[], None],
    ) -> None:
        super().__init__(source, request, on_over)
        self._query = query
        self._channel = source.find_channel(request.session)
        self._report: DropReport | None = None
        self._sent_paths: set[str] = set()  # of the clone that is being described
        output = source.plan.output
        text_max_bytes = min(output.reply_max_bytes, INLINE_MAX_BYTES)
        text_max_bytes -= min(REPORT_MAX_BYTES, text_max_bytes // 2)
        self._reply = Transcript(replace(output, reply_max_bytes=text_max_bytes), self._secrets)

    def _build_result(self) -> RunResult | None:
        if self.ending or self._report is None:
            return None
        text, files = self._reply.build_reply() if self._reply.text else (b"", [])
        digests = tuple(hashlib.sha256(file.body).hexdigest() for file in files)
        report = replace(self._report, files=digests).encode().encode()
        result = RunResult(RunOutcome.COMPLETED, report + b"\n" + text, "", went=True)
        return with_attachments(self._source.plan.output, result, files)

    async def _run(self) -> None:
        roster = self._source.roster
        clones = self._list_clones()
        if any(map(roster.is_busy, clones)):
            self._report = DropReport(versions=(), is_busy=True)
            return
        for checkout in clones:
            await roster.vacate(checkout)  # an agent may write as it exits
        if self._query.delete:
            await self._source.checkouts.discard(clones, self._query.delete)
            clones = self._list_clones()
        # These come first, so a change during the comparison prevents the deletion too.
        versions = tuple([await compute_version(checkout) for checkout in clones])
        is_whole = not self._query.delete and await self._describe_clones(clones)
        self._report = DropReport(versions=versions, is_whole=is_whole)

    def _list_clones(self) -> dict[Path, Path]:
        """Return the conversation's clones with their entries. A reply may have added a project."""
        suffix = f"-{self._channel.directory.name}"
        existing = self._source.checkouts.paths.list_existing()
        return {clone: entry for clone, entry in existing.items() if entry.name.endswith(suffix)}

    async def _describe_clones(self, clones: dict[Path, Path]) -> bool:
        """Write the reply, and return whether it leaves nothing out."""
        self._secrets.reload()
        left_out = []
        for checkout, entry in clones.items():
            try:
                async with asyncio.timeout(TIMEOUT_S):
                    left_out += await self._describe_clone(checkout, parse_project(entry))
            except READ_ERRORS as error:
                _log.warning("diff_failed", turn=self._request.turn, error=type(error).__name__)
                left_out.append(_UNREADABLE)
        if left_out:
            lines = [f"- {omission}" for omission in left_out]
            self._reply.add_paragraph("\n".join(["**Deleting the clone would lose:**", *lines]))
        return not left_out

    async def _describe_clone(self, checkout: Path, project: str) -> list[str]:
        """Attach the clone's patch if it has unpushed work, and return what is left out."""
        source = self._source
        location = Location(project, checkout, name_branch(self._channel))
        workplace = Workplace(source.plan, self._channel, location, source.projects)
        workplace.restore_rules(self._reply, source.git.list_hidden(workplace.root))
        tree = WorkingTree(self._git, workplace.root, is_private=True)
        await tree.open()
        unseen = await omissions.list_unseen_files(source.git, checkout, tree, self._quote)
        if await source.checkouts.is_all_pushed(checkout, project):
            return unseen

        self._sent_paths = set()
        await self._describe_tree(workplace, tree)
        base = await choose_base(tree, read_start(self._channel, tree), workplace.base_branch)
        changed = [change.path for change in await tree.list_changes(base.commit)]
        left_out = []
        if unsent := [path for path in changed if path not in self._sent_paths]:
            left_out.append(f"the changes to {format_names(unsent, self._quote)}")
        left_out += await omissions.list_other_work(
            source.git, checkout, tree, base.commit, self._quote
        )
        return left_out + unseen

    async def _describe_patch(
        self, patch: Patch, tree: WorkingTree, commits: list[str], changes: list[Change]
    ) -> None:
        """A file counts as sent only if the reply has the whole patch, unaltered."""
        await super()._describe_patch(patch, tree, commits, changes)
        body = patch.join_parts()
        if not body or any(file.body == body for file in self._reply.files):
            self._sent_paths = {*patch.parts, *(part.old_path for part in patch.parts.values())}
