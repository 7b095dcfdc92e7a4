"""`yes every time`, with the tool inputs that the real adapters send."""

import pytest

from tests.agents.test_turns import CLAUDES, call, runner_for, share_channels
from tests.contract.agents import AgentChannel, house_with
from tests.harness.agents.lab import AgentLab, find_preset

COMMAND = "mkdir -p sub && echo ran >> count"


@pytest.fixture
def lab():
    with AgentLab() as started:
        yield started


@pytest.mark.parametrize("agent", [*CLAUDES, "claude-nixpkgs", "codex", "codex-nixpkgs"])
async def test_a_repeated_command_is_asked_again_only_in_another_directory(lab, agent):
    if find_preset(agent) == "claude":
        here = call("Bash", command=COMMAND)
        elsewhere = [call("Bash", command="cd sub"), here]
    else:
        given = {"cmd": COMMAND, "sandbox_permissions": "require_escalated", "justification": "x"}
        here = call("exec_command", **given)
        elsewhere = [call("exec_command", **given, workdir="sub")]
    async with house_with(runner_for(lab, agent)) as house:
        share_channels(house.deployment, lab)
        await house.start()
        chat = AgentChannel(house)
        first = await chat.say(" NEXT ".join([here] * 8 + elsewhere))
        second = await chat.answer(first, "yes every time")
        assert COMMAND.encode() in second.content
        await chat.answer(second, "no")
        assert [file.read_text() for file in lab.root.glob("channels/**/count")] == ["ran\n" * 8]
        assert (await chat.say(here)).outcome == "input_required"
