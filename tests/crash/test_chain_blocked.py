"""A request that a full Redis or a full disk blocks is `stuck`, and is answered afterwards."""

import resource

from corral.local.servers import wait
from corral.local.stack.bridge import ghost_of
from corral.local.stack.cowboy import DAEMON
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.chain.stack import AGENT, PATIENCE_S, ChainStack


async def test_a_full_redis_and_a_full_disk_make_a_request_stuck():
    ready_to_start()
    async with ChainStack({"kind": "exec", "command": ["cat"]}) as chain:

        async def ask():
            await chain.person.say(chain.room_id, "hello", mention=[ghost_of(AGENT)])

        async def reaches(state):
            async def newest():
                listed = (await chain.run("corral", "messages"))["messages"]
                return listed and listed[0]["state"] == state and listed[0]

            return await wait.until_async(newest, PATIENCE_S, state)

        redis = await chain.deployment.admin()
        await redis.config_set("maxmemory", "1")
        await ask()
        assert (await reaches("stuck"))["reason"] == "task_not_started"
        await redis.config_set("maxmemory", "0")
        await reaches("answered")

        pid = chain.supervisor(DAEMON).services[DAEMON].process.pid
        before = resource.prlimit(pid, resource.RLIMIT_FSIZE)
        resource.prlimit(pid, resource.RLIMIT_FSIZE, (0, before[1]))
        await ask()
        assert (await reaches("stuck"))["service"] == "a2a-bridge"
        resource.prlimit(pid, resource.RLIMIT_FSIZE, before)
        await reaches("answered")
