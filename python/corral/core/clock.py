"""A system clock, and a manual clock for tests."""

import heapq
import itertools
import os
import time
from collections.abc import Mapping
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    import asyncio

LOCAL_ZONE = "/etc/localtime"


def wall_ms() -> int:
    """Unix time in milliseconds. It may jump, so use it for timestamps and not for durations."""
    return time.time_ns() // 1_000_000


def mono_s() -> float:
    """Monotonic time in seconds, for durations."""
    return time.monotonic()


def read_zone_name(environment: Mapping[str, str] = os.environ) -> str:
    """Return what this machine calls its time zone. It need not be an IANA name."""
    name = environment.get("TZ", "").lstrip(":") or LOCAL_ZONE
    return os.path.realpath(name).rpartition("zoneinfo/")[2] if name.startswith("/") else name


class Clock(Protocol):
    """The services' time source."""

    def wall_ms(self) -> int: ...
    def mono_s(self) -> float: ...
    async def sleep(self, seconds: float) -> None: ...


class SystemClock:
    """The real time."""

    def wall_ms(self) -> int:
        return wall_ms()

    def mono_s(self) -> float:
        return mono_s()

    async def sleep(self, seconds: float) -> None:
        import asyncio  # slow to import, and many commands never sleep

        await asyncio.sleep(seconds)


class ManualClock:
    """A clock that moves only on `advance`, which also wakes the sleepers that are due."""

    def __init__(self, *, wall_ms: int = 1_700_000_000_000, mono_s: float = 1_000.0) -> None:
        self._wall_ms = wall_ms
        self._mono_s = mono_s
        self._order = itertools.count()
        self._sleepers: list[tuple[float, int, asyncio.Future[None]]] = []

    @property
    def sleepers(self) -> int:
        """The number of waiting `sleep` calls. A test waits for this before it advances."""
        return sum(1 for _, _, future in self._sleepers if not future.done())

    def wall_ms(self) -> int:
        return self._wall_ms

    def mono_s(self) -> float:
        return self._mono_s

    async def sleep(self, seconds: float) -> None:
        import asyncio

        if seconds <= 0:
            await asyncio.sleep(0)
            return
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        heapq.heappush(self._sleepers, (self._mono_s + seconds, next(self._order), future))
        await future

    def advance(self, seconds: float) -> None:
        """Advance both clocks. Raises `ValueError` for a negative step."""
        if seconds < 0:
            raise ValueError(f"time only goes forward, not by {seconds} s")
        self._mono_s += seconds
        self._wall_ms += round(seconds * 1000)
        while self._sleepers and self._sleepers[0][0] <= self._mono_s:
            _, _, future = heapq.heappop(self._sleepers)
            if not future.done():
                future.set_result(None)

    def set_wall_ms(self, wall_ms: int) -> None:
        """Set only the wall clock, to simulate a correction of the system time."""
        self._wall_ms = wall_ms
