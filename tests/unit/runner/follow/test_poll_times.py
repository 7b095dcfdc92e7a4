"""When the poller's loop polls, with its real waits on a stopped clock."""

import asyncio
import json

import pytest

from corral.runner.follow.poll_messages import PollResult
from tests.unit.runner.follow.test_event_rules import MINUTE, NOW, quiet_spool, see
from tests.unit.runner.follow.test_polls import polling

__all__ = ["polling", "quiet_spool"]
INSTANT_S = 0.001


@pytest.fixture
async def start(polling, clock):
    """A function that starts the loop five minutes after a change, and lets it poll once."""
    tasks = []

    async def start_loop(snapshot):
        polling.add(snapshot, read_ms=NOW + 4 * MINUTE)
        clock.advance(300)
        tasks.append(asyncio.create_task(polling.poller.keep_polling()))
        await clock.elapse(0)
        assert len(polling.poll_requests) == 1

    yield start_loop
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


async def assert_next_poll(polling, clock, after_s):
    count = len(polling.poll_requests)
    await clock.elapse(after_s - INSTANT_S)
    assert len(polling.poll_requests) == count
    await clock.elapse(2 * INSTANT_S)
    assert len(polling.poll_requests) == count + 1


@pytest.mark.parametrize(("checks", "interval_s"), [("running", 30), ("passed", 60)])
async def test_running_checks_are_polled_twice_as_often(polling, clock, start, checks, interval_s):
    await start(see(checks))
    for _ in range(2):
        await assert_next_poll(polling, clock, interval_s)


@pytest.mark.parametrize(("push_s", "delay_s"), [(10, 5), (58, 2)])
async def test_a_push_brings_the_poll_forward_but_never_delays_it(
    polling, clock, start, push_s, delay_s
):
    await start(see("passed"))
    await clock.elapse(push_s)
    polling.poller.poll_soon()
    await assert_next_poll(polling, clock, delay_s)


@pytest.mark.parametrize(("asked_s", "delay_s"), [(900, 900), (7200, 7200), (10**9, 86_400)])
async def test_a_rate_limit_holds_for_at_most_a_day(polling, clock, start, asked_s, delay_s):
    read_output = polling.read_output

    async def limit(*arguments):
        await read_output(*arguments)
        return json.dumps(PollResult(wait_s=asked_s))

    polling.read_output = limit
    await start(see("running"))
    polling.poller.poll_soon()
    await assert_next_poll(polling, clock, delay_s)


async def test_a_poll_that_hangs_is_given_up_after_90_seconds(polling, clock, start):
    read_output = polling.read_output
    hang = asyncio.Future()

    async def never_answer(*arguments):
        await read_output(*arguments)
        await hang

    polling.read_output = never_answer
    await start(see("running"))
    await clock.elapse(90 - INSTANT_S)
    assert not hang.cancelled()
    await clock.elapse(INSTANT_S)
    assert hang.cancelled()
