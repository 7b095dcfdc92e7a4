"""The loops that run the bridge's background work. A failed pass never ends them."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Final

from corral.bridge.errors import LedgerError
from corral.core import logs
from corral.core.backoff import Backoff

REST_MAX_S: Final = 300.0

_log = logs.get("bridge.periodic")


class Pace:
    """Lets the loops that poll for work rest while the ledger has none.

    One query then stands in for all of theirs, and wakes them when it finds work.
    """

    def __init__(self) -> None:
        self.is_idle = False
        self._resting: set[asyncio.Event] = set()

    def choose_delay_s(self, interval_s: float, wake: asyncio.Event) -> float:
        """Return how long a loop waits for `wake` before its next pass."""
        if not self.is_idle:
            return interval_s
        self._resting.add(wake)
        return max(interval_s, REST_MAX_S)

    async def watch(self, has_work: Callable[[], Awaitable[bool]], interval_s: float) -> None:
        """Run until cancelled. A failed query counts as work."""

        async def look() -> None:
            result = await run_and_log_errors(has_work)
            self.is_idle = result is False
            while self._resting and not self.is_idle:
                self._resting.pop().set()

        await repeat(look, interval_s)


async def repeat(
    action: Callable[[], Awaitable[float | None]],
    interval_s: float,
    *,
    active: asyncio.Event | None = None,
    wake: asyncio.Event | None = None,
    pace: Pace | None = None,
) -> None:
    """Run `action` until cancelled, while `active` is set.

    The next pass starts after the seconds that `action` returns, or else after `interval_s`.
    Setting `wake` starts it at once. With `pace`, the loop rests while the ledger has no work.
    """
    wake = wake or asyncio.Event()
    while True:
        if active is not None:
            await active.wait()
        wake.clear()
        delay_s = await run_and_log_errors(action)
        if delay_s is None:
            delay_s = pace.choose_delay_s(interval_s, wake) if pace else interval_s
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(delay_s):
                await wake.wait()


async def retry(action: Callable[[], Awaitable[bool]], backoff: Backoff) -> None:
    """Run `action` until it returns True."""
    while True:
        if await run_and_log_errors(action):
            return
        await asyncio.sleep(backoff.next_s())


async def run_and_log_errors[T](action: Callable[[], Awaitable[T]]) -> T | None:
    """Return the action's result, or None if it failed."""
    try:
        return await action()
    except LedgerError as error:
        _log.debug("database unavailable; retrying", code=error.code)
    except Exception as error:
        _log.error("internal error", **logs.fault(error))
    return None
