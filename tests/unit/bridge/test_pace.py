"""Polling loops rest while the ledger has no work, and resume when it has some or fails."""

import asyncio

import pytest

from corral.bridge import periodic
from corral.bridge.errors import LedgerError
from corral.local.servers.wait import until_true


@pytest.mark.parametrize("change", [True, LedgerError("unavailable")], ids=["work", "outage"])
async def test_a_loop_rests_until_the_watcher_finds_something(change):
    pace, looks, passes, result = periodic.Pace(), [], [], False

    async def has_work():
        looks.append(result)
        if isinstance(result, Exception):
            raise result
        return result

    async def poll():
        passes.append(len(looks))

    loops = pace.watch(has_work, 0.001), periodic.repeat(poll, 0.001, pace=pace)
    tasks = [asyncio.create_task(loop) for loop in loops]
    try:
        await until_true(lambda: len(looks) > 20, 60, "twenty looks")
        assert passes == [1]
        result = change
        await until_true(lambda: len(passes) > 5, 60, "the loop to poll again")
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
