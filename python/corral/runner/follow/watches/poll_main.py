"""The child process that reads once whether issues and pull requests are open.

It prints a `PollResult`, which has the poll's cost and errors, and its `StateFindings`.
"""

import asyncio
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from typing import Final

from corral.core.clock import mono_s, wall_ms
from corral.runner.follow.labels.poll_main import UNSETTLED
from corral.runner.follow.poll_main import START_MAX_S, TIMEOUT_S, describe_failure
from corral.runner.follow.poll_messages import PollResult
from corral.runner.follow.quotas import update_quotas
from corral.runner.follow.watches.messages import StateFindings, StateRequest
from corral.runner.forge.api.base import Forge, format_time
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
        try:
            async with asyncio.timeout(TIMEOUT_S):
                result = await poll.read_all()
        except (ForgeError, TimeoutError) as error:
            result = describe_failure(error)
    client = forge.client
    wait_s = max(result.wait_s, client.wait_s)
    result = result._replace(requests=client.requests, wait_s=wait_s, limits=client.limits)
    return result, StateFindings(poll.subjects, _choose_since(forge) if poll.has_listed else "")


def _choose_since(forge: Forge) -> str:
    """Return a time of the forge's that is safely before the poll's first request."""
    date = forge.client.first_date
    now = parsedate_to_datetime(date) if date else datetime.now(UTC)
    return format_time((now - UNSETTLED).isoformat())


class _Poll:
    """One poll in progress."""

    def __init__(self, forge: Forge, request: StateRequest) -> None:
        self.subjects: list[Subject] = []
        self.has_listed = not request.since
        self._forge = forge
        self._request = request
        self._started_s = mono_s()

    async def read_all(self) -> PollResult:
        """List the changes, and read the unread, but at least one. A fault hides no other."""
        if self._request.since:
            with convert_shape_errors(self._forge.route):
                self.subjects += await self._forge.list_updated(self._request.since)
            self.has_listed = True
        result = PollResult(is_complete=True)
        for index, subject in enumerate(self._request.unread):
            if index and not self._has_requests():
                return result._replace(is_complete=False)
            try:
                with convert_shape_errors(self._forge.route):
                    self.subjects.append(await self._read(subject))
            except ForgeError as error:
                if error.wait_s or error.is_temporary or error.status in _REFUSALS:
                    raise
                result = result._replace(error=error.message)
        return result

    def _has_requests(self) -> bool:
        """Half of each stated limit's bucket is left to the polls of pull requests."""
        client = self._forge.client
        quotas = update_quotas(self._request.poll.quotas, client.limits, wall_ms()).values()
        has_quotas = all(quota.level > quota.size / 2 for quota in quotas)
        has_time = mono_s() - self._started_s < START_MAX_S
        return has_quotas and has_time and client.requests < self._request.poll.requests_max

    async def _read(self, subject: Subject) -> Subject:
        """One that is gone counts as closed."""
        if subject.is_pull:
            pull = await self._forge.read_pull_state(subject.number)
            return subject._replace(state=pull.state if pull else "closed")
        issue = await self._forge.read_issue(subject.number)
        return subject._replace(state=issue.state if issue else "closed")
