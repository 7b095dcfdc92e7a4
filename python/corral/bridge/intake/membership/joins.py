"""Keep a room's messages in order while a ghost joins it.

A homeserver delivers a room's events only from the join on, so the bridge fetches those that were
written since the invitation. A transaction for that room waits until they are admitted.
"""

import asyncio
import contextlib
from collections.abc import Iterator, Sequence
from typing import Any, Final

from corral.bridge.matrix.fields import as_dict

WAIT_MAX_S: Final = 5.0  # every other room waits behind the transaction


class OpenJoins:
    """The joins whose early messages are not admitted yet."""

    def __init__(self) -> None:
        self._rooms: dict[asyncio.Event, str] = {}  # each event is set when its join ends

    @contextlib.contextmanager
    def hold_room(self, room_id: str) -> Iterator[None]:
        """Make the room's transactions wait during the block."""
        ended = asyncio.Event()
        self._rooms[ended] = room_id
        try:
            yield
        finally:
            del self._rooms[ended]
            ended.set()

    async def wait_for_rooms(self, events: Sequence[Any]) -> None:
        """Wait until no ghost is joining a room of these events, or for `WAIT_MAX_S`."""
        if not self._rooms:
            return
        room_ids = [as_dict(event).get("room_id") for event in events]
        joins = [ended for ended, room_id in self._rooms.items() if room_id in room_ids]
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(WAIT_MAX_S):
                for ended in joins:
                    await ended.wait()
