"""Find out whether another room has the same home as this one, as far as the bridge can tell."""

from corral.bridge.matrix.directory import Room, RoomDirectory


async def list_same_home(directory: RoomDirectory, room_id: str, others: set[str]) -> set[str]:
    """Return the room, and those of `others` in which the same person has always been alone."""
    same = {room_id}
    room = await directory.get(room_id)
    if not isinstance(room, Room) or len(room.people) != 1:
        return same
    for other_id in others - same:
        other = await directory.get(other_id)
        if isinstance(other, Room) and other.people == room.people:
            same.add(other_id)
    return same
