"""Corrections and commands during a turn of the real adapters."""

import pytest

from corral.local.servers.wait import until_true
from tests.agents.test_questions import open_chat
from tests.agents.test_turns import lab
from tests.contract.agents import PATIENCE_S

__all__ = ["lab"]
pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest.mark.parametrize("agent", ["claude", "codex", "claude-oldest"])
async def test_a_correction_during_a_command(lab, agent):
    began = lab.root / f"{agent}-began"
    command = f"touch {began}; while test -e {began}; do sleep 0.1; done"
    correction = f"do not commit, {agent}."
    async with open_chat(lab, agent) as chat:
        question = await chat.say("RUN{{" + command + "}} ESCALATE")
        assert (await chat.say("yes", kind="steer")).outcome == "not_steered"
        turn = await chat.send("yes", corral_approval=question.fields[b"corral_approval"])
        await until_true(began.exists, PATIENCE_S, "the command")
        assert b"The mode is now" in (await chat.say("!mode 1", kind="steer")).content
        assert (await chat.say("!usage", kind="steer")).outcome == "completed"
        steered = await chat.say(correction, kind="steer")
        began.unlink()
        assert (await chat.reply(turn)).outcome == "completed"
    can_steer = agent != "claude-oldest"
    assert steered.outcome == ("completed" if can_steer else "not_steered")
    assert bool(lab.prompts(correction)) is can_steer


@pytest.mark.parametrize(("agent", "mode"), [("claude", "plan"), ("codex", "read-only")])
async def test_a_request_follows_the_mode_on_its_first_line(lab, agent, mode):
    async with open_chat(lab, agent, modes=[mode]) as chat:
        refused = await chat.say(f"!mode nonesuch\nrefactor auth, {agent}")
        assert refused.content.endswith(b"Your request was not run.")
        assert not lab.prompts(f"refactor auth, {agent}")
        assert (
            b"The mode is now" in (await chat.say(f"!mode {mode}\nrefactor auth, {agent}")).content
        )
    assert lab.prompts(f"refactor auth, {agent}")
    assert not lab.prompts(f"!mode {mode}")
