"""The tests' clock moves the package's time, and not the test's."""

import asyncio
import time

from corral.core import clock as system_clock
from corral.core.clock import SystemClock, mono_s, wall_ms
from corral.local.servers.wait import at


async def test_a_stopped_clock_fires_timers_in_order_and_only_when_it_is_moved(clock):
    clock.stop(wall_ms=1000)
    woken = []

    async def sleep(seconds):
        await SystemClock().sleep(seconds)
        woken.append(seconds)

    tasks = [asyncio.create_task(sleep(seconds)) for seconds in (3600, 0.001, 60, 5)]
    await at(time.monotonic() + 0.01)  # nothing signals that a timer has not fired
    assert (woken, wall_ms()) == ([], 1000)
    tasks.pop().cancel()
    await clock.elapse(3599)
    assert (woken, wall_ms()) == ([0.001, 60], 3_600_000)
    assert await clock.pass_timer(system_clock) == 3600
    await asyncio.gather(*tasks)


def test_a_stopped_clock_measures_whole_seconds_exactly(clock):
    clock.advance(0.123_456_789)
    clock.stop()
    started_s = mono_s()
    for total_s in (10**power for power in range(9)):  # a float loses a bit at each doubling
        clock.advance(total_s - round(mono_s() - started_s))
        assert mono_s() - started_s == total_s


async def test_a_tests_own_timeout_ignores_the_clock(clock):
    started_s = mono_s()
    async with asyncio.timeout(600):
        await clock.elapse(86_400)
        await SystemClock().sleep(0.001)  # a clock that is not stopped also runs by itself
    assert mono_s() > started_s + 86_400
