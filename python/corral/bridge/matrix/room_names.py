"""Cache of the names that rooms have in their state. A state event invalidates its room's entry."""

import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from corral.bridge.ports import Forbidden, Problem
from corral.core.text import without_control

if TYPE_CHECKING:  # mautrix is slow to import
    from corral.bridge.matrix.client import MatrixRooms

NAMES_MAX: Final = 10_000
NAME_MAX_CHARS: Final = 100
_NAMING: Final = {"m.room.name": "name", "m.room.canonical_alias": "alias"}


@dataclass(slots=True)
class _Entry:
    read_at_s: float
    name: str | Forbidden | None = None  # None while it is being read


class RoomNames:
    def __init__(self, client: "MatrixRooms") -> None:
        self._client = client
        self._entries: dict[str, _Entry] = {}

    async def get(self, ghost: str, room_id: str, max_age_s: float) -> str | Problem:
        """Return the room's name, or else its alias, or else an empty string."""
        entry = self._entries.get(room_id)
        now_s = time.monotonic()
        if entry and entry.name is not None and now_s - entry.read_at_s < max_age_s:
            return entry.name
        # The entry is added first: a rename during the read then discards the result.
        self.invalidate(room_id)
        entry = _Entry(now_s)
        self._entries[room_id] = entry
        if len(self._entries) > NAMES_MAX:
            oldest = next(iter(self._entries))
            self.invalidate(oldest)
        name = await self._read(ghost, room_id)
        if isinstance(name, str | Forbidden):
            entry.name = name
        return name

    def invalidate(self, room_id: str) -> None:
        self._entries.pop(room_id, None)

    def clear(self) -> None:
        self._entries.clear()

    async def _read(self, ghost: str, room_id: str) -> str | Problem:
        for kind, key in _NAMING.items():
            content = await self._client.state(ghost, room_id, kind)
            if not isinstance(content, dict):
                return content
            name = content.get(key)
            if isinstance(name, str) and name.strip():
                return without_control(name.strip()[:NAME_MAX_CHARS])
        return ""
