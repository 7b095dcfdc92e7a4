"""Poll whether a project's issues and pull requests are open, for those that a bridge asks about.

Each is read once. After that, one list of the repository's latest changes covers them all.
"""

from collections.abc import Collection
from typing import Final, NamedTuple

from corral.core import logs
from corral.core.clock import wall_ms
from corral.runner.follow.poll_messages import PollRequest, PollResult
from corral.runner.follow.poller import (
    CHILD_TIMEOUT_S,
    READING_REQUESTS,
    PollerContext,
    charge_poll,
)
from corral.runner.follow.watches.messages import StateFindings, StateRequest
from corral.runner.forge.child_calls import ChildFailure, call_child
from corral.runner.forge.facts import Subject

REQUESTS_MAX: Final = 40  # of one poll
REREAD_MS: Final = 12 * 3_600_000  # no list shows that one was deleted or moved
GAP_MAX_MS: Final = 3_600_000  # after a longer gap, the list may be too long
_UNREAD: Final = "Corral cannot read the forge"

_log = logs.get("cowboy.runner")


class Name(NamedTuple):
    """On GitLab, an issue and a pull request can have the same number."""

    number: int
    is_pull: bool


class Reading(NamedTuple):
    state: str
    read_ms: int


class StatePoller:
    """The states of one watch. They are kept only in memory."""

    def __init__(self, project: str, context: PollerContext) -> None:
        self.readings: dict[Name, Reading] = {}
        self.staleness = ""  # why the last poll has failed, as a clause
        self.polled_ms = 0  # of the last poll that has missed no change
        self._project = project
        self._context = context
        self._since = ""
        self._tried_ms: dict[Name, int] = {}

    def keep_only(self, names: Collection[Name]) -> None:
        """Forget the others, whose changes will be missed from now on."""
        self.readings = {name: one for name, one in self.readings.items() if name in names}
        self._tried_ms = {name: at_ms for name, at_ms in self._tried_ms.items() if name in names}

    def has_untried(self, names: Collection[Name]) -> bool:
        return any(name not in self._tried_ms and name not in self.readings for name in names)

    async def poll(self, names: Collection[Name]) -> None:
        """Update the `readings` of these, as far as the token's budget allows."""
        route = self._context.plan.forges[self._project]
        if not route["token"]:
            self.staleness = "the project's token is missing"
            return
        budgets = self._context.budgets
        async with budgets.reserve(route, READING_REQUESTS) as may_poll:
            if not may_poll:
                self.staleness = "the forge's rate limit is reached"
                return
            if wall_ms() - self.polled_ms > GAP_MAX_MS:
                self.keep_only(())
            budget = budgets.read(route)
            limits = PollRequest(
                route, [], min(int(budget.level) // 2, REQUESTS_MAX), quotas=budget.quotas
            )
            request = StateRequest(
                limits, self._since if self.readings else "", self._list_unread(names)
            )
            output = await call_child(
                self._context.git,
                f"{__package__}.poll_main",
                request,
                tuple[PollResult, StateFindings],
                CHILD_TIMEOUT_S,
            )
            end, found = (output, StateFindings()) if isinstance(output, ChildFailure) else output
            result = charge_poll(budgets, limits, end)
        self._apply(names, found)
        has_failed = bool(result.error or result.refusal or result.is_rate_limited)
        if has_failed and not self.staleness:
            error = result.error or result.refusal or "the forge's rate limit is reached"
            _log.warning("issues_not_polled", project=self._project, error=error)
        self.staleness = _UNREAD if has_failed else ""
        if has_failed:  # so that they come last, and hide no other
            tried = request.unread[: max(result.requests, 1)]
            self._tried_ms |= {Name(one.number, one.is_pull): wall_ms() for one in tried}

    def _list_unread(self, names: Collection[Name]) -> list[Subject]:
        """Return those that need a reading of their own, the longest untried first."""
        now_ms = wall_ms()
        due = [
            name
            for name in names
            if name not in self.readings or now_ms - self.readings[name].read_ms > REREAD_MS
        ]
        due.sort(key=lambda name: (name in self.readings, self._tried_ms.get(name, 0)))
        return [Subject(*name) for name in due]

    def _apply(self, names: Collection[Name], findings: StateFindings) -> None:
        now_ms = wall_ms()
        for subject in findings.subjects:
            if (name := Name(subject.number, subject.is_pull)) in names:
                self.readings[name] = Reading(subject.state, now_ms)
        if findings.since:
            self._since = findings.since
            self.polled_ms = now_ms
