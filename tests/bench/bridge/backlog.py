"""Measure what issue tasks cost while they wait for a budget."""

import asyncio
import time

from corral.local.servers import wait
from tests.bench.bridge.schedules import SETTLE_S, idle_cpu_ms
from tests.bench.bridge.stand import AGENT, SQL, BridgeStand

FEW = 20
MANY = 200


async def measure(*, idle_s=60.0):
    """Two bridges idle side by side, with few and with many waiting tasks."""
    async with BridgeStand() as few, BridgeStand() as many:
        for stand, count in ((few, FEW), (many, MANY)):
            await stand.sql.execute(SQL["add_issue_tasks"], count, AGENT)
            await stand.sql.execute(SQL["settle"])
            stand.start()
        await wait.at(time.monotonic() + SETTLE_S)
        few_ms, many_ms = await asyncio.gather(idle_cpu_ms(few, idle_s), idle_cpu_ms(many, idle_s))
        memory_ratio = many.bridge.usage().resident_bytes / few.bridge.usage().resident_bytes
    return {"cpu_ms_per_s": many_ms, "cpu_ratio": many_ms / few_ms, "memory_ratio": memory_ratio}
