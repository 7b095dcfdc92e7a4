"""The child process that reads once whether issues and pull requests are open.

It prints a `PollResult`, which has the poll's cost and errors, and its `StateFindings`.
"""

from http import HTTPStatus
from typing import Final

from corral.runner.follow.labels.poll_main import UNSETTLED, format_forge_time
from corral.runner.follow.poll_main import BasePoll
from corral.runner.follow.poll_messages import PollResult
from corral.runner.follow.watches.messages import StateFindings, StateRequest
from corral.runner.forge.api.base import Forge
from corral.runner.forge.api.client import ForgeError, convert_shape_errors
from corral.runner.forge.api.forges import open_forge
from corral.runner.forge.child_messages import serve_request
from corral.runner.forge.facts import Subject

_REFUSALS: Final = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)


def main() -> None:
    serve_request(StateRequest, run_poll)


async def run_poll(request: StateRequest) -> tuple[PollResult, StateFindings]:
    """After an error, return what was read until then."""
    async with open_forge(request.route) as forge:
        poll = _Poll(forge, request)
        result = await poll.run()
    since = format_forge_time(forge, UNSETTLED) if poll.has_listed else ""  # safely before the poll
    return result, StateFindings(poll.subjects, since)


class _Poll(BasePoll):
    """One poll in progress."""

    def __init__(self, forge: Forge, request: StateRequest) -> None:
        super().__init__(forge, request.poll)
        self.subjects: list[Subject] = []
        self.has_listed = not request.since
        self._since = request.since
        self._unread = request.unread

    async def _read_all(self) -> PollResult:
        """List the changes, and read the unread, but at least one. A fault hides no other."""
        if self._since:
            self.subjects += await self._forge.list_updated(self._since)
            self.has_listed = True
        result = PollResult(is_complete=True)
        for index, subject in enumerate(self._unread):
            # Half of each stated limit's bucket is left to the polls of pull requests.
            if index and not self._has_requests(self._request.requests_max, kept_share=0.5):
                return result._replace(is_complete=False)
            try:
                with convert_shape_errors(self._forge.route):
                    self.subjects.append(await self._read(subject))
            except ForgeError as error:
                if error.wait_s or error.is_temporary or error.status in _REFUSALS:
                    raise
                result = result._replace(error=error.message)
        return result

    async def _read(self, subject: Subject) -> Subject:
        """One that is gone counts as closed."""
        if subject.is_pull:
            pull = await self._forge.read_pull_state(subject.number)
            return subject._replace(state=pull.state if pull else "closed")
        issue = await self._forge.read_issue(subject.number)
        return subject._replace(state=issue.state if issue else "closed")
