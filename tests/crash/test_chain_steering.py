"""Kill each service around a correction. The agent gets it at most once, and the room is told."""

import shlex
import uuid

import pytest
import pytest_asyncio

from corral.bridge import crashpoints as bridge
from corral.bridge.ledger.queue import steering
from corral.cowboy import crashpoints as cowboy
from corral.gateway import crashpoints as gateway
from corral.local.servers.wait import until_async, until_true
from corral.local.stack.bridge import BRIDGE
from corral.local.stack.cowboy import DAEMON, REDIS, RUNNER
from corral.local.stack.gateway import GATEWAY
from corral.runner.runs.steering_run import STEERED
from tests.crash.test_chain_acp import room
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.chain.stack import PATIENCE_S, ChainStack
from tests.unit.runner.turns.conftest import STUB

__all__ = ["room"]
pytestmark = pytest.mark.asyncio(loop_scope="module")

KILLS = [
    (BRIDGE, bridge.STEERING_PREPARED),
    (BRIDGE, bridge.STEERING_CALLED),
    (BRIDGE, bridge.STEERING_SETTLED),
    (GATEWAY, gateway.SENT),
    (GATEWAY, gateway.ADDED),
    (DAEMON, cowboy.STARTED),
    (DAEMON, cowboy.REPLYING),
    (REDIS, None),
    (RUNNER, STEERED),
]


class StubChain(ChainStack):
    def _edit(self, sources):
        self.input = self.base / "input"
        self.input.touch()
        self.runner = self.configure_runner()
        super()._edit(sources)

    def configure_runner(self, agent=STUB):
        command = ["/bin/sh", "-c", f"tee -a {self.input} | {shlex.join(agent)}"]
        return {"kind": "acp", "command": command, "environment": {"DECISIONS": "/dev/null"}}

    def count_inputs(self, text):
        return self.input.read_text().count(text)

    async def start_work(self, room, then):
        """Start a turn that takes a correction, and goes on once the returned file exists."""
        gate = self.base / uuid.uuid4().hex
        await room.ask(f"steer injected\nsh until test -e {gate}; do sleep 0.1; done\n{then}")
        await until_true(lambda: self.count_inputs(gate.name), PATIENCE_S, "the prompt")
        return gate


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def chain():
    ready_to_start()
    async with StubChain() as made:
        yield made


async def test_the_hint_usage_and_the_warnings_in_approvals(chain, room):
    gate = await chain.start_work(room, "run build\nsteer injected\nrun push")
    await room.ask("do not commit")
    await room.sees("`!stop`. To try to hand your message over at once, send `!now`.")
    usage = await room.ask("!usage")
    await room.ask("!now")
    await room.sees(steering.ACCEPTED)
    await room.sees("usage")
    assert (await chain.jobs(usage))[0]["steering"] == "accepted"
    gate.touch()
    question = await room.sees(steering.MAYBE_UNSEEN)
    await room.person.say(room.id, "yes", reply_to=question["event_id"])
    await room.ask("then tag it")
    await room.ask("!now use the fork")
    assert "use the fork" in (await room.sees(steering.UNSEEN))["content"]["body"]
    await room.ask("!cancel")
    await room.sees(steering.STOPPED)


@pytest.mark.parametrize("point", [None, bridge.STEERING_SETTLED, bridge.PART_SENT])
async def test_a_diff_arrives_once_during_a_turn_during_a_question_and_after(chain, room, point):
    async def receive_patch(count):
        await room.person.until(lambda: len(room.posts("changes.patch")) == count, "the patch")
        return await room.download(room.posts("changes.patch")[-1])

    await room.ask("sh git init -q; echo one >file; echo created")
    await room.final("created")
    gate = chain.base / uuid.uuid4().hex
    await room.ask(f"sh until test -e {gate}; do sleep 0.1; done; echo two >>file\nrun build")
    await room.sees("Working on it")
    if point:
        await chain.arm(BRIDGE, f"{point}:1")
    await room.ask("!diff")
    if point:
        await chain.killed(BRIDGE)
        await chain.start(BRIDGE)
    assert (await receive_patch(1)).endswith(b"+one\n")
    gate.touch()
    question = await room.question("build")
    await room.ask("!diff")
    assert (await receive_patch(2)).endswith(b"+two\n")
    await room.answer(question, "yes")
    await room.final("allow_once")
    await room.ask("!diff")
    await receive_patch(3)
    assert len(room.posts("Changed files")) == 3
    assert chain.count_inputs("!diff") == 0


@pytest.mark.parametrize(("victim", "point"), KILLS)
async def test_a_kill_around_a_correction(chain, room, victim, point):
    text = uuid.uuid4().hex
    gate = await chain.start_work(room, "finished")
    await room.sees("Working on it")
    await (chain.arm(victim, f"{point}:1") if point else chain.kill(victim))
    correction = await room.ask(f"!now {text}")

    async def was_sent():
        return any(job["steering_task_id"] for job in await chain.jobs(correction))

    await (chain.killed(victim) if point else until_async(was_sent, PATIENCE_S, "the task"))
    await chain.start(victim)
    told = steering.UNKNOWN if victim == RUNNER else steering.ACCEPTED
    await room.sees(told)
    gate.touch()
    await room.final("interrupted" if victim == RUNNER else f"{text}finished")
    await room.ask("afterwards")
    await room.final("afterwards")
    assert (chain.count_inputs(gate.name), chain.count_inputs(text)) == (1, 1)
    assert len(room.posts(told)) == 1
