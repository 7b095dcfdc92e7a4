"""Limit the requests that polling makes with one token. The count outlasts a restart."""

import asyncio
import contextlib
import json
from collections import defaultdict
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final

from corral.core.clock import wall_ms
from corral.core.ids import hex_id
from corral.runner.protocol.forge_route import ForgeRoute
from corral.runner.storage.directories import make_private

# With the reading that overdraws them, these stay below 1,000 in any hour.
PER_HOUR = 750
SAVED_MAX = 200
_HOUR_MS: Final = 3_600_000


class Allowances:
    """A token bucket for each token. All sources of an agent share its file."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._unwritten: dict[Path, tuple[float, int]] = {}
        self._locks: dict[Path, asyncio.Lock] = defaultdict(asyncio.Lock)

    @contextlib.asynccontextmanager
    async def reserve(self, route: ForgeRoute, needed: int) -> AsyncIterator[None]:
        """Wait until that many requests may be made. Nobody else spends any during the block."""
        async with self._locks[self._locate(route)]:
            await asyncio.sleep(self.find_delay_s(route, needed))
            yield

    def read(self, route: ForgeRoute) -> float:
        """Return the number of requests that may be made now, which is negative after a debt."""
        path = self._locate(route)
        level, at_ms = self._unwritten.get(path) or _read_level(path)
        return min(level + max(wall_ms() - at_ms, 0) * PER_HOUR / _HOUR_MS, SAVED_MAX)

    def find_delay_s(self, route: ForgeRoute, needed: int) -> float:
        """Return how long it takes until that many requests may be made."""
        missing = min(needed, SAVED_MAX) - self.read(route)
        return max(missing, 0) * 3600 / PER_HOUR

    def spend(self, route: ForgeRoute, count: int) -> None:
        path = self._locate(route)
        self._unwritten[path] = (self.read(route) - count, wall_ms())
        with contextlib.suppress(OSError):
            make_private(path.parent)
            path.write_text(json.dumps(self._unwritten[path]), encoding="ascii")
            del self._unwritten[path]

    def _locate(self, route: ForgeRoute) -> Path:
        return self._directory / f"{hex_id('cowboy/allowance/1', route['token'], length=16)}.count"


def _read_level(path: Path) -> tuple[float, int]:
    try:
        level, at_ms = json.loads(path.read_bytes())
        return float(level), int(at_ms)
    except (OSError, TypeError, ValueError):
        return SAVED_MAX, 0
