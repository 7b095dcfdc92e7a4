"""Describe a room to an agent. No I/O."""

from dataclasses import replace

from corral.bridge.context_keys import add_branch
from corral.bridge.matrix.directory import Room
from corral.core.ids import hex_id
from corral.core.wire.chats import PEOPLE_MAX, Chat, digest_user


def identify_place(ghost: str, context_key: str) -> str:
    """Return `Chat.place`, which all conversations of one room or thread share."""
    return hex_id("corral.bridge.place/1", ghost, add_branch(context_key, ""))


def describe_room(room_id: str, room: Room) -> Chat:
    """Return the facts that select a home. There are none if the room's members are unknown."""
    is_group = bool(room.ghosts) and not room.has_one_person
    if not (room.people or is_group):
        return Chat()
    people = sorted(map(digest_user, room.people)) if len(room.people) <= PEOPLE_MAX else []
    return Chat(room=hex_id("corral.bridge.room/1", room_id), people=tuple(people))


def describe_query(ghost: str, context_key: str, room_id: str, room: Room, lineage: str) -> Chat:
    """Return the chat of a query about one conversation's project, model or mode."""
    return replace(
        describe_room(room_id, room),
        steer=True,
        group=not room.has_one_person,
        place=identify_place(ghost, context_key),
        lineage=lineage,
    )
