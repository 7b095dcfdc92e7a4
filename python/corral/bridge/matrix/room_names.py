"""Cache of the names that rooms have in their state. A state event invalidates its room's entry."""

from typing import TYPE_CHECKING, Final

from corral.bridge.matrix.room_cache import RoomCache
from corral.bridge.ports import Forbidden, Problem
from corral.core.text import without_control

if TYPE_CHECKING:  # mautrix is slow to import
    from corral.bridge.matrix.client import MatrixRooms

NAMES_MAX: Final = 10_000
NAME_MAX_CHARS: Final = 100
_NAMING: Final = {"m.room.name": "name", "m.room.canonical_alias": "alias"}


class RoomNames:
    def __init__(self, client: MatrixRooms) -> None:
        self._client = client
        self._cache: RoomCache[str | Forbidden] = RoomCache(NAMES_MAX)

    async def get(self, ghost: str, room_id: str, max_age_s: float) -> str | Problem:
        """Return the room's name, or else its alias, or else an empty string."""
        cached = self._cache.get(room_id, max_age_s)
        if cached is not None:
            return cached
        entry = self._cache.add_entry(room_id)
        name = await self._read(ghost, room_id)
        if isinstance(name, str | Forbidden):
            entry.value = name
        return name

    def invalidate(self, room_id: str) -> None:
        self._cache.invalidate(room_id)

    def clear(self) -> None:
        self._cache.clear()

    async def _read(self, ghost: str, room_id: str) -> str | Problem:
        for kind, key in _NAMING.items():
            content = await self._client.state(ghost, room_id, kind)
            if not isinstance(content, dict):
                return content
            name = content.get(key)
            if isinstance(name, str) and name.strip():
                return without_control(name.strip()[:NAME_MAX_CHARS])
        return ""
