"""The child process that polls a repository's labelled issues once.

It prints a `PollResult`, which has the poll's cost and errors, and its `Findings`.
"""

from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime
from typing import Final

from corral.core.wire.values import format_text
from corral.runner.follow.labels import rules
from corral.runner.follow.labels.rules import Findings, LabelRecord, LabelRequest, Mark, Reading
from corral.runner.follow.poll_main import BasePoll
from corral.runner.follow.poll_messages import PollRequest, PollResult
from corral.runner.forge.api.base import Forge, format_time
from corral.runner.forge.api.client import ForgeError, convert_shape_errors
from corral.runner.forge.api.forges import open_forge
from corral.runner.forge.child_messages import serve_request
from corral.runner.forge.facts import Issue
from corral.runner.forge.statuses import fact_readers

# For this long after a change, its event may be missing, and another may not move `Issue.updated`.
UNSETTLED: Final = timedelta(seconds=65)


def main() -> None:
    serve_request(LabelRequest, run_poll)


async def run_poll(label_request: LabelRequest) -> tuple[PollResult, Findings]:
    """Read what has changed since the record. After an error, return what was read until then."""
    request, record = label_request
    async with open_forge(request.route) as forge:
        poll = _Poll(forge, request, record)
        result = await poll.run()
    return result, Findings(poll.time, poll.listed, poll.readings)


def format_forge_time(forge: Forge, before: timedelta = timedelta()) -> str:
    """Return the forge's time at its first response, or so much before that."""
    date = forge.client.first_date
    now = parsedate_to_datetime(date) if date else datetime.now(UTC)
    return format_time((now - before).isoformat())


class _Poll(BasePoll):
    """One poll in progress."""

    def __init__(self, forge: Forge, request: PollRequest, record: LabelRecord) -> None:
        super().__init__(forge, request)
        self.time = ""
        self.listed: Sequence[int] = ()
        self.readings: list[Reading] = []
        self._record = record
        self._settled_before = ""

    async def _read_all(self) -> PollResult:
        """List the issues, and read the changed ones while there are requests, but at least one.

        One that cannot be read hides no other.
        """
        listed = await self._forge.list_labelled_issues(self._record.label)
        issues = {issue.number: issue for issue in listed}
        self.time = format_forge_time(self._forge)
        self.listed = sorted(issues)
        self._settled_before = format_forge_time(self._forge, UNSETTLED)
        if not self._record.since:
            return PollResult(is_complete=True)
        result = PollResult(is_complete=True)
        for number in self._list_changed(issues):
            if self.readings and not self._has_requests(self._request.requests_max):
                return result._replace(is_complete=False)
            try:
                with convert_shape_errors(self._forge.route):
                    self.readings.append(await self._read(number, issues.get(number)))
            except ForgeError as error:
                if error.wait_s:
                    raise
                result = result._replace(error=f"issue {number}: {error.message}")
        return result

    def _list_changed(self, issues: dict[int, Issue]) -> list[int]:
        """Return the issues to read: those that have left the list, new ones, then the others."""
        marks = {int(number): mark for number, mark in self._record.marks.items()}
        gone = sorted(marks.keys() - issues.keys())
        new = sorted(issues.keys() - marks.keys(), key=lambda one: (one in self._record.old, one))
        kept = sorted(issues.keys() & marks.keys())
        return [*gone, *new, *(one for one in kept if marks[one].updated != issues[one].updated)]

    async def _read(self, number: int, listed: Issue | None) -> Reading:
        """Read one issue's label. A list in pages can miss an issue, so an absence is checked."""
        label = self._record.label
        issue = listed or await self._forge.read_issue(number)
        if issue is None or not issue.has_label(label):
            return Reading(number, is_labelled=False)
        if issue.state != "open":
            return Reading(number, is_open=False)
        reading = Reading(number, issue.updated if issue.updated < self._settled_before else "")
        labelling = await self._forge.find_labelling(number, label)
        if labelling is None:
            return reading
        reading = replace(reading, labelling=labelling.id, time=labelling.time)
        is_known = labelling.id == self._record.marks.get(str(number), Mark()).labelling
        if is_known or labelling.is_by_bot or rules.is_old(self._record, number, labelling.time):
            return reading
        is_by_writer = await self._may_write(labelling.author)
        if not is_by_writer:
            return replace(reading, is_by_writer=is_by_writer)
        reading = replace(reading, title=format_text(issue.title))
        return replace(reading, is_by_writer=True, is_writers_issue=await self._is_writers(number))

    async def _is_writers(self, number: int) -> bool | None:
        issue = await self._forge.read_issue(number)
        if issue is None or issue.is_by_bot:
            return False
        return await self._may_write(issue.author)

    async def _may_write(self, login: str) -> bool | None:
        return (await fact_readers.read_writers(self._forge, [login], is_strict=True))[login]
