"""A writer's label is one task in its owner's direct chat, whichever process is killed."""

import sys

import pytest
import pytest_asyncio

from corral.bridge.issues import label_events
from corral.gateway.crashpoints import LATE
from corral.local.servers.wait import until_async, until_true
from corral.local.stack.bridge import BRIDGE, SERVER_NAME
from corral.local.stack.cowboy import RUNNER
from corral.local.stack.gateway import GATEWAY
from corral.runner.follow.labels import poller
from tests.crash.test_chain_acp import GHOST, Room
from tests.harness.agents import acp_scripted
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.bridge.nio_person import NioPerson
from tests.harness.chain.stack import PATIENCE_S
from tests.harness.night.pull_stack import PROJECT, WRITERS, PullStack

OWNER = "owner1"  # a name with a digit gets no random suffix
pytestmark = pytest.mark.asyncio(loop_scope="module")
KILLS = [
    (RUNNER, poller.SPOOLED),
    (GATEWAY, LATE),
    (BRIDGE, label_events.WRITTEN),
    (BRIDGE, label_events.ADMITTED),
]


class LabelStack(PullStack):
    def _configure_agent(self):
        agent = super()._configure_agent()
        agent["command"] = [sys.executable, "-P", acp_scripted.__file__, str(self.model_folder)]
        agent["projects"][PROJECT] |= {
            "issue_label": "corral",
            "issue_owner": f"@{OWNER}:{SERVER_NAME}",
        }
        return agent

    def _command(self, name):
        launch = super()._command(name)

        def command(start):
            words = list(launch(start))
            words.insert(words.index("--"), f"--set={poller.__name__}.INTERVAL_S=2")
            return words

        return command if name == RUNNER else launch


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def chain():
    ready_to_start()
    async with LabelStack(1) as made:
        made.forge.has_real_times = True
        yield made


@pytest_asyncio.fixture(loop_scope="module")
async def room(chain):
    async with NioPerson(chain.person.url, OWNER) as person:
        yield Room(person, await person.room(GHOST))


async def test_each_label_is_one_task(chain, room):
    def add_labelled(author):
        number = chain.forge.add_issue("Fix the cart", "It is empty.", author)
        chain.forge.set_label(number, "corral", WRITERS[1])
        return number

    async def list_ended():
        rows = await chain.pool.fetch("SELECT number, reason FROM bridge_issues ORDER BY number")
        return [row["number"] for row in rows if row["reason"] == "answered"]

    async def has_ended():
        return await list_ended() == numbers

    def has_record():
        return any(chain.base.glob("**/labels-*/*/*.json"))

    await until_true(has_record, PATIENCE_S, "the first poll")
    numbers = []
    for victim, point in KILLS:
        await chain.arm(victim, f"{point}:1")
        numbers.append(add_labelled(WRITERS[0]))
        await chain.killed(victim)
        await chain.start(victim)
        await room.sees(f"Issue {numbers[-1]}:")
        await until_async(has_ended, PATIENCE_S, "the task to end")

    chain.forge.set_role("visitor", "read")
    other = add_labelled("visitor")
    await room.final(f"!issue {other}")
    assert await chain.pool.fetchval("SELECT count(*) FROM bridge_issues") == len(KILLS)
    assert room.posts("already taken") == []
