"""Wait for conditions. No other module of the local deployment sleeps.

Each wait has a description, which appears in its timeout error.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any

from corral.core.errors import CorralError

POLL_FIRST_S = 0.002
POLL_MAX_S = 0.05
SPARING_MIN_S = 0.15
SPARING_MAX_S = 3.0


class WaitTimeoutError(CorralError):
    """A condition did not become true in time. The message names it and the timeout."""

    code = "wait_timeout"
    exit_code = 1


def until[T](condition: Callable[[], T], timeout_s: float, what: str) -> T:
    """Poll `condition` for up to `timeout_s` seconds, and return its first truthy value.

    Raises WaitTimeoutError, which names `what`, the timeout and the last value seen.
    """
    deadline = time.monotonic() + timeout_s
    delay_s = POLL_FIRST_S
    while True:
        value = condition()
        if value:
            return value
        if time.monotonic() >= deadline:
            raise _timeout_error(what, timeout_s, value)
        time.sleep(delay_s)
        delay_s = min(delay_s * 1.5, POLL_MAX_S)


async def until_async[T](
    condition: Callable[[], Awaitable[T]], timeout_s: float, what: str, *, sparing: bool = False
) -> T:
    """Like `until`, for a coroutine function. `sparing` selects `sparing_pause_s` as backoff."""
    began = time.monotonic()
    delay_s = POLL_FIRST_S
    while True:
        polled = time.monotonic()
        value = await condition()
        if value:
            return value
        now = time.monotonic()
        if now - began >= timeout_s:
            raise _timeout_error(what, timeout_s, value)
        if sparing:
            await asyncio.sleep(sparing_pause_s(waited_s=now - began, question_s=now - polled))
        else:
            await asyncio.sleep(delay_s)
        delay_s = min(delay_s * 1.5, POLL_MAX_S)


def sparing_pause_s(waited_s: float, question_s: float) -> float:
    """The delay after a poll that competes for CPU with the awaited work.

    Polling gets a tenth of the time, unless that would lengthen the wait by over a quarter.
    """
    return max(SPARING_MIN_S, min(9 * question_s, waited_s / 4, SPARING_MAX_S))


async def until_true[T](condition: Callable[[], T], timeout_s: float, what: str) -> T:
    """Like `until`, for a synchronous condition, without blocking the event loop."""

    async def poll() -> T:
        return condition()

    return await until_async(poll, timeout_s, what)


async def until_readable(descriptor: int) -> None:
    loop = asyncio.get_running_loop()
    readable = asyncio.Event()
    loop.add_reader(descriptor, readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(descriptor)


async def at(mono_s: float) -> None:
    """Sleep until the monotonic clock reaches `mono_s`. Paces a planned workload."""
    await asyncio.sleep(max(0.0, mono_s - time.monotonic()))


def _timeout_error(what: str, timeout_s: float, last: object) -> WaitTimeoutError:
    seen = "" if last is None or last is False else f"; last seen: {last!r:.200}"
    return WaitTimeoutError(f"waited {timeout_s:g} s for {what}{seen}")


async def run_together(steps: Sequence[Coroutine[Any, Any, object]]) -> None:
    """The first error cancels the other steps. Unlike a `TaskGroup`, this raises it unwrapped."""
    tasks = [asyncio.create_task(step) for step in steps]
    try:
        await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)


async def run_until_first(*steps: Coroutine[Any, Any, object]) -> None:
    """The first step to end cancels the others. Its error is raised."""
    tasks = [asyncio.create_task(step) for step in steps]
    try:
        await next(asyncio.as_completed(tasks))
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
