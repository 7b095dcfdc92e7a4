"""Limit the API requests that polling makes with one token. The count survives a restart.

Three things can hold a poll back:

- One token bucket counts all requests, and allows two a second on average.
- Each limit that the forge states has a bucket in `quotas`. The first bucket then refills faster,
  and mainly bounds the conditional requests, which such a limit does not count.
- The forge has said to wait, as with `Retry-After`.
"""

import asyncio
import contextlib
import json
import math
from collections import defaultdict
from collections.abc import AsyncIterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple, Self

from corral.core import codec
from corral.core.clock import wall_ms
from corral.core.ids import hex_id
from corral.runner.follow.quotas import Quota, update_quotas
from corral.runner.forge.api.rate_limits import RateLimit
from corral.runner.protocol.forge_route import ForgeRoute
from corral.runner.storage.directories import make_private

# The bucket's refill rate and size. Together with the last read of a poll, which can overdraw the
# bucket, they allow fewer than two requests a second in any 20 minutes.
PER_HOUR = 6400
BURST_MAX = 240
STATED_LIMIT_SPEEDUP: Final = 3  # stays well below GitHub's secondary limit of 900 a minute
PAUSE_MAX_S: Final = 86_400  # so that one wrong header does not end following
RESERVE_WAIT_MAX_S: Final = 120
_HOUR_MS: Final = 3_600_000


class Budget(NamedTuple):
    """The API requests that polling may make with one token, at the time `at_ms`."""

    level: float  # negative if it is overdrawn
    at_ms: int
    paused_until_ms: int = 0  # as the forge has asked
    quotas: Mapping[str, Quota] = {}

    @property
    def _refill_per_ms(self) -> float:
        speedup = STATED_LIMIT_SPEEDUP if self.quotas else 1
        return speedup * PER_HOUR / _HOUR_MS

    def refill(self, now_ms: int) -> Self:
        """Return the budget as it is at a later time."""
        level = self.level + max(now_ms - self.at_ms, 0) * self._refill_per_ms
        quotas = update_quotas(self.quotas, {}, now_ms)
        return self._replace(level=min(level, BURST_MAX), at_ms=now_ms, quotas=quotas)

    def find_delay_s(self, needed: int) -> float:
        """Return the seconds until there are `needed` API requests, or as many as can be."""
        missing = min(needed, BURST_MAX) - self.level
        delays_ms = [quota.find_delay_ms(needed) for quota in self.quotas.values()]
        delays_ms.append(math.ceil(missing / self._refill_per_ms))
        delays_ms.append(self.paused_until_ms - self.at_ms)
        return max(0, *delays_ms) / 1000


class RequestBudgets:
    """A rate limiter for polling, with one `Budget` for each forge token.

    Each is a file in `directory`, which all projects and sources of an agent share. If the disk
    refuses a write, the budget is kept in memory.
    """

    def __init__(self, directory: Path) -> None:
        self.response_cache = directory / "responses.cache"  # for conditional requests
        self._directory = directory
        self._unwritten: dict[Path, Budget] = {}
        self._locks: dict[Path, asyncio.Lock] = defaultdict(asyncio.Lock)

    @contextlib.asynccontextmanager
    async def reserve(self, route: ForgeRoute, needed: int) -> AsyncIterator[bool]:
        """Wait until the token may make `needed` API requests, and lock its count for the block.

        Yield whether it may: a long wait is not begun, because a turn may be waiting for the lock.
        This deducts nothing: call `spend` with the actual count.
        """
        async with self._locks[self._locate(route)]:
            delay_s = self.find_delay_s(route, needed)
            if 0 < delay_s <= RESERVE_WAIT_MAX_S:
                await asyncio.sleep(delay_s)
                delay_s = self.find_delay_s(route, needed)
            yield delay_s <= 0

    def read(self, route: ForgeRoute) -> Budget:
        """Return what the route's token may use now."""
        path = self._locate(route)
        return (self._unwritten.get(path) or _read_budget(path)).refill(wall_ms())

    def find_delay_s(self, route: ForgeRoute, needed: int) -> float:
        """Return the seconds until the token may make `needed` API requests, or its maximum."""
        return self.read(route).find_delay_s(needed)

    def spend(
        self, route: ForgeRoute, count: int, stated: Mapping[str, RateLimit], wait_s: float = 0
    ) -> None:
        """Deduct a poll's requests, and store the limits and the wait that the forge has stated."""
        budget = self.read(route)
        paused_until_ms = budget.at_ms + math.ceil(min(wait_s, PAUSE_MAX_S) * 1000)
        budget = budget._replace(
            level=budget.level - count,
            paused_until_ms=max(budget.paused_until_ms, paused_until_ms if wait_s else 0),
            quotas=update_quotas(budget.quotas, stated, budget.at_ms),
        )
        self._write(route, budget)

    def empty_quotas(self, route: ForgeRoute) -> None:
        """Count the stated limits' buckets as used up, after a poll whose use is unknown."""
        budget = self.read(route)
        quotas = {
            name: quota._replace(level=min(quota.level, 0)) for name, quota in budget.quotas.items()
        }
        self._write(route, budget._replace(quotas=quotas))

    def _write(self, route: ForgeRoute, budget: Budget) -> None:
        path = self._locate(route)
        self._unwritten[path] = budget
        with contextlib.suppress(OSError):
            make_private(path.parent)
            path.write_text(json.dumps(budget), encoding="ascii")
            del self._unwritten[path]

    def _locate(self, route: ForgeRoute) -> Path:
        """Return the file that holds the remaining API requests of the route's token."""
        return (
            self._directory
            / f"{hex_id('cowboy/request_budget/1', route['token'], length=16)}.count"
        )


def _read_budget(path: Path) -> Budget:
    """Return a token's stored budget. An unreadable file counts as a full allowance."""
    try:
        return codec.convert(json.loads(path.read_bytes()), Budget)
    except OSError, ValueError:
        return Budget(BURST_MAX, 0)
