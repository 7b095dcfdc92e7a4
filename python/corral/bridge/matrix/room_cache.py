"""A bounded cache of what was read from rooms. It never keeps what an invalidation has outdated."""

import time
from dataclasses import dataclass


@dataclass(slots=True)
class Entry[T]:
    read_at_s: float
    value: T | None = None  # None while it is being read


class RoomCache[T]:
    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        self._entries: dict[str, Entry[T]] = {}

    def get(self, room_id: str, max_age_s: float = float("inf")) -> T | None:
        entry = self._entries.get(room_id)
        if entry is None or time.monotonic() - entry.read_at_s >= max_age_s:
            return None
        return entry.value

    def add_entry(self, room_id: str) -> Entry[T]:
        """Call this before a read, and fill in the entry after it.

        An invalidation during the read then discards the result.
        """
        self.invalidate(room_id)  # so that the room becomes the newest
        entry: Entry[T] = Entry(time.monotonic())
        self._entries[room_id] = entry
        if len(self._entries) > self._size_max:
            oldest = next(iter(self._entries))
            self.invalidate(oldest)
        return entry

    def invalidate(self, room_id: str) -> None:
        self._entries.pop(room_id, None)

    def clear(self) -> None:
        self._entries.clear()
