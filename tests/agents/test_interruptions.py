"""What the model behind a real adapter is told after a kill."""

import pytest

from corral.local.servers.wait import until_true
from corral.local.stack.cowboy import RUNNER
from tests.agents.test_turns import PATIENCE_S, runner_for, share_channels
from tests.contract.agents import AgentChannel, house_with
from tests.harness.agents.lab import AgentLab

COMMAND = "echo sent >> invoices.log; sleep 600"


@pytest.fixture
def lab():
    with AgentLab() as started:
        yield started


@pytest.mark.parametrize("agent", ["claude", "codex"])
async def test_the_model_learns_of_a_killed_command(lab, agent):
    settings = {"working_directory": str(lab.work), "permissions": "allow"}
    async with house_with(runner_for(lab, agent) | settings) as house:
        share_channels(house.deployment, lab)
        await house.start()
        chat = AgentChannel(house)
        entry = await chat.send("RUN{{" + COMMAND + "}} ESCALATE")
        await until_true((lab.work / "invoices.log").exists, PATIENCE_S, "the command")
        await house.slay(RUNNER)
        await house.start(RUNNER)
        assert (await chat.reply(entry)).outcome == "interrupted"
        await chat.say("go on")
        assert COMMAND in lab.read_notes("go on").partition("Started, result unknown: ")[2]
