"""Cache of room state: which ghosts are members, direct chats, bridges, encryption, upgrades.

A room is read from the homeserver once. State events in later transactions invalidate its entry,
so ordinary messages cause no request.
"""

import asyncio
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from corral.bridge.matrix import portals
from corral.bridge.matrix.fields import as_dict, as_id, as_int
from corral.bridge.matrix.portals import Portal
from corral.bridge.matrix.room_cache import RoomCache
from corral.bridge.matrix.room_names import RoomNames
from corral.bridge.matrix.room_state import find_content
from corral.bridge.matrix.time_zones import TimeZones
from corral.bridge.ports import AuthFailed, Forbidden, Problem, Unreachable
from corral.core.wire.chats import PEOPLE_MAX

if TYPE_CHECKING:  # mautrix is slow to import
    from corral.bridge.matrix.client import MatrixRooms

ROOMS_MAX: Final = 10_000
MAX_AGE_S: Final = 600.0  # bounds the effect of a state event that was never delivered
DIRECT_MEMBERS: Final = 2
DECLARED_CHAT: Final = "corral.declared_chat"  # a key in the room's creation event
CHAT_WITH: Final = "corral.chat_with"  # there too: the account that opened it, and for whom
ALERTS_ROOM_NAME: Final = "Corral alerts"  # for an operator who has no chat
PORTAL_MEMBERS_MAX: Final = 10_000  # a larger room's full state is not read
_OBSERVED: Final = ("m.room.member", "m.room.encryption", "m.room.tombstone", *portals.STATE_TYPES)


@dataclass(slots=True)
class Room:
    """`known` is false if the homeserver cannot list members."""

    ghosts: tuple[str, ...] = ()  # agent keys of the joined ghosts
    members_min: int = 0  # without service members
    direct_since_ms: int | None = None  # since then, one person has been alone with one ghost
    encrypted: bool = False
    successor: str | None = None
    known: bool = True
    speakers: set[str] = field(default_factory=set, compare=False)  # ghosts known to have a voice
    portal: Portal = Portal()  # noqa: RUF009  frozen
    # All but the ghosts who were ever there or invited, until they exceed PEOPLE_MAX. It includes
    # service members, because a room can call anybody that. It is empty if they are unknown.
    people: set[str] = field(default_factory=set, compare=False)
    created_ms: int | None = field(default=None, compare=False)

    @property
    def bridged(self) -> bool:
        return self.portal.bridged

    @property
    def has_one_person(self) -> bool:
        """Whether at most one person is there with the agents."""
        return bool(self.ghosts) and self.members_min <= len(self.ghosts) + 1


class RoomDirectory:
    """Room state as the ghosts see it."""

    def __init__(self, client: MatrixRooms) -> None:
        self._client = client
        self._ghosts = {client.user_id(ghost): ghost for ghost in client.options.ghosts}
        self._cache: RoomCache[Room] = RoomCache(ROOMS_MAX)
        self.names = RoomNames(client)
        self.time_zone = TimeZones(client).get
        self.members_changed = asyncio.Event()  # in a room that may be a direct chat
        self.member_watchers = [self.members_changed]  # each loop clears its own event

    async def get(self, room_id: str, max_age_s: float = MAX_AGE_S) -> Room | Problem:
        cached = self._cache.get(room_id, max_age_s)
        if cached is not None:
            return cached
        entry = self._cache.add_entry(room_id)
        room = await self._read(room_id)
        if isinstance(room, Room):
            entry.value = room
        return room

    def invalidate(self, room_id: str) -> None:
        self._cache.invalidate(room_id)

    def clear(self) -> None:
        self._cache.clear()
        self.names.clear()

    def observe(self, event: Mapping[str, Any]) -> None:
        """Apply a state event. People joining or leaving a larger group keep its entry valid."""
        room_id = as_id(event.get("room_id")) or ""
        self.names.invalidate(room_id)
        kind = event.get("type")
        room = self._cache.get(room_id)
        if room and kind == "m.room.power_levels":
            room.speakers.clear()
        if kind not in _OBSERVED:
            return
        person = kind == "m.room.member" and as_id(event.get("state_key")) not in self._ghosts
        if person and room:
            if room.people:
                self._add_people(room, [event])
            # A `join` may only change a name, so it is not counted: this stays a lower bound.
            if as_dict(event, "content").get("membership") != "join":
                room.members_min -= 1
            if room.members_min > DIRECT_MEMBERS and not room.has_one_person:
                return
        self.invalidate(room_id)
        if kind == "m.room.member":
            for changed in self.member_watchers:
                changed.set()

    async def predecessor(self, ghost: str, room_id: str) -> str | Problem | None:
        """Return the room whose conversation and pending replies this one takes over.

        Anyone can name any room, so both must agree. An unencrypted room takes over nothing from
        an encrypted one, because the homeserver could then read it.
        """
        create = await self._client.state(ghost, room_id, "m.room.create")
        if not isinstance(create, dict):
            return create
        old = as_id(as_dict(create, "predecessor").get("room_id"))
        if old is None:
            return None
        tombstone = await self._client.state(ghost, old, "m.room.tombstone")
        if not isinstance(tombstone, dict):
            return tombstone
        if tombstone.get("replacement_room") != room_id:
            return None
        before = await self._client.state(ghost, old, "m.room.encryption")
        if not isinstance(before, dict):
            return before
        after = await self._client.state(ghost, room_id, "m.room.encryption")
        if not isinstance(after, dict):
            return after
        return None if before and not after else old

    async def _read(self, room_id: str) -> Room | Problem:
        """Read the room through the first ghost that may. It is empty if no ghost is a member."""
        # Synapse responds to any ghost if one of them is a member; other servers only to a member.
        refused = None  # an account that cannot log in must not hide the others' rooms
        for ghost in self._ghosts.values():
            joined = await self._client.joined_members(ghost, room_id)
            if joined is None:
                return Room(known=False)
            if isinstance(joined, frozenset):
                ghosts = tuple(key for user, key in self._ghosts.items() if user in joined)
                room = Room(ghosts, len(joined))
                if not ghosts:
                    return Room()
                member = ghost if ghost in ghosts else ghosts[0]
                return await self._read_details(member, room_id, room, joined)
            if isinstance(joined, AuthFailed):
                refused = joined
            elif not isinstance(joined, Forbidden):
                return joined
        return refused or Room()

    async def _read_details(
        self, ghost: str, room_id: str, room: Room, joined: frozenset[str]
    ) -> Room | Problem:
        """Fill in the room's bridges, encryption and successor, and whether it is a direct chat."""
        events = []
        if len(joined) <= PORTAL_MEMBERS_MAX:
            response = await self._client.state_events(ghost, room_id)
            if isinstance(response, list):
                events = response
                room.portal = portals.parse_state(response)
            elif not isinstance(response, Forbidden) and response != Unreachable("http_404"):
                return response
        # The full state replaces the other requests. Without the create event, it is not complete.
        complete = find_content(events, "m.room.create") is not None
        contents = []
        for kind in ("m.room.encryption", "m.room.tombstone"):
            content: dict[str, Any] | Problem
            if complete:
                content = find_content(events, kind) or {}
            else:
                content = await self._client.state(ghost, room_id, kind)
            if not isinstance(content, dict):
                return content
            contents.append(content)
        encryption, tombstone = contents
        room.encrypted = "algorithm" in encryption
        room.successor = as_id(tombstone.get("replacement_room"))

        members: list[dict[str, Any]] | Problem = []
        if complete:
            members = [event for event in events if event.get("type") == "m.room.member"]
            self._add_people(room, members)
            room.created_ms = _read_creation_ms(events)
        services = room.portal.service_members - self._ghosts.keys()
        room.members_min = len(joined - services)
        if room.members_min == DIRECT_MEMBERS and len(room.ghosts) == 1:
            if not complete:
                members = await self._client.member_events(ghost, room_id)
            if not isinstance(members, list):
                return members
            self._add_people(room, members)
            room.direct_since_ms = _alone_since_ms(
                [event for event in members if as_id(event.get("state_key")) not in services]
            )
        return room

    def _add_people(self, room: Room, members: Iterable[Mapping[str, Any]]) -> None:
        for event in members:
            user = str(event.get("state_key"))
            if user not in self._ghosts and len(room.people) <= PEOPLE_MAX:
                room.people.add(user)


def _read_creation_ms(events: list[dict[str, Any]]) -> int | None:
    for event in events:
        if event.get("type") == "m.room.create" and event.get("state_key") == "":
            return as_int(event.get("origin_server_ts"))
    return None


def _alone_since_ms(members: list[dict[str, Any]]) -> int | None:
    """Return when the last third member left, or None while one is invited."""
    since_ms = 0
    for event in members:
        membership = as_dict(event, "content").get("membership")
        if membership == "invite":
            return None
        if membership in ("leave", "ban"):
            since_ms = max(since_ms, as_int(event.get("origin_server_ts")) or 0)
    return since_ms
