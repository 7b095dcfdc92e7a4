"""The loops that run the bridge's background work. A failed pass never ends them."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import TypeVar

from corral.bridge.errors import LedgerError
from corral.core import logs
from corral.core.backoff import Backoff

T = TypeVar("T")

_log = logs.get("bridge.periodic")


async def repeat(
    action: Callable[[], Awaitable[float | None]],
    interval_s: float,
    *,
    active: asyncio.Event | None = None,
    wake: asyncio.Event | None = None,
) -> None:
    """Run `action` until cancelled, while `active` is set.

    The next pass starts after the seconds that `action` returns, or else after `interval_s`.
    Setting `wake` starts it at once.
    """
    wake = wake or asyncio.Event()
    while active is None or await active.wait():
        wake.clear()
        delay_s = await run_and_log_errors(action)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(interval_s if delay_s is None else delay_s):
                await wake.wait()


async def retry(action: Callable[[], Awaitable[bool]], backoff: Backoff) -> None:
    """Run `action` until it returns True."""
    while True:
        if await run_and_log_errors(action):
            return
        await asyncio.sleep(backoff.next_s())


async def run_and_log_errors(action: Callable[[], Awaitable[T]]) -> T | None:
    """Return the action's result, or None if it failed."""
    try:
        return await action()
    except LedgerError as error:
        _log.debug("database unavailable; retrying", code=error.code)
    except Exception as error:
        _log.error("internal error", **logs.fault(error))
    return None
