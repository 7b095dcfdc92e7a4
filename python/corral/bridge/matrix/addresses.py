"""Find the room that an operator has named: `!id`, `#alias`, or `@user` for a direct chat."""

import math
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

    Among several direct chats, it is the earlier result `known`, or else the oldest.
    """
    room_id = address
    if address.startswith("@"):
        return await _find_direct_chat(client, directory, ghost, address, known)
    if address.startswith("#"):
        entry = await client.get(ghost, Path.v3.directory.room[address])
        if not isinstance(entry, dict):
            return entry
        room_id = as_id(entry.get("room_id")) or ""
    # Follow upgrades as far as the ghost has joined the successors, but not out of encryption.
    joined: str | Problem = Forbidden("not_in_room")
    was_encrypted = False
    for _ in range(UPGRADES_MAX):
        room = await directory.get(room_id)
        if not isinstance(room, Room | Forbidden):
            return room
        if isinstance(room, Forbidden) or (room.known and ghost not in room.ghosts):
            break
        if was_encrypted and not room.encrypted:
            break
        joined = room_id
        was_encrypted = room.encrypted
        if room.successor is None:
            break
        room_id = room.successor
    return joined


async def find_latest_chat(
    client: MatrixRooms, directory: RoomDirectory, ghost: str, user: str
) -> str | Problem:
    """Return the user's direct chat in which they last wrote, or else the oldest."""
    chats = await _list_direct_chats(client, directory, ghost, user, "", only_first=False)
    if not isinstance(chats, list):
        return chats
    if len(chats) == 1:
        return chats[0]
    written_ms = {}
    for room_id in chats:
        found = await client.read_last_written_ms(ghost, room_id, user)
        if not isinstance(found, int | Forbidden | Unreachable):
            return found
        if isinstance(found, Unreachable) and not await client.is_available():
            return found  # but one broken room must not hide the others
        written_ms[room_id] = found if isinstance(found, int) else 0
    return max(chats, key=written_ms.__getitem__)


async def _find_direct_chat(
    client: MatrixRooms, directory: RoomDirectory, ghost: str, user: str, known: str
) -> str | Problem:
    """Return the id of a room in which the ghost is alone with the user."""
    if known:  # this is repeated every minute, and a search grows with the ghost's rooms
        room = await directory.get(known)
        is_joined = isinstance(room, Room) and ghost in room.ghosts
        if is_joined and await _is_chat_with(client, ghost, known, room, user) is True:
            return known
    chats = await _list_direct_chats(client, directory, ghost, user, known, only_first=True)
    return chats[0] if isinstance(chats, list) else chats


async def _list_direct_chats(
    client: MatrixRooms,
    directory: RoomDirectory,
    ghost: str,
    user: str,
    known: str,
    *,
    only_first: bool,
) -> list[str] | Problem:
    """Return at least one such room: `known` first, and then the oldest."""
    joined = await client.get(ghost, Path.v3.joined_rooms)
    if not isinstance(joined, dict):
        return joined
    room_ids: list[str] = [item for item in as_list(joined.get("joined_rooms")) if as_id(item)]
    rooms: dict[str, Room] = {}
    missing: Problem = Forbidden("no_direct_chat")
    for room_id in room_ids:
        room = await directory.get(room_id)
        if isinstance(room, Room):
            rooms[room_id] = room
        elif isinstance(room, Unreachable) and room_id != known:
            missing = room  # one broken room must not hide the chat
        elif not isinstance(room, Forbidden):
            return room

    def rank(room_id: str) -> tuple[bool, float, str]:
        return room_id != known, rooms[room_id].created_ms or math.inf, room_id

    chats = []
    for room_id in sorted(rooms, key=rank):
        is_chat = await _is_chat_with(client, ghost, room_id, rooms[room_id], user)
        if not isinstance(is_chat, bool):  # the caller would stay in the next best chat
            return is_chat
        if is_chat:
            chats.append(room_id)
            if only_first:
                break
    return chats or missing


async def _is_chat_with(
    client: MatrixRooms, ghost: str, room_id: str, room: Room | Problem, user: str
) -> bool | Problem:
    # Only a room that never had a third member: a former one may be able to return.
    if not isinstance(room, Room) or room.direct_since_ms != 0 or room.successor is not None:
        return False
    if room.people and user not in room.people:
        return False
    members = await client.joined_members(ghost, room_id)
    if members is None or isinstance(members, Forbidden):
        return False
    return user in members if isinstance(members, frozenset) else members
