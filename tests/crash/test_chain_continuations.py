"""Kill the runner between tool calls, and the bridge around the continuation. It runs once."""

import random
import uuid

import pytest
import pytest_asyncio

from corral.bridge import crashpoints
from corral.bridge.ledger.database import connection
from corral.local.servers.wait import until_async, until_true
from corral.local.stack.bridge import BRIDGE
from corral.local.stack.cowboy import DAEMON, RUNNER
from corral.local.stack.gateway import GATEWAY
from tests.contract.bridge.ledger.test_automatic_retries import DUE, WAITING
from tests.crash.test_chain_acp import room
from tests.crash.test_chain_steering import StubChain
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.chain.stack import PATIENCE_S
from tests.unit.runner.turns.test_continuations import CLAUDE

__all__ = ["room"]
pytestmark = pytest.mark.asyncio(loop_scope="module")

BEFORE_DUE = [crashpoints.RESULT, crashpoints.FINISHING, crashpoints.FINISHED]
WHEN_DUE = [crashpoints.RETRY_DUE, crashpoints.RETRY_WRITTEN, crashpoints.RETRY_QUEUED]


class ContinuingChain(StubChain):
    def configure_runner(self):
        return super().configure_runner(CLAUDE) | {"auto_continue": True}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def chain():
    ready_to_start()
    async with ContinuingChain() as made:
        yield made


async def query(chain, statement):
    async with connection(chain.ledger) as made:
        return await made.fetchval(statement)


async def make_due(chain):
    await until_async(lambda: query(chain, WAITING), PATIENCE_S, "the waiting retry")
    await query(chain, DUE)


@pytest.mark.parametrize("number", range(3))
async def test_a_failure_has_one_continuation_whatever_is_killed(chain, room, seed, number):
    rng = random.Random(f"{seed} {number}")
    gate = chain.base / uuid.uuid4().hex
    await room.ask(
        f"tool edit a\nsh touch {gate}-0; until test -e {gate}; do sleep 0.1; done\nall done"
    )
    await until_true(gate.with_name(f"{gate.name}-0").exists, PATIENCE_S, "the first call")
    await until_true(lambda: list(chain.base.rglob("*.settled.txt")), PATIENCE_S, "its end")
    queued = await room.ask(f"{gate.name}-push")
    await until_async(lambda: chain.jobs(queued), PATIENCE_S, "the queued message")
    await chain.arm(BRIDGE, f"{BEFORE_DUE[number]}:1")
    victims = [RUNNER, *rng.sample([DAEMON, GATEWAY], rng.randrange(3))]
    for name in victims:
        await chain.kill(name)
    for name in victims:
        await chain.start(name)
    await chain.killed(BRIDGE)
    await chain.start(BRIDGE)
    notice = await room.sees("I will continue")
    gate.touch()

    await until_async(lambda: query(chain, WAITING), PATIENCE_S, "the waiting retry")
    await chain.arm(BRIDGE, f"{WHEN_DUE[number]}:1")  # a kill while it waits, and one when due
    await query(chain, DUE)
    await chain.killed(BRIDGE)
    assert chain.count_inputs(f"{gate.name}-push") == 0
    if rng.random() < 0.5:  # a manual retry races it
        await room.ask("!retry", reply_to=notice["event_id"])
    await chain.start(BRIDGE)
    await room.final("all done")
    await room.final(f"{gate.name}-push")
    idle = "SELECT count(*) = count(terminal_at) FROM bridge_delegations"
    await until_async(lambda: query(chain, idle), PATIENCE_S, "every job to end")
    assert chain.count_inputs(f"{gate.name}-0") == 2
    assert chain.count_inputs(f"{gate.name}-push") == 1
    assert len(room.posts("I will continue")) == 1


async def test_the_operator_sees_the_wait_and_cannot_double_it_unwarned(chain, room):
    asked = await room.ask("error 529 overloaded")
    await room.sees("I will keep trying")
    await until_async(lambda: query(chain, WAITING), PATIENCE_S, "the waiting retry")
    trace = await chain.trace(asked)
    assert "an automatic retry is due" in trace["gap"]
    assert "sent again" not in str(trace)
    assert (await chain.run("corral", "messages", "--attention"))["total"] == 0

    [turn] = [hop["id"] for hop in trace["hops"] if hop["kind"] == "turn"]
    assert "may retry it" in str(await chain.run("cowboy", "explain", "scout", turn))
    resubmit = (
        "cowboy",
        "resubmit",
        "scout",
        turn,
        "--reconciled=none",
        "--content=error 529 overloaded",
    )
    assert "--not-retried" in str(await chain.run(*resubmit, status=64))
    await chain.run(*trace["next"].split()[-3:])
    await room.sees("Canceled by the operator")
    await chain.run(*resubmit, "--not-retried")


async def test_an_agent_that_always_crashes_stops_after_two_continuations(chain, room):
    await room.ask("tool edit always\nsh kill -9 0")  # the agent has its own process group
    for count in (1, 2):
        await room.person.until(lambda n=count: len(room.posts("I will continue")) == n, "a notice")
        await make_due(chain)
    await room.final("!retry")
    assert chain.count_inputs("tool edit always") == 3
    assert await query(chain, WAITING) == 0
