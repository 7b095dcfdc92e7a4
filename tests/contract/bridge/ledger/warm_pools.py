"""Connections that outlast a test.

PostgreSQL spends most of a short test on starting sessions and planning their first statements.
So a ledger that closes with all its connections idle leaves its pool to the next ledger, and the
intake and the start-up reuse their connections. The sessions that hold locks are always new.
"""

import asyncio
import contextlib
from collections import defaultdict
from dataclasses import replace

from corral.bridge.ledger.database import Ledger, close, connect
from corral.local.servers.wait import WaitTimeoutError, until_true
from tests import suites
from tests.harness.postgres import KEPT


def mark_kept(target):
    """In the quick suite, a session plans each statement once, instead of at least six times."""
    if suites.current() == "quick":
        target = replace(target, dsn=f"{target.dsn}&plan_cache_mode=force_generic_plan")
    return replace(target, application=KEPT)


def spare_connections(coordinator):
    """Let the bridge stop between queries, because a cancelled query costs its connection."""
    drain, pool = coordinator.drain, coordinator._ledger._pool

    async def drain_until_idle(timeout_s):
        await drain(timeout_s)
        with contextlib.suppress(WaitTimeoutError):
            await until_true(lambda: pool.get_idle_size() == pool.get_size(), 0.2, "an idle pool")

    coordinator.drain = drain_until_idle


class WarmPools:
    """The idle pools of the running event loop, by target and size."""

    def __init__(self):
        self.loop = asyncio.get_running_loop()
        self.idle = defaultdict(list)
        self._idle_connections = defaultdict(list)
        self._targets = {}

    async def acquire(self, shared_target, target):
        if target != shared_target or asyncio.get_running_loop() is not self.loop:
            return await connect(target)
        idle = self._idle_connections[target]
        idle[:] = [connection for connection in idle if not connection.is_closed()]
        connection = idle.pop() if idle else await connect(mark_kept(target))
        self._targets[connection] = target
        return connection

    async def release(self, connection):
        if connection in self._targets and not connection.is_closed():
            self._idle_connections[self._targets[connection]].append(connection)
        else:
            await close(connection)

    @contextlib.asynccontextmanager
    async def borrow(self, shared_target, target):
        connection = await self.acquire(shared_target, target)
        try:
            yield connection
        except BaseException:
            connection.terminate()
            raise
        await self.release(connection)

    def close(self):
        for connection in self._targets:
            if not connection.is_closed():
                connection.terminate()
        for pools in self.idle.values():
            for pool in pools:
                pool.terminate()

    def make_ledger(self, shared_target, target, size):
        if target != shared_target:
            return Ledger(target, size)
        return WarmLedger(self, target, size)


class WarmLedger(Ledger):
    def __init__(self, pools, target, size):
        super().__init__(mark_kept(target), size)
        self._loop = pools.loop
        self._idle = pools.idle[target, size]
        self._closed_pool = Ledger(target, size)._pool

    async def __aenter__(self):
        if self._idle and asyncio.get_running_loop() is self._loop:
            self._pool = self._idle.pop()
        return await super().__aenter__()

    async def __aexit__(self, *error):
        is_idle = self._pool.get_idle_size() == self._pool.get_size()
        if is_idle and asyncio.get_running_loop() is self._loop:
            self._idle.append(self._pool)
            self._pool = await self._closed_pool  # a task that outlives its bridge must still fail
        await super().__aexit__(*error)
