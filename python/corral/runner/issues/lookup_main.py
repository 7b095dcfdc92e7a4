"""The child process of `tasks`, which asks the forge about some issues."""

import asyncio
import contextlib
from collections.abc import Sequence
from datetime import datetime
from typing import Final

from corral.core.text import storable
from corral.core.wire.issues import IssueState, PullLink
from corral.core.wire.values import TEXT_MAX_CHARS
from corral.runner.forge.api.base import Forge
from corral.runner.forge.api.client import ForgeError, convert_shape_errors
from corral.runner.forge.api.forges import open_forge
from corral.runner.forge.api.issue_links import IssueName, read_blockers
from corral.runner.forge.child_messages import IssueQuery, serve_request
from corral.runner.forge.facts import Issue
from corral.runner.forge.reading import issue_times
from corral.runner.forge.records.hand_overs import digest_issue, map_originals
from corral.runner.forge.statuses import fact_readers
from corral.runner.issues.cycles import BlockerGraph
from corral.runner.issues.facts import IssueFacts

REQUESTS_MAX: Final = 12  # at a time


def main() -> None:
    serve_request(IssueQuery, read_issues)


async def read_issues(query: IssueQuery) -> list[IssueFacts]:
    """Return the facts of each issue, in order. Those not read in time are unknown."""
    branches = query.branches
    async with open_forge(query.route) as forge:
        lookup = _Lookup(forge, query)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(query.timeout_s):
                await asyncio.gather(
                    *map(lookup.ask_about, branches, branches.values(), strict=True)
                )
                await lookup.graph.explore(forge)
    return [lookup.conclude(number) for number in branches]


class _Lookup:
    """One query to the forge in progress, which collects each issue's facts in `found`."""

    def __init__(self, forge: Forge, query: IssueQuery) -> None:
        self.found: dict[int, IssueFacts] = {}
        self.graph = BlockerGraph()
        self._query = query
        self._forge = forge
        self._slots = asyncio.Semaphore(REQUESTS_MAX)
        self._writers: dict[str, bool | None] = {}

    def conclude(self, number: int) -> IssueFacts:
        facts = self.found.get(number, IssueFacts())
        return facts._replace(is_in_cycle=self.graph.leads_to_cycle(number))

    async def ask_about(self, number: int, branches: Sequence[str]) -> None:
        try:
            async with self._slots:
                with convert_shape_errors(self._forge.route):
                    self.found[number] = await self._read_issue(number, branches)
        except ForgeError as error:
            self.found[number] = IssueFacts(error=error.message, is_token_refused=error.is_denied)

    async def _read_issue(self, number: int, branches: Sequence[str]) -> IssueFacts:
        forge = self._forge
        issue = await forge.read_issue(number)
        if issue is None:
            shares_numbers = forge.route["kind"] != "gitlab"
            if shares_numbers and await forge.read_pull_state(number):
                return IssueFacts(IssueState.PULL_REQUEST)
            await forge.read_repository()  # to a token without access, every issue is missing
            return IssueFacts(IssueState.MISSING)
        title = storable(issue.title[:TEXT_MAX_CHARS])
        if issue.state != "open":
            return IssueFacts(IssueState.CLOSED, title)
        if issue.author not in self._writers:
            writers = await fact_readers.read_writers(forge, [issue.author], is_strict=True)
            self._writers.update(writers)
        is_by_writer = bool(self._writers[issue.author]) and not issue.is_by_bot
        changed_s = 0
        if forge.route["kind"] == "gitea" and issue.updated and not is_by_writer:
            changed = await issue_times.read_last_change(forge, issue)
            changed_s = int(datetime.fromisoformat(changed).timestamp())
        facts = IssueFacts(
            state=IssueState.OPEN,
            title=title,
            digest=digest_issue(issue),
            original_digests=list(map_originals(issue)),
            is_by_writer=is_by_writer,
            labels=issue.labels,
            open_pulls=await self._find_open_pulls(branches),
            forge_time_s=forge.client.forge_time_s,
            changed_s=changed_s,
        )
        return await self._add_links(facts, issue) if self._query.wants_links else facts

    async def _add_links(self, facts: IssueFacts, issue: Issue) -> IssueFacts:
        """Add who else has the issue, and what blocks it."""
        own = await self._forge.read_own_login() if issue.assignees else ""
        blockers = await read_blockers(self._forge, issue)
        self.graph.edges[IssueName(issue.number)] = blockers
        return facts._replace(
            closing_pull=await self._find_closing_pull(issue.number),
            assignees=[login for login in issue.assignees if login != own],
            blockers=list(map(str, blockers)),
        )

    async def _find_closing_pull(self, number: int) -> PullLink | None:
        """Another agent's task does the issue, whatever its pull request says."""
        if linked := await self._forge.list_closing_pulls(number):
            return linked[0]
        for other in self._query.other_pulls.get(number, ()):
            pull = await self._forge.read_pull_state(other)
            if pull and pull.state == "open":
                return PullLink(pull.number, pull.url)
        return None

    async def _find_open_pulls(self, branches: Sequence[str]) -> dict[str, PullLink]:
        links = {}
        for branch in branches:
            pull = await self._forge.find_pull(branch)
            if pull and pull.state == "open":
                links[branch] = PullLink(pull.number, pull.url)
        return links
