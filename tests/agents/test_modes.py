"""The automatic modes of the real adapters. A scripted model cannot show how well they review."""

import pytest

from corral.local.stack.cowboy import RUNNER
from tests.agents.test_questions import open_chat
from tests.agents.test_turns import CLAUDES, call, lab, runner_for

__all__ = ["lab"]
pytestmark = pytest.mark.asyncio(loop_scope="module")

FALLBACK = b"The mode auto is not available"


async def test_codex_runs_what_its_review_allows_and_nothing_else(lab):
    async with open_chat(lab, "codex", mode="agent", working_directory=str(lab.work)) as chat:
        for verdict in ("deny", "allow"):
            command = f"touch {lab.root / verdict}"
            reply = await chat.say(f"RUN{{{{{command}}}}} ESCALATE REVIEW{{{{{verdict}}}}}")
            assert reply.outcome == "completed", reply.content
            assert (lab.root / verdict).exists() is (verdict == "allow"), reply.content
        assert b"is now" in (await chat.say("!mode workspace-write")).content
        assert b"Only ann" in (await chat.say("!mode agent", sender="bob")).content
        question = await chat.say("RUN{{touch ../asked}} ESCALATE")
        assert question.outcome == "input_required"


async def test_claude_edits_unasked_and_asks_about_what_it_cannot_check(lab):
    """The check is part of Anthropic's API, which the scripted model lacks."""
    async with open_chat(lab, "claude", mode="auto", working_directory=str(lab.work)) as chat:
        reply = await chat.say(call("Write", file_path=str(lab.work / "a.txt"), content="x"))
        assert reply.outcome == "completed", reply.content
        assert (lab.work / "a.txt").read_text() == "x"
        question = await chat.say("RUN{{python3 -c 'print(6*7)' > ../product}}")
        assert not (lab.root / "product").exists()
        await chat.answer(question, "yes")
        assert (lab.root / "product").read_text() == "42\n"


@pytest.mark.parametrize("agent", CLAUDES)
async def test_claudes_fallback_is_reported_once(lab, agent):
    runner = runner_for(lab, agent, ANTHROPIC_DEFAULT_HAIKU_MODEL="claude-haiku-4-5")  # lacks auto
    async with open_chat(lab, agent, late_output=True, **runner | {"mode": "auto"}) as chat:
        assert (await chat.say("SAY{{First.}}")).content == b"First."
        assert (await chat.say("!model haiku")).content.count(FALLBACK) == 1
        assert (await chat.say("SAY{{Second.}}")).content == b"Second."
        await chat.house.slay(RUNNER)
        await chat.house.start(RUNNER)
        assert (await chat.say("SAY{{Third.}}")).content == b"Third."
        assert b"**Auto**" not in (await chat.say("!mode")).content
        await chat.say("!model default")
        assert b"**Auto**" in (await chat.say("!mode")).content
        assert not await chat.late()
