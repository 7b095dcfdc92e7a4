"""Find and admit events that the homeserver failed to deliver.

Synapse loses its queue for an appservice if it is killed, and Conduit retries a transaction only
when the next event arrives. The bridge therefore syncs each ghost periodically. An event that no
transaction has delivered by the next sync is admitted; the ledger deduplicates by event id.
"""

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Protocol

from corral.bridge.intake.parsing.events import Invite
from corral.bridge.matrix.sync import News, age_s
from corral.bridge.ports import Forbidden, Problem
from corral.core import logs
from corral.core.backoff import Backoff
from corral.core.errors import CorralError

DELIVERED_IDS_MAX: Final = 20_000  # ids of delivered events to remember
AT_ONCE_MAX: Final = 100  # events per admission
RETRY_S: Final = 1.0  # retry delay while the homeserver or the ledger is unavailable
FAILURES_MAX: Final = 3  # consecutive failed syncs of a ghost before they are reported
Event = Mapping[str, Any]

_HINT: Final = "run a2a-bridge doctor"

_log = logs.get("bridge.catchup")


class Host(Protocol):
    """The homeserver call that `CatchUp` needs."""

    async def look(self, ghost: str, since: str | None) -> News | Problem: ...


@dataclass(frozen=True)
class Options:
    """`own`: the bridge's users. `active`: whether this process accepts transactions."""

    interval_s: float
    age_max_s: float
    own: frozenset[str]
    active: Callable[[], bool] = lambda: True


class CatchUp:
    """`run` finds the events that `record_delivered` was not given."""

    def __init__(
        self,
        host: Host,
        ghosts: Sequence[str],
        options: Options,
        *,
        admit: Callable[[Sequence[Event]], Awaitable[int]],
        invited: Callable[[Sequence[Invite]], None],
    ) -> None:
        self._host = host
        self._options = options
        self._admit = admit
        self._invited = invited
        self._positions: dict[str, str | None] = dict.fromkeys(ghosts)
        self._failures: Counter[str] = Counter()
        self._known: OrderedDict[str, None] = OrderedDict()
        self._waiting: dict[str, Event] = {}  # synced, but not yet delivered by a transaction

    @property
    def is_failing(self) -> bool:
        """Whether the events of at least one ghost cannot be read."""
        return any(count >= FAILURES_MAX for count in self._failures.values())

    def record_delivered(self, events: Sequence[Any]) -> None:
        """Record events that are committed."""
        for event in events:
            if isinstance(event, dict) and isinstance(event.get("event_id"), str):
                self._mark_delivered(event["event_id"])

    def _mark_delivered(self, event_id: str) -> None:
        self._waiting.pop(event_id, None)
        self._known[event_id] = None
        self._known.move_to_end(event_id)
        if len(self._known) > DELIVERED_IDS_MAX:
            self._known.popitem(last=False)

    async def run(self) -> None:
        """Sync periodically until cancelled."""
        backoff = Backoff(RETRY_S, max(RETRY_S, self._options.interval_s))
        while self._options.interval_s:
            if not self._options.active():
                await asyncio.sleep(RETRY_S)
            elif await self.sync_once():
                backoff.reset()
                await asyncio.sleep(self._options.interval_s)
            else:
                await asyncio.sleep(backoff.next_s())

    async def sync_once(self) -> bool:
        """Sync every ghost once. False if the homeserver or the ledger is unavailable."""
        # Only events from earlier syncs count as missed: newer ones may still be delivered.
        missed = dict(self._waiting)
        synced = [await self._sync_ghost(ghost) for ghost in self._positions]
        if not any(synced):
            return False
        undelivered = [event for event_id, event in missed.items() if event_id in self._waiting]
        try:
            for start in range(0, len(undelivered), AT_ONCE_MAX):
                await self._admit_missed(undelivered[start : start + AT_ONCE_MAX])
        except CorralError as error:
            _log.warning("catch-up failed", code=error.code)
            return False
        return True

    async def _sync_ghost(self, ghost: str) -> bool:
        """Collect the ghost's new events and invitations. False if its sync failed."""
        news = await self._host.look(ghost, self._positions[ghost])
        if isinstance(news, News):
            if self._failures.pop(ghost, 0) >= FAILURES_MAX:
                _log.info("catch-up works again", ghost=ghost)
            self._collect_events(ghost, news)
            return True
        if isinstance(news, Forbidden):  # the sync position may have expired
            self._positions[ghost] = None
        self._failures[ghost] += 1
        if self._failures[ghost] == FAILURES_MAX:
            code = getattr(news, "code", "limited")
            _log.warning("catch-up is skipping an agent", ghost=ghost, code=code, hint=_HINT)
        return False

    def _collect_events(self, ghost: str, news: News) -> None:
        self._positions[ghost] = news.position
        for event in news.events:
            event_id = event.get("event_id")
            sender = event.get("sender")
            echo = sender in self._options.own and "state_key" not in event
            if not isinstance(event_id, str) or echo:
                continue
            if event_id not in self._known and age_s(event) <= self._options.age_max_s:
                self._waiting.setdefault(event_id, event)
        invites = [
            Invite(event_id="", room_id=room_id, sender=inviter, ghost=ghost)
            for room_id, inviter in news.invitations
        ]
        self._invited(invites)

    async def _admit_missed(self, missed: Sequence[Event]) -> None:
        if admitted := await self._admit(missed):
            _log.info("caught up", events=admitted)
        for event in missed:
            self._mark_delivered(event["event_id"])
