"""Notice that the machine was suspended, so that the time asleep counts against no deadline."""

from collections import deque
from typing import Final, NamedTuple

from corral.core.clock import Clock

SLEEP_MIN_MS: Final = 5_000
SLEEPS_KEPT: Final = 256


class Sleep(NamedTuple):
    """`at_ms` is the latest Unix time at which it can have started."""

    at_ms: int
    length_ms: int


class SleepLog:
    """The periods that only the wall clock counted. Setting that clock forward looks the same."""

    def __init__(self, clock: Clock) -> None:
        self.sleeps: deque[Sleep] = deque(maxlen=SLEEPS_KEPT)
        self._clock = clock
        self._wall_ms = clock.wall_ms()
        self._mono_s = clock.mono_s()

    def observe(self) -> int:
        """Record any sleep since the last call, and return the Unix time in milliseconds."""
        before_s = self._mono_s
        self._mono_s = self._clock.mono_s()
        expected_ms = self._wall_ms + round((self._mono_s - before_s) * 1000)
        self._wall_ms = self._clock.wall_ms()
        if self._wall_ms - expected_ms >= SLEEP_MIN_MS:
            self.sleeps.append(Sleep(expected_ms, self._wall_ms - expected_ms))
        return self._wall_ms

    def measure_awake_ms(self, since_ms: int) -> int:
        """Return how long the machine has been awake since a Unix time."""
        now_ms = self.observe()
        asleep_ms = sum(sleep.length_ms for sleep in self.sleeps if sleep.at_ms >= since_ms)
        return max(now_ms - since_ms - asleep_ms, 0)

    def stretch_ms(self, awake_ms: int) -> int:
        """Return how far the last `awake_ms` of waking time reach back on the wall clock."""
        now_ms = self.observe()
        span_ms = awake_ms
        for sleep in reversed(self.sleeps):
            if sleep.at_ms + sleep.length_ms > now_ms - span_ms:
                span_ms += sleep.length_ms
        return span_ms
