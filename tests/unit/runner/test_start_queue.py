"""Agent processes start one at a time, and no start blocks the others for ever."""

import asyncio

import pytest

from corral.runner.acp import start_queue


async def start(queue, started, name, answered):
    async with queue.take_turn():
        started.put_nowait(name)
        await answered


@pytest.mark.parametrize("ending", ["answers", "fails", "is cancelled"])
async def test_a_start_waits_for_the_one_before_it(ending):
    queue, started, answered = start_queue.StartQueue(), asyncio.Queue(), asyncio.Future()
    starts = [asyncio.create_task(start(queue, started, name, answered)) for name in "ab"]
    assert await started.get() == "a"
    assert started.empty()
    if ending == "answers":
        answered.set_result(None)
    elif ending == "fails":
        answered.set_exception(ConnectionError())
    else:
        starts[0].cancel()
    assert await asyncio.wait_for(started.get(), start_queue.WAIT_MAX_S / 2) == "b"
    await asyncio.gather(*starts, return_exceptions=True)


async def test_a_start_that_hangs_is_overtaken(clock):
    clock.stop()
    queue, started, answered = start_queue.StartQueue(), asyncio.Queue(), asyncio.Future()
    starts = [asyncio.create_task(start(queue, started, name, answered)) for name in "ab"]
    assert await started.get() == "a"
    await clock.elapse(29.999)
    assert started.empty()
    await clock.elapse(0.001)
    assert started.get_nowait() == "b"
    answered.set_result(None)
    await asyncio.gather(*starts)
