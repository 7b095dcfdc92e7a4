"""Read a person's time zone from their Matrix profile."""

import asyncio
import contextlib
import time
from typing import TYPE_CHECKING, Final

from corral.core.times.recurrence import RecurrenceError, find_zone

if TYPE_CHECKING:  # mautrix is slow to import
    from corral.bridge.matrix.client import MatrixRooms

PROFILE_KEYS: Final = ("m.tz", "us.cloke.msc4175.tz")  # since Matrix 1.16, and before
TIMEOUT_S: Final = 3.0  # the profile of another server's user is fetched from there
MAX_AGE_S: Final = 60.0
USERS_MAX: Final = 10_000
NAME_MAX_CHARS: Final = 64


class TimeZones:
    """If a profile cannot be read, its last known zone stays."""

    def __init__(self, client: MatrixRooms) -> None:
        self._client = client
        self._known: dict[str, tuple[float, str | None]] = {}  # when it was read, and the zone

    async def get(self, ghost: str, user: str, max_age_s: float = MAX_AGE_S) -> str | None:
        """Return an IANA name, or None if the profile has no valid one."""
        read_at_s, zone = self._known.get(user, (None, None))
        if read_at_s is not None and time.monotonic() - read_at_s < max_age_s:
            return zone
        from mautrix.api import Path

        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(TIMEOUT_S):
                profile = await self._client.get(ghost, Path.v3.profile[user])
            if isinstance(profile, dict):
                zone = await asyncio.to_thread(_parse_zone, profile)
        self._known.pop(user, None)
        self._known[user] = (time.monotonic(), zone)
        if len(self._known) > USERS_MAX:
            oldest = next(iter(self._known))
            del self._known[oldest]
        return zone


def _parse_zone(profile: dict[str, object]) -> str | None:
    for key in PROFILE_KEYS:
        name = profile.get(key)
        if isinstance(name, str) and len(name) <= NAME_MAX_CHARS:
            with contextlib.suppress(RecurrenceError):
                find_zone(name)
                return name
    return None
