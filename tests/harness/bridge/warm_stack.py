"""The local bridge stack with warm starts, for tests that are not about its first start."""

import asyncio
from typing import Self

from corral.local.stack.bridge import BridgeStack
from tests.harness.cluster_template import copy_cluster
from tests.harness.fork_server import ALL_MODULES, shared_server


class WarmStack(BridgeStack):
    """Its cluster comes from a template, and its first bridge from the fork server."""

    async def __aenter__(self) -> Self:
        if self.supervisor.spawner is None:
            self.supervisor.spawner = shared_server(ALL_MODULES).spawn_first
        await asyncio.to_thread(copy_cluster, self.postgres)
        return await super().__aenter__()
