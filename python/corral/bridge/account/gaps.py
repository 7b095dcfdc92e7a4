"""Admit a sync's events room by room, so that a room that fails or hangs holds up no other.

Such a room gets a gap: two sync positions in the ledger, between which its events still wait on
the homeserver. Later syncs only extend the gap, so the room keeps its order. A task of its own
fills the gap: from the timelines that those syncs returned, or else by paging. A kill repeats that,
which the ledger recognises.
"""

import asyncio
import contextlib
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from mautrix.api import Method

from corral.bridge import crashpoints
from corral.bridge.account.session import Account
from corral.bridge.account.timeline import Event, Span, TimelineReader
from corral.bridge.ledger.database import Ledger
from corral.bridge.matrix.api import REQUEST_ERRORS, HomeserverError, error_code
from corral.bridge.matrix.fields import as_dict
from corral.core import logs
from corral.core.backoff import Backoff
from corral.core.crashpoints import crashpoint
from corral.core.errors import CorralError
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/gaps.sql")
ROOM_WAIT_S: Final = 1.0  # then the sync goes on, and the room finishes in the background
RETRY_MAX_S: Final = 15.0
KEPT_TIMELINES_MAX: Final = 100  # per room; a longer gap is read from the homeserver again

_log = logs.get("bridge.account")

Attempt = asyncio.Task[list[Event] | Exception]
Timeline = tuple[TimelineReader, Event]


@dataclass
class Gaps:
    """`announce` gets the account's number of batches after a gap has added one."""

    account: Account
    ledger: Ledger
    admit: Callable[[Sequence[Event], Span], Awaitable[None]]
    announce: Callable[[int], Awaitable[None]]
    _tasks: set[asyncio.Task[Any]] = field(default_factory=set)
    _filling: set[str] = field(default_factory=set)  # the rooms that have a gap and its task
    # A room is here only while these timelines are all that its gap holds after its first attempt.
    _kept: dict[str, deque[Timeline]] = field(default_factory=dict)
    _storing: asyncio.Lock = field(default_factory=asyncio.Lock)
    _is_resumed: bool = False

    @contextlib.asynccontextmanager
    async def keep_filling(self) -> AsyncIterator[None]:
        """Gaps are filled from the block's first `admit_rooms` until it ends."""
        try:
            yield
        finally:
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)
            self._filling.clear()
            self._kept.clear()
            self._is_resumed = False

    async def admit_rooms(self, response: Event, span: Span, position: str) -> list[Event]:
        """Return the admitted events. All others are in stored gaps, so `position` may move."""
        behind = await self._list_rooms_behind()
        # A restore and a forgotten position concern every gap.
        concerns_all = span.is_restored or span.since is None
        gaps = set(behind) if concerns_all else set()
        events: list[Event] = []
        attempts: dict[str, Attempt] = {}
        waiting: dict[str, Timeline] = {}
        for section in ("join", "leave"):
            for room_id, room in as_dict(response, "rooms", section).items():
                reader = TimelineReader(self.account, room_id, span, has_left=section == "leave")
                timeline = as_dict(room, "timeline")
                if room_id in behind and section == "join":
                    gaps.add(room_id)
                    if not concerns_all:
                        waiting[room_id] = (reader, timeline)
                    continue
                attempt = self._start(self._try_room(reader, timeline))
                await asyncio.wait([attempt], timeout=ROOM_WAIT_S)
                result = attempt.result() if attempt.done() else None
                if isinstance(result, list):
                    events += result
                else:
                    gaps.add(room_id)
                    attempts[room_id] = attempt
        async with self._storing:
            if gaps:
                await self.ledger.execute(
                    SQL["store"], self.account.user_id, list(gaps), span.since, span.until, position
                )
                crashpoint(crashpoints.GAP_STORED)
            for room_id in gaps:
                if room_id in behind:
                    self._keep_timeline(room_id, waiting.get(room_id))
                else:
                    self._kept[room_id] = deque()
            for room_id in (gaps | behind) - self._filling:
                self._filling.add(room_id)
                _ = self._start(self._fill(room_id, attempts.get(room_id), span))
        return events

    def _keep_timeline(self, room_id: str, timeline: Timeline | None) -> None:
        """Record what has extended a room's gap. Without a timeline, only paging can fill it."""
        kept = self._kept.get(room_id)
        if kept is not None and timeline and len(kept) < KEPT_TIMELINES_MAX:
            kept.append(timeline)
        else:
            self._kept.pop(room_id, None)

    async def _list_rooms_behind(self) -> set[str]:
        """Return the rooms that have a gap. Only the first call needs the ledger for that."""
        if self._is_resumed:
            return set(self._filling)
        rows = await self.ledger.fetch(SQL["list"], self.account.user_id)
        self._is_resumed = True
        return {row["room_id"] for row in rows}

    def _start(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _try_room(self, reader: TimelineReader, timeline: Event) -> list[Event] | Exception:
        try:
            events = await reader.read_events(timeline)
            await self.admit(events, reader.span)
        except Exception as error:  # `_fill` reports it
            return error
        return events

    async def _fill(self, room_id: str, attempt: Attempt | None, span: Span) -> None:
        """Return when the room has no gap. `attempt` is the sync's own, at `span`."""
        backoff = Backoff(0.1, RETRY_MAX_S)
        code = ""
        while True:
            try:
                if attempt is not None:
                    result = await attempt
                    if isinstance(result, Exception):
                        raise result
                    await self._shorten(room_id, span.since, span.until)
                while row := await self._find_span(room_id):
                    if kept := self._kept.get(room_id):
                        await self._admit_kept(kept.popleft(), row["since"])
                    else:
                        self._kept.pop(room_id, None)
                        await self._fill_span(room_id, row)
                break
            except Exception as error:
                attempt = None
                self._kept.pop(room_id, None)
                code = await self._record_failure(room_id, error, code)
                await asyncio.sleep(max(read_delay_s(error), backoff.next_s()))
        if code:
            _log.info("the room has caught up", room_id=room_id)

    async def _find_span(self, room_id: str) -> Any:
        """Without a gap, hand the room back to the sync, which must not store one meanwhile."""
        async with self._storing:
            row = await self.ledger.fetchrow(SQL["next_span"], self.account.user_id, room_id)
            if row is None:
                self._filling.discard(room_id)
                self._kept.pop(room_id, None)
            return row

    async def _admit_kept(self, kept: Timeline, since: str | None) -> None:
        """The room had no event between `since`, where its gap starts, and the timeline's span."""
        reader, timeline = kept
        await self.admit(await reader.read_events(timeline), reader.span)
        await self._shorten(reader.room_id, since, reader.span.until)

    async def _fill_span(self, room_id: str, row: Any) -> None:
        span = Span.of(row, row["since"], row["until"])
        try:
            events = await TimelineReader(self.account, room_id, span).read_gap()
        except REQUEST_ERRORS as error:
            if read_delay_s(error) or not await self._has_left(room_id):
                raise
            _log.warning("the account has left a room that it could not read", room_id=room_id)
            events = []
        await self.admit(events, span)
        await self._shorten(room_id, span.since, span.until)

    async def _has_left(self, room_id: str) -> bool:
        joined = (await self.account.request(Method.GET, "joined_rooms")).get("joined_rooms")
        return isinstance(joined, list) and room_id not in joined

    async def _shorten(self, room_id: str, since: str | None, until: str) -> None:
        """Take an admitted span out of the gap, and delete the gap if nothing is left."""
        user_id = self.account.user_id
        crashpoint(crashpoints.GAP_ADMITTED)
        async with self.ledger.connection() as database, database.transaction():
            batches = await database.fetchval(SQL["count_batch"], user_id)
            await database.execute(SQL["shorten"], user_id, room_id, since, until)
            await database.execute(SQL["close"], user_id, room_id)
        crashpoint(crashpoints.GAP_FILLED)
        await self.announce(batches)

    async def _record_failure(self, room_id: str, error: Exception, logged: str) -> str:
        """Return the error's code. It is not logged again if it equals `logged`."""
        code = error_code(error)
        if isinstance(error, HomeserverError):
            code = f"http_{error.http_status}"
        if not isinstance(error, (*REQUEST_ERRORS, CorralError)):
            _log.error("internal error in the sync", room_id=room_id, **logs.fault(error))
        elif code != logged:
            _log.warning("could not read a room; its messages wait", room_id=room_id, code=code)
        with contextlib.suppress(CorralError):
            await self.ledger.execute(SQL["record_failure"], self.account.user_id, room_id, code)
        return code


def read_delay_s(error: Exception) -> float:
    """Return the delay that a rate limit asks for, or 0."""
    if isinstance(error, HomeserverError) and error.http_status == 429:
        return error.retry_after_ms / 1000
    return 0.0
