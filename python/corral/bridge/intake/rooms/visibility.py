"""Read a room on behalf of an asker: a ghost sees more of it than a newcomer may.

The rules are the specification's for history visibility. An encrypted event also needs the asker
to have been a member when it was sent, because clients give its key to nobody else. Whatever the
homeserver does not confirm counts as unreadable.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Final

from corral.bridge.incoming import Mention
from corral.bridge.intake.rooms.lookups import Lookups
from corral.bridge.matrix.fields import DECRYPTED, as_dict, as_int, as_list

Event = dict[str, Any]
MESSAGE_TYPES: Final = ("m.room.message", "m.sticker", "org.matrix.msc3381.poll.start")
MEMBER: Final = "m.room.member"
VISIBILITY: Final = "m.room.history_visibility"
EDITS_TRIED_MAX: Final = 3


@dataclass(slots=True)
class Reader:
    """One asker's view of the room. `asked_ms` is the timestamp of their request."""

    lookups: Lookups
    request: Mention
    asked_ms: int
    local: bool  # the asker's timestamps come from our homeserver

    async def fetch(self, event_id: str) -> Event:
        """Return an event as the ghost sees it. Pass its content on only through `read`."""
        return await self.lookups.event(self.request.ghost, self.request.room_id, event_id)

    async def read(self, event: Event) -> Event:
        """Return a message's content after its last edit; empty if the asker may not read it."""
        if not is_message(event) or not await self.may_read(event):
            return {}
        edits = await self.lookups.edits(self.request.ghost, self.request.room_id, event)
        for candidate in newest_first(edits)[:EDITS_TRIED_MAX]:
            edit = await self.fetch(candidate["event_id"])
            if replaces(edit, event) and await self.may_read(edit):
                return as_dict(edit, "content", "m.new_content")
        return as_dict(event, "content", "m.new_content") or as_dict(event, "content")

    async def may_read(self, event: Event) -> bool:
        if event.get("sender") == self.request.sender:
            return True
        return bool(event) and self.allows(await self.state_at(event), event)

    async def state_at(self, event: Event) -> list[Event]:
        """Return the asker's member event and the visibility event, as of an event."""
        ghost = self.request.ghost
        room_id = self.request.room_id
        context = await self.lookups.context(
            ghost, room_id, event["event_id"], (MEMBER, VISIBILITY)
        )
        state = as_list(context.get("state"))
        if not state and self.local:
            state = await self.lookups.members(ghost, room_id)
        return [item for item in state if self.affects_access(item)]

    def affects_access(self, event: Event) -> bool:
        if event.get("type") == MEMBER:
            return event.get("state_key") == self.request.sender
        return event.get("type") == VISIBILITY and event.get("state_key") == ""

    def allows(self, state: Iterable[Event], event: Event) -> bool:
        """Some servers return the current state, so what is newer than the event is ignored."""
        older = {item["type"]: item for item in state if sent_ms(item) <= sent_ms(event)}
        membership = as_dict(older, MEMBER, "content").get("membership")
        visibility = as_dict(older, VISIBILITY, "content").get("history_visibility")
        if membership == "join":
            return True
        if membership == "invite" and visibility in ("invited", "shared", "world_readable"):
            return True
        if event.get(DECRYPTED):
            return False
        shared = visibility == "shared" and sent_ms(event) <= self.asked_ms
        return shared or visibility == "world_readable"


def is_message(event: Event) -> bool:
    """Whether an event is a message that is decrypted and not redacted."""
    redacted = not as_dict(event, "content") or "redacted_because" in as_dict(event, "unsigned")
    return event.get("type") in MESSAGE_TYPES and "state_key" not in event and not redacted


def is_edit(event: Event) -> bool:
    return as_dict(event, "content", "m.relates_to").get("rel_type") == "m.replace"


def replaces(edit: Event, original: Event) -> bool:
    """Whether an event of the same room is a valid edit of `original`."""
    if not is_message(edit) or not is_edit(edit):
        return False
    if as_dict(edit, "content", "m.relates_to").get("event_id") != original["event_id"]:
        return False
    if edit.get("sender") != original.get("sender") or edit.get("type") != original.get("type"):
        return False
    if original.get(DECRYPTED) and not edit.get(DECRYPTED):
        return False
    return bool(as_dict(edit, "content", "m.new_content"))


def newest_first(events: Iterable[Event]) -> list[Event]:
    return sorted(events, key=lambda event: (sent_ms(event), event["event_id"]), reverse=True)


def sent_ms(event: Event) -> int:
    return as_int(event.get("origin_server_ts")) or 0
