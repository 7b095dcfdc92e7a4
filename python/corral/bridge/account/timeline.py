"""Read all events that a sync response stands for, including those that it leaves out."""

import json
import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import quote

from mautrix.api import Method

from corral.bridge.account.session import Account
from corral.bridge.matrix.api import HomeserverError
from corral.bridge.matrix.fields import as_dict, as_id, as_list, as_text
from corral.bridge.matrix.sync import age_s

PAGE_EVENTS: Final = 100
SYNC_EVENTS: Final = 20  # per room; more could make the response too large to read
_NOTHING: Final = {"not_types": ["*"]}
_MEMBER: Final = ("join", "invite")

Event = dict[str, Any]


def build_filter(*, with_events: bool) -> str:
    """State changes are read from the timeline, whose gaps are filled."""
    room = dict.fromkeys(("state", "ephemeral", "account_data"), _NOTHING)
    timeline = {"limit": SYNC_EVENTS} if with_events else _NOTHING
    return json.dumps(
        {"room": {**room, "timeline": timeline}, "presence": _NOTHING, "account_data": _NOTHING}
    )


@dataclass(frozen=True)
class TimelineReader:
    """`since` is the sync's position. Without one, `age_max_s` limits how far back it reads.

    With one, that limit applies only to what was written before the account joined a room.
    """

    account: Account
    since: str | None
    age_max_s: float

    async def read_events(self, response: Mapping[str, Any]) -> list[Event]:
        """Return each room's new events in order. A failed request raises, so none is skipped."""
        events: list[Event] = []
        for section in ("join", "leave"):
            for room_id, room in as_dict(response, "rooms", section).items():
                found = await self._read_room(room_id, as_dict(room, "timeline"))
                events += [event | {"room_id": room_id} for event in found]
        return events

    async def _read_room(self, room_id: str, timeline: Mapping[str, Any]) -> list[Event]:
        latest, start = _list_events(timeline.get("events")), as_text(timeline.get("prev_batch"))
        events = latest
        if timeline.get("limited") and self.since is not None:
            events = await self._read_back(room_id, latest, start, self.since, self._is_entry)
        is_new = self.since is None or any(map(self._is_join, events))
        if is_new and not any(map(self._ends_history, events)):
            # What was written between the invitation and the join may lie before `since`.
            events = await self._read_back(room_id, latest, start, None, self._ends_history)
        entries = [index for index, event in enumerate(events) if self._is_entry(event)]
        events = events[max(entries, default=0) :]
        joins = [index for index, event in enumerate(events) if self._is_join(event)]
        joined = len(events) if self.since is None else min(joins, default=0)
        return [event for event in events[:joined] if not self._is_old(event)] + events[joined:]

    async def _read_back(
        self,
        room_id: str,
        latest: Sequence[Event],
        start: str | None,
        end: str | None,
        is_enough: Callable[[Event], bool],
    ) -> list[Event]:
        """Return `latest` behind the events from `end` to `start`."""
        pages, query = (
            [latest],
            {"dir": "b", "limit": str(PAGE_EVENTS)} | ({"to": end} if end else {}),
        )
        path = f"rooms/{quote(room_id, safe='')}/messages"
        # An empty page is not the end: hidden events count towards the limit.
        while start not in (None, end, query.get("from")) and not any(map(is_enough, pages[-1])):
            query["from"] = str(start)
            try:
                page = await self.account.request(Method.GET, path, **query)
            except HomeserverError as error:
                if error.errcode != "M_FORBIDDEN":
                    raise
                break  # the account was removed, and may not read the room any more
            pages.append(_list_events(page.get("chunk"))[::-1])
            start = as_text(page.get("end"))
        return list({event["event_id"]: event for page in pages[::-1] for event in page}.values())

    def _ends_history(self, event: Event) -> bool:
        return self._is_entry(event) or self._is_old(event)

    def _is_old(self, event: Event) -> bool:
        return self.age_max_s < age_s(event) < math.inf

    def _is_entry(self, event: Event) -> bool:
        """Whether the account was invited, or joined uninvited. Earlier events are not for it."""
        before, after = self._read_membership(event)
        return after in _MEMBER and before not in _MEMBER

    def _is_join(self, event: Event) -> bool:
        before, after = self._read_membership(event)
        return after == "join" and before != "join"

    def _read_membership(self, event: Event) -> tuple[object, object]:
        if (event.get("type"), event.get("state_key")) != ("m.room.member", self.account.user_id):
            return None, None
        before = as_dict(event, "unsigned", "prev_content").get("membership")
        return before, as_dict(event, "content").get("membership")


def _list_events(value: object) -> list[Event]:
    return [event for event in as_list(value) if as_id(as_dict(event).get("event_id"))]
