"""Find the room that an operator has named: `!id`, `#alias`, or `@user` for a direct chat."""

from typing import Final

from mautrix.api import Path

from corral.bridge.matrix.client import MatrixRooms
from corral.bridge.matrix.directory import Room, RoomDirectory
from corral.bridge.matrix.fields import as_id, as_list
from corral.bridge.ports import Forbidden, Problem, Unreachable

UPGRADES_MAX: Final = 20


async def resolve_room(
    client: MatrixRooms, directory: RoomDirectory, ghost: str, address: str, known: str = ""
) -> str | Problem:
    """Return the id of a room that the ghost has joined, after any upgrades of that room.

    `known` is an earlier result, which is preferred among several direct chats.
    """
    room_id = address
    if address.startswith("@"):
        return await _find_direct_chat(client, directory, ghost, address, known)
    if address.startswith("#"):
        entry = await client.get(ghost, Path.v3.directory.room[address])
        if not isinstance(entry, dict):
            return entry
        room_id = as_id(entry.get("room_id")) or ""
    # Follow upgrades as far as the ghost has joined the successors.
    joined: str | Problem = Forbidden("not_in_room")
    for _ in range(UPGRADES_MAX):
        room = await directory.get(room_id)
        if not isinstance(room, Room | Forbidden):
            return room
        if isinstance(room, Forbidden) or (room.known and ghost not in room.ghosts):
            break
        joined = room_id
        if room.successor is None:
            break
        room_id = room.successor
    return joined


async def _find_direct_chat(
    client: MatrixRooms, directory: RoomDirectory, ghost: str, user: str, known: str
) -> str | Problem:
    """Return the id of a room in which the ghost is alone with the user."""
    if known:  # this is repeated every minute, and a search grows with the ghost's rooms
        room = await directory.get(known)
        is_joined = isinstance(room, Room) and ghost in room.ghosts
        if is_joined and await _is_chat_with(client, ghost, known, room, user):
            return known
    joined = await client.get(ghost, Path.v3.joined_rooms)
    if not isinstance(joined, dict):
        return joined
    room_ids: list[str] = [item for item in as_list(joined.get("joined_rooms")) if as_id(item)]
    room_ids.sort(key=lambda room_id: (room_id != known, room_id))  # `known` first
    missing: Problem = Forbidden("no_direct_chat")
    for room_id in room_ids:
        room = await directory.get(room_id)
        if not isinstance(room, Room | Forbidden):
            if room_id == known or not isinstance(room, Unreachable):
                return room
            missing = room  # one broken room must not hide the chat
        if await _is_chat_with(client, ghost, room_id, room, user):
            return room_id
    return missing


async def _is_chat_with(
    client: MatrixRooms, ghost: str, room_id: str, room: Room | Problem, user: str
) -> bool:
    # Only a room that never had a third member: a former one may be able to return.
    if not isinstance(room, Room) or room.direct_since_ms != 0 or room.successor is not None:
        return False
    members = await client.joined_members(ghost, room_id)
    return isinstance(members, frozenset) and user in members
