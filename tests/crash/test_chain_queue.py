"""A backlog is no timeout: people queue for one ACP agent, through a real Synapse."""

import asyncio
import contextlib
import json

import pytest
import pytest_asyncio

from corral.bridge.wait_causes import TEXTS, Cause
from corral.core import control_socket
from corral.core.wire.waits import Wait
from corral.local.stack.bridge import TRIAL_SETTINGS
from corral.local.stack.cowboy import DAEMON, RUNNER
from tests.crash.test_chain_acp import GHOST, AcpChain, Room
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.bridge.nio_person import NioPerson
from tests.harness.chain.stack import AGENT, SETTINGS

pytestmark = pytest.mark.asyncio(loop_scope="module")
PEOPLE = 20
AT_ONCE = 4
QUEUE_S = 600


class DefaultChain(AcpChain):
    """The limits are the defaults, except that the queue is longer than a turn may be."""

    runner_settings = (("turn_timeout_s", 60),)

    def __init__(self):
        super().__init__()
        file = self.bridge.config_file
        config = json.loads(file.read_text())
        tuned = {*SETTINGS, *TRIAL_SETTINGS}
        file.write_text(json.dumps({key: config[key] for key in config.keys() - tuned}))


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def chain():
    ready_to_start()
    async with DefaultChain() as made:
        yield made


@contextlib.asynccontextmanager
async def open_room(chain):
    async with NioPerson(chain.person.url, "ann") as person:
        yield Room(person, await person.room(GHOST))


async def wait_for_post(room, text):
    async with asyncio.timeout(QUEUE_S):
        while not room.posts(text):
            await room.person.sync(10_000)
    return room.posts(text)[0]["body"]


async def test_twenty_people_see_that_they_wait_and_all_finish(chain):
    async def converse(room, tool):
        await room.ask(f"delayed 20000 run {tool}")
        await wait_for_post(room, f"\n{tool}\n")
        await room.answer(await room.question(tool), "yes")
        await wait_for_post(room, f"ran {tool}")
        seen = json.dumps(room.person.messages(room.id, GHOST))
        # Those beyond `concurrency` wait in the bridge.
        return any(TEXTS[cause] in seen for cause in (Wait.BUSY, Wait.QUESTIONS, Cause.WORKERS))

    tools = [f"tool{number}" for number in range(PEOPLE)]
    async with contextlib.AsyncExitStack() as stack:
        rooms = [await stack.enter_async_context(open_room(chain)) for _ in tools]
        were_told = await asyncio.gather(*map(converse, rooms, tools, strict=True))
    assert [chain.runs(tool) for tool in tools] == [1] * PEOPLE
    assert sum(were_told) == PEOPLE - AT_ONCE


async def test_a_message_during_a_drain_runs_after_the_restart(chain):
    socket = chain.deployment.topology.control_socket(AGENT)
    async with open_room(chain) as room:
        await asyncio.to_thread(control_socket.ask, socket, {"op": "drain", "lease_s": 300})
        await room.ask("hello")
        await room.sees(TEXTS[Wait.RESTART])
        for name in (DAEMON, RUNNER):
            await chain.kill(name)
            await chain.start(name)
        await room.final("echo: hello")


@pytest.mark.parametrize("settings", [{}, {"task_timeout_s": 20}], ids=["runner", "bridge"])
async def test_a_hung_agent_times_out_with_its_actions(chain, settings):
    await chain.restart_bridge(**settings)
    async with open_room(chain) as room:
        await room.ask("wait never")
        notice = await wait_for_post(room, "There may be more.")
    assert "Wait for never" in notice
    assert ("after 60 s" in notice) == (not settings)
