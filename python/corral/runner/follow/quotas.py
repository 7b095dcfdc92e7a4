"""Polling's share of the rate limits that a forge states. No I/O.

Each limit gets a token bucket. A full bucket and one window's refill add up to less than half of
the limit, so no window has more, wherever it starts. Once less than half of the limit remains,
whoever has used it, the bucket and its refill shrink with the remainder.
"""

import math
from collections.abc import Mapping
from typing import Final, NamedTuple, Self

from corral.runner.forge.api.rate_limits import RateLimit

BURST_SHARE: Final = 0.2  # of a window's requests; the others come with time
OVERDRAFT_REQUESTS: Final = 20  # set aside, because a poll finishes the reading that it has begun
WINDOW_MIN_MS: Final = 60_000
WINDOW_MAX_MS: Final = 86_400_000
FORGET_MS: Final = 3_600_000  # after its reset, if the forge has not stated a limit again


class Quota(NamedTuple):
    """A limit that the forge has stated, and the bucket of requests that polling has left of it."""

    limit: int
    remaining: int  # on the forge, until `reset_ms`
    reset_ms: int
    window_ms: int  # the longest wait for a reset so far, because most forges name no window
    level: float  # negative if it is overdrawn
    at_ms: int  # the time of `level`

    @property
    def size(self) -> float:
        """The most requests that the bucket holds."""
        return max(1, self._share * BURST_SHARE) if self.remaining else 0

    @property
    def _share(self) -> float:
        """The requests that polling may make in one window."""
        half = min(self.limit / 2, self.remaining)
        return max(half - OVERDRAFT_REQUESTS, half / 2)

    @property
    def _refill_per_ms(self) -> float:
        return self._share * (1 - BURST_SHARE) / self.window_ms

    def refill(self, now_ms: int) -> Self:
        """Return the quota as it is at a later time."""
        quota = self
        if self.reset_ms <= now_ms:
            quota = self._add_refill(self.reset_ms)._replace(remaining=self.limit)
        return quota._add_refill(now_ms)._replace(at_ms=now_ms)

    def find_delay_ms(self, needed: int) -> int:
        """Return the wait for `needed` requests or a full bucket, or for the reset if sooner."""
        until_reset_ms = self.reset_ms - self.at_ms
        if not self.remaining:
            return until_reset_ms
        missing = max(min(needed, self.size) - self.level, 0)
        delay_ms = math.ceil(missing / self._refill_per_ms)
        return min(delay_ms, until_reset_ms) if until_reset_ms > 0 else delay_ms

    def _add_refill(self, until_ms: int) -> Self:
        at_ms = max(until_ms, self.at_ms)
        level = self.level + (at_ms - self.at_ms) * self._refill_per_ms
        return self._replace(level=min(level, self.size), at_ms=at_ms)


def update_quotas(
    quotas: Mapping[str, Quota], stated: Mapping[str, RateLimit], now_ms: int
) -> dict[str, Quota]:
    """Return the quotas as they are now, after a poll that has used the limits `stated`."""
    updated = {
        name: quota.refill(now_ms)
        for name, quota in quotas.items()
        if now_ms < quota.reset_ms + FORGET_MS
    }
    for name, limit in stated.items():
        updated[name] = _charge(updated.get(name), limit, now_ms)
    return updated


def _charge(known: Quota | None, stated: RateLimit, now_ms: int) -> Quota:
    """Return a limit's quota without the requests that a poll has used. A new one starts full."""
    until_reset_ms = min(round(stated.reset_s * 1000), WINDOW_MAX_MS)
    window_ms = max(until_reset_ms, round(stated.window_s * 1000), WINDOW_MIN_MS)
    quota = Quota(
        limit=stated.quota,
        remaining=stated.remaining,
        reset_ms=now_ms + until_reset_ms,
        window_ms=max(window_ms, known.window_ms if known else 0),
        level=0,
        at_ms=now_ms,
    )
    level = known.level if known else quota.size
    return quota._replace(level=min(level - stated.used, quota.size))
