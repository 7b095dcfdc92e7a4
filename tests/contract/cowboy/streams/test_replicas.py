"""With `redis_min_replicas`, a write that only the primary has never counts as done."""

from dataclasses import replace

import pytest

from corral.cowboy.streams import admin
from corral.cowboy.streams.connection import NotReplicated
from corral.cowboy.streams.consumer import Reader
from tests.contract.cowboy.streams.test_consumer import UUID, Attached, answer
from tests.contract.kit import AGENT, House

pytestmark = pytest.mark.suite("quick")


async def test_each_step_of_a_message_waits_for_a_replica(one_backend, blockbuster):
    blockbuster.deactivate()  # the settings and logins are read from files
    async with House(one_backend, only=("echo",)) as house:
        await house.admin("CONFIG", "SET", "hz", 500)  # Redis checks timeouts once per tick
        changes = {"redis_min_replicas": 1, "redis_replica_timeout_ms": 1}
        daemon = house.settings().model_copy(update=changes).redis_endpoint(f"agent-{AGENT}")
        login, config = house.topology.login(f"source.{AGENT}.echo"), house.config("echo")
        sender = replace(daemon, username=login.username, password=login.password)
        with pytest.raises(admin.UncertainSendError, match="0 of 1 replicas"):
            await admin.add(sender, config, ["content", "hello"], "m")

        async with admin.open_wire(daemon) as wire:
            one = Attached(wire, config)
            with pytest.raises(NotReplicated):
                await one.settler.attach(UUID, 1, take_over=False)
            with pytest.raises(NotReplicated):
                await one.settler.claim_ledger("", UUID, 1, 1)
            reader = Reader(wire, config, await house.admin("GET", config.fence_key))
            with pytest.raises(NotReplicated):
                await reader.poll(1)
            with pytest.raises(NotReplicated):
                await one.settle(answer("t1"))
            with pytest.raises(NotReplicated):
                await one.settle(acks=("1-1",))
