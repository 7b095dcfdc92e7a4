"""The child process of `tasks`, which asks the forge about some issues."""

import asyncio
import contextlib
from collections.abc import Sequence
from datetime import datetime
from http import HTTPStatus
from typing import Final

from corral.core.text import storable
from corral.core.wire.issues import IssueState
from corral.core.wire.values import TEXT_MAX_CHARS
from corral.runner.forge.api.base import Forge
from corral.runner.forge.api.client import ForgeError, convert_shape_errors
from corral.runner.forge.api.forges import open_forge
from corral.runner.forge.child_messages import IssueQuery, serve_request
from corral.runner.forge.records.hand_overs import digest_issue
from corral.runner.forge.statuses import fact_readers
from corral.runner.issues.facts import IssueFacts

REQUESTS_MAX: Final = 4  # at a time
_REFUSALS: Final = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND)


def main() -> None:
    serve_request(IssueQuery, read_issues)


async def read_issues(query: IssueQuery) -> list[IssueFacts]:
    """Return the facts of each issue, in order. Those not read in time are unknown."""
    branches = query.branches
    async with open_forge(query.route) as forge:
        lookup = _Lookup(forge)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(query.timeout_s):
                await asyncio.gather(
                    *map(lookup.ask_about, branches, branches.values(), strict=True)
                )
    return [lookup.found.get(number, IssueFacts()) for number in branches]


class _Lookup:
    """One query to the forge in progress, which collects each issue's facts in `found`."""

    def __init__(self, forge: Forge) -> None:
        self.found: dict[int, IssueFacts] = {}
        self._forge = forge
        self._slots = asyncio.Semaphore(REQUESTS_MAX)
        self._writers: dict[str, bool | None] = {}

    async def ask_about(self, number: int, branches: Sequence[str]) -> None:
        try:
            async with self._slots:
                with convert_shape_errors(self._forge.route):
                    self.found[number] = await self._read_issue(number, branches)
        except ForgeError as error:
            self.found[number] = IssueFacts(
                error=error.message, is_token_refused=error.status in _REFUSALS
            )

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
            changed_s = int(datetime.fromisoformat(issue.updated).timestamp())
        return IssueFacts(
            state=IssueState.OPEN,
            title=title,
            digest=digest_issue(issue),
            is_by_writer=is_by_writer,
            labels=issue.labels,
            open_pulls=await self._find_open_pulls(branches),
            forge_time_s=forge.client.forge_time_s,
            changed_s=changed_s,
        )

    async def _find_open_pulls(self, branches: Sequence[str]) -> dict[str, int]:
        numbers = {}
        for branch in branches:
            pull = await self._forge.find_pull(branch)
            if pull and pull.state == "open":
                numbers[branch] = pull.number
        return numbers
