"""Measure what many schedules cost while idle, and how soon a due run is admitted."""

import asyncio
import statistics
import time

from corral.local.servers import wait
from tests.bench.bridge.stand import AGENT, ANSWER_S, SQL, BridgeStand
from tests.bench.process import read_cpu_s

SETTLE_S = 2.0


async def idle_cpu_ms(stand, idle_s):
    """CPU per second of the bridge and of PostgreSQL, including sessions that close."""
    pids = [stand.bridge.pid, stand.postgres.pid]
    before = sum(map(read_cpu_s, pids))
    await wait.at(time.monotonic() + idle_s)
    return (sum(map(read_cpu_s, pids)) - before) / idle_s * 1000


async def measure(count, *, idle_s=60.0, due=50):
    """Two bridges idle side by side, one of them with `count` schedules."""
    async with BridgeStand() as empty, BridgeStand() as full:
        await full.sql.execute(SQL["add_schedules"], count, AGENT)
        await full.sql.execute(SQL["settle"])
        for stand in (empty, full):
            stand.start()
        await wait.at(time.monotonic() + SETTLE_S)
        none_ms, many_ms = await asyncio.gather(
            *(idle_cpu_ms(one, idle_s) for one in (empty, full))
        )
        await full.sql.execute(SQL["make_due"], due)

        async def read_delays():
            delays = await full.sql.fetchval(SQL["schedule_delays"])
            return delays if len(delays) == due else None

        delays = await wait.until_async(read_delays, ANSWER_S, "the due runs")
    return {
        "schedules": count,
        "idle_cpu_ms_per_s": many_ms,
        "idle_ratio": many_ms / none_ms,
        "delay_median_s": statistics.median(delays),
        "delay_max_s": max(delays),
    }
