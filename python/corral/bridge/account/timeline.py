"""Read all events that a sync response stands for, including those that it leaves out.

A sync position is not always a place between two events. On tuwunel and continuwuity it may be an
event's own number, which `/messages` omits on both sides, and `to` has no effect unless it is one.
So no walk starts at a position, and a walk ends at the events that precede one.
"""

import json
import math
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final
from urllib.parse import quote

from mautrix.api import Method

from corral.bridge.account.claims import RECORD_TYPE
from corral.bridge.account.session import Account
from corral.bridge.matrix.api import REQUEST_ERRORS, BadResponseError, HomeserverError
from corral.bridge.matrix.fields import as_dict, as_id, as_list, as_text
from corral.bridge.matrix.sync import age_s

PAGE_EVENTS: Final = 100
SYNC_EVENTS: Final = 20  # per room; more could make the response too large to read
OVERLAP_S: Final = 600.0  # read again if the homeserver has forgotten the position
IDLE_PAGES_MAX: Final = 1_000  # without a new event; a homeserver may invent tokens for ever
BOUNDARY_EVENTS: Final = 10
_NEWEST: Final = ""  # in place of a token: start at the room's newest event
_NOTHING: Final = {"types": [], "not_types": ["*"]}  # tuwunel has no wildcards
_RECORD: Final = {"types": [RECORD_TYPE]}
_MEMBER: Final = ("join", "invite")

Event = dict[str, Any]


def build_filter(*, with_events: bool) -> str:
    """State changes are read from the timeline, whose gaps are filled."""
    room = dict.fromkeys(("state", "ephemeral", "account_data"), _NOTHING)
    timeline = {"limit": SYNC_EVENTS} if with_events else _NOTHING
    return json.dumps(
        {"room": {**room, "timeline": timeline}, "presence": _NOTHING, "account_data": _RECORD}
    )


@dataclass(frozen=True)
class Span:
    """What lies between two sync positions. `since` is None if the homeserver has forgotten it.

    The ages are those of the account's first sync and of its last one before the span.
    """

    since: str | None
    until: str
    is_restored: bool
    first_sync_age_s: float
    sync_age_s: float
    received_s: float = field(default_factory=time.monotonic)

    @classmethod
    def of(cls, row: Any, since: str | None, until: str, row_age_s: float = 0.0) -> Span:
        return cls(
            since=since,
            until=until,
            is_restored=row["restored"],
            first_sync_age_s=row["first_sync_age_s"] + row_age_s,
            sync_age_s=row["sync_age_s"] + row_age_s,
        )

    @property
    def age_max_s(self) -> float:
        """With `since`, this limits only what was written before the account joined a room."""
        if self.since is None:
            return min(self.first_sync_age_s, self.sync_age_s + OVERLAP_S)
        return self.first_sync_age_s


@dataclass(frozen=True)
class _Boundary:
    """A room's last events before a position, oldest first, and where the next page starts."""

    ids: list[str]
    following: str | None


@dataclass(frozen=True)
class TimelineReader:
    """Returns a room's events in order. A failed request raises, so none is skipped."""

    account: Account
    room_id: str
    span: Span
    has_left: bool = False

    async def read_gap(self) -> list[Event]:
        """Read the span without a sync response: all that follows its start, but not its end."""
        try:
            events = await self._add_earlier([], _NEWEST, is_limited=True)
        except HomeserverError as error:
            if error.http_status != 400 or self.span.since is None:
                raise
            return await replace(self, span=replace(self.span, since=None)).read_gap()
        # This is read second, so it also has whatever arrived during the first walk.
        later = await self._read_back([], _NEWEST, self.span.until, lambda _: False)
        later_ids = {event["event_id"] for event in later}
        return self._select([event for event in events if event["event_id"] not in later_ids])

    async def read_events(self, timeline: Mapping[str, Any]) -> list[Event]:
        """Return the events of a sync's timeline, and those that a `limited` one leaves out."""
        latest = _list_events(timeline.get("events"))
        start = as_text(timeline.get("prev_batch")) or None
        is_limited = bool(timeline.get("limited"))
        if is_limited and start is None:
            start = self.span.until  # if that omits an event, the timeline has it
            if not latest:
                return await self.read_gap()
        return self._select(await self._add_earlier(latest, start, is_limited=is_limited))

    async def _add_earlier(
        self, latest: list[Event], start: str | None, *, is_limited: bool
    ) -> list[Event]:
        """Return `latest` behind the span's events before `start`."""
        since = self.span.since
        events = latest
        if is_limited and since is not None:
            events = await self._read_back(latest, start, since, self._is_entry)
        is_new = since is None or any(self._is_join(event) for event in events)
        if is_new and not any(self._ends_history(event) for event in events):
            # What was written between the invitation and the join may lie before `since`.
            events = await self._read_back(latest, start, None, self._ends_history)
        return events

    def _select(self, events: list[Event]) -> list[Event]:
        return [event | {"room_id": self.room_id} for event in self._drop_history(events)]

    def _drop_history(self, events: list[Event]) -> list[Event]:
        """Drop what precedes the account's latest entry, and the old events before its join."""
        entries = [index for index, event in enumerate(events) if self._is_entry(event)]
        if entries:
            events = events[entries[-1] :]
        if self.span.since is None:  # without a position, any event may be old
            return [event for event in events if not self._is_old(event)]
        joins = [index for index, event in enumerate(events) if self._is_join(event)]
        if not joins:
            return events
        before_join = [event for event in events[: joins[0]] if not self._is_old(event)]
        return before_join + events[joins[0] :]

    async def _read_back(
        self,
        latest: Sequence[Event],
        start: str | None,
        end: str | None,
        is_enough: Callable[[Event], bool],
    ) -> list[Event]:
        """Return `latest` behind the events from the sync position `end` to `start`."""
        pages = [latest]
        if start is not None and start != end and not any(map(is_enough, latest)):
            try:
                async for page in self._walk(start, end, is_enough):
                    pages.append(page)  # noqa: PERF401  the pages before a failure are kept
            except REQUEST_ERRORS:
                if not self.has_left:  # else the account may not be allowed to read the room
                    raise
        by_id: dict[str, Event] = {}  # pages may overlap
        for events in reversed(pages):
            by_id.update((event["event_id"], event) for event in events)
        return list(by_id.values())

    async def _walk(
        self, start: str, end: str | None, is_enough: Callable[[Event], bool]
    ) -> AsyncIterator[list[Event]]:
        """Yield the pages before `start`, newest first, with only the events that follow `end`."""
        boundary = await self._fetch_boundary(end) if end else _Boundary([], None)
        tokens: set[str] = set()
        event_ids: set[str] = set()
        token: str | None = start
        # An empty page is not the end: hidden events count towards the limit.
        while token is not None and token != end:
            if token in tokens or len(tokens) > len(event_ids) + IDLE_PAGES_MAX:
                raise BadResponseError("the pages do not end")
            tokens.add(token)
            page, token = await self._fetch_page(token, end, PAGE_EVENTS)
            passed = [
                index for index, event in enumerate(page) if event["event_id"] in boundary.ids
            ]
            if passed:
                yield page[passed[-1] + 1 :]
                await self._check_boundary(boundary)
                return
            yield page
            if any(map(is_enough, page)):
                return
            event_ids.update(event["event_id"] for event in page)

    async def _fetch_boundary(self, position: str) -> _Boundary:
        events, following = await self._fetch_page(position, None, BOUNDARY_EVENTS)
        return _Boundary([event["event_id"] for event in events], following)

    async def _check_boundary(self, boundary: _Boundary) -> None:
        """Raise unless paging gets past it. A page that is only repeated may hold new events."""
        if boundary.following is None:
            return
        earlier = await self._fetch_boundary(boundary.following)
        if not earlier.ids or earlier.following is None:
            return
        # Pages may overlap, but then the next one has older events too.
        is_repeated = boundary.ids[-1] in earlier.ids and earlier.ids[0] in boundary.ids
        if is_repeated or earlier.following == boundary.following:
            raise BadResponseError("a page is repeated")

    async def _fetch_page(
        self, start: str, end: str | None, limit: int
    ) -> tuple[list[Event], str | None]:
        """Return the events before `start`, oldest first, and where the next page starts."""
        query = {"dir": "b", "limit": str(limit)}
        if start != _NEWEST:
            query["from"] = start
        if end:
            query["to"] = end
        path = f"rooms/{quote(self.room_id, safe='')}/messages"
        page = await self.account.request(Method.GET, path, **query)
        events = _list_events(page.get("chunk"))
        following = page.get("end")
        has_chunk = bool(events) or page.get("chunk") == []
        if not (has_chunk and isinstance(following, str | None)):
            raise BadResponseError("not a page of events")
        if following == start and not events:  # how older homeservers mark the end
            following = None
        return events[::-1], following or None

    def _ends_history(self, event: Event) -> bool:
        return self._is_entry(event) or self._is_old(event)

    def _is_old(self, event: Event) -> bool:
        """An event of unknown age is not old."""
        return self.span.age_max_s < age_s(event) < math.inf

    def _is_entry(self, event: Event) -> bool:
        """Whether the account was invited, or joined uninvited. Earlier events are not for it."""
        before, after = self._read_membership(event)
        return after in _MEMBER and before not in _MEMBER

    def _is_join(self, event: Event) -> bool:
        before, after = self._read_membership(event)
        return after == "join" and before != "join"

    def _read_membership(self, event: Event) -> tuple[object, object]:
        """Return the account's membership before and after the event, if it is about that."""
        if event.get("type") != "m.room.member" or event.get("state_key") != self.account.user_id:
            return None, None
        before = as_dict(event, "unsigned", "prev_content").get("membership")
        return before, as_dict(event, "content").get("membership")


def _list_events(value: object) -> list[Event]:
    return [event for event in as_list(value) if as_id(as_dict(event).get("event_id"))]
