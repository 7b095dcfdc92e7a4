"""The real adapters' sessions: a chosen effort, a second program, and an updated adapter."""

import shutil

import pytest

from tests.agents.test_turns import runner_for, share_channels
from tests.contract.agents import AgentChannel, house_with, replace_runner
from tests.harness.agents.lab import AgentLab


@pytest.fixture
def lab():
    with AgentLab() as started:
        yield started


@pytest.mark.parametrize("agent", ["claude", "claude-oldest", "codex"])
async def test_a_chosen_effort_outlasts_a_restart(lab, agent):
    runner = runner_for(lab, agent)
    async with house_with(runner) as house:
        share_channels(house.deployment, lab)
        await house.start()
        chat = AgentChannel(house)
        assert b"is **xhigh**" not in (await chat.say("!effort")).content.lower()
        assert b"The effort is now" in (await chat.say("!effort xhigh")).content
        await chat.say("hello")
        await replace_runner(house, runner)
        assert b"is **xhigh**" in (await chat.say("!effort")).content.lower()


async def test_a_codex_session_that_another_process_holds_is_kept(lab):
    runner = runner_for(lab, "codex")
    async with house_with(runner) as house:
        share_channels(house.deployment, lab)
        await house.start()
        desk = AgentChannel(house)
        phone = AgentChannel(house)
        await desk.say("hello")
        (held,) = lab.root.glob("channels/*.session")
        await phone.say("hello")
        (ours,) = set(lab.root.glob("channels/*.session")) - {held}
        await phone.say("/clear")
        shutil.copy(held, ours)
        refused = await phone.say("go on")
        assert b"This session is open elsewhere" in refused.content
        assert not lab.prompts("go on")
        await desk.say("/clear")
        reply = await phone.say("go on")
        assert reply.outcome == "completed"
        assert b"could not restore" not in reply.content


async def test_a_session_of_the_oldest_claude_adapter_resumes_in_the_newest(lab):
    async with house_with(runner_for(lab, "claude-oldest")) as house:
        share_channels(house.deployment, lab)
        await house.start()
        chat = AgentChannel(house)
        await chat.say("WORD-heron")
        (lab.root / "home-claude").symlink_to("home-claude-oldest")
        await replace_runner(house, runner_for(lab, "claude"))
        assert (await chat.say("Which word?")).content == b"remembered: heron"
