"""A tool runs only after its asker has typed a plain yes to that very question, in time."""

import asyncio
import math

import pytest

from corral.core.wire import attachments
from corral.core.wire.attachments import Attachment
from corral.local.servers.wait import until_true
from corral.runner.acp.questions.approvals import Permission, list_options
from corral.runner.protocol.messages import CHANNEL_BUSY, Kill
from tests.unit.runner.runner_host import WAIT_S, shell

ASK = "ask execute deploy"
VOICE_NOTE = attachments.encode([Attachment("base64", b"OggS", "note.ogg", "audio/ogg")])


async def test_only_the_askers_plain_reply_approves(runner):
    await runner.start()
    question = await runner.run(ASK)
    for result, reason in (
        (await runner.answer(question, "yes", sender=b"bob"), b"Only the person"),
        (await runner.answer(question, "yes", sender=b"bob", admin=True), b"Only the person"),
        (await runner.answer(question, "yes", sender=None), b"Only the person"),
        (await runner.run("yes"), b"by replying"),
        (await runner.answer(question, "yes, but not in /etc"), b"not a plain yes"),
        (await runner.answer(question, "yes" + " " * 600 + "if tested"), b"not a plain yes"),
        (await runner.answer(question, "@bob yes"), b"not a plain yes"),
        (await runner.answer(question, "always"), b"not available"),
        (await runner.answer(question, "yes", attachments=VOICE_NOTE), b"A file cannot"),
    ):
        assert reason in result.reply
    assert runner.decisions == []
    assert (await runner.answer(question, "yes")).reply == b"allow_once"


async def test_an_answer_counts_only_for_its_own_question(runner):
    await runner.start()
    first = await runner.run(f"{ASK}\n{ASK}")
    assert (await runner.answer(first, "yes", session="other")).outcome == "approval_expired"
    second = await runner.answer(first, "yes")
    assert (await runner.answer(first, "yes")).outcome == "approval_expired"
    await runner.answer(second, "no")
    assert runner.decisions == ["allow_once", "reject_once"]


async def test_other_messages_wait_for_an_open_question(runner):
    await runner.start(processes_max=1)
    await runner.run(ASK)
    assert (await runner.prepare("yes", sender=b"bob")).reason == CHANNEL_BUSY
    assert (await runner.prepare("something else")).reason == CHANNEL_BUSY


@pytest.mark.parametrize("end", ["timeout", "cancel", "restart"])
async def test_a_closed_question_cannot_be_approved(runner, monkeypatch, end):
    await runner.start()
    question = await runner.run(ASK)
    if end == "timeout":
        monkeypatch.setattr("corral.runner.runs.acp_run.mono_s", lambda: math.inf)
    elif end == "cancel":
        runner.table.handle(Kill(question.approval, 1, "cancel"))
        await runner.wait_for(object)  # the turn's result, again
    else:
        await runner.start()
    assert (await runner.answer(question, "yes")).outcome == "approval_expired"
    assert await until_true(lambda: runner.decisions, WAIT_S, "a response") == ["cancelled"]


async def test_no_answer_means_no(runner, clock):
    await runner.start()
    await runner.run(ASK)
    clock.advance(600)
    assert await until_true(lambda: runner.decisions, WAIT_S, "a response") == ["cancelled"]


@pytest.mark.parametrize(("policy", "choice"), [("deny", "reject_once"), ("allow", "allow_once")])
async def test_a_policy_decides_each_request_only_once(runner, policy, choice):
    await runner.start(permissions=policy, allow_always=True)
    assert await runner.say(ASK) == choice


async def test_always_must_be_typed_and_never_leaves_a_plan(runner):
    await runner.start(allow_always=True)
    for answer in ("yes", "always"):
        await runner.answer(await runner.run(ASK), answer)
    await runner.answer(await runner.run("ask switch_mode plan"), "always")
    assert runner.decisions == ["allow_once", "allow_always"]


async def test_yes_chooses_none_of_several_options():
    offered = [{"optionId": name, "kind": "allow_once"} for name in ("staging", "production")]
    permission = Permission({}, asyncio.Future(), list_options(offered))
    assert permission.answer(b"yes", "scout") == "Please choose one of the options."
    assert not permission.allowed.done()


async def test_a_transcript_never_approves(runner):
    await runner.start(transcriber=shell("echo yes"))
    result = await runner.answer(await runner.run(ASK), "", attachments=VOICE_NOTE)
    assert b"Type your answer" in result.reply
    assert runner.decisions == []


async def test_a_transcript_never_runs_a_command(runner):
    await runner.start(transcriber=shell("echo '!mode plan'"))
    assert "!mode plan" in await runner.say("", attachments=VOICE_NOTE)
    assert await runner.say("show mode") == "default"


async def test_a_late_question_is_for_the_person_who_started_the_work(runner):
    await runner.start(late_output=True)
    await runner.say("hello")
    await runner.say(f"end\n{ASK}", sender=b"bob", thread=b"bobs")
    late = await runner.continue_late()
    assert (late.sender, late.channel, late.thread) == (b"bob", b"general", b"bobs")
    assert b"Only the person" in (await runner.answer(late.result, "yes")).reply
    assert (await runner.answer(late.result, "yes", sender=b"bob")).reply == b"Approved."


async def test_without_late_output_a_request_between_turns_is_denied(runner):
    await runner.start(permissions="allow")
    await runner.say(f"end\n{ASK}")
    runner.resume_agent()
    assert await until_true(lambda: runner.decisions, WAIT_S, "a response") == ["reject_once"]


async def test_notes_for_other_conversations_are_never_saved(runner):
    await runner.start(permissions="allow", shared_memory=False)
    for path in (".claude/CLAUDE.md", "x/../.gemini/GEMINI.md", ".codex/memories/a", "README.md"):
        await runner.say(f"ask edit {runner.folder}/{path}")
    assert runner.decisions == [*["reject_once"] * 3, "allow_once"]
    assert await runner.say("sh echo $CLAUDE_CODE_DISABLE_AUTO_MEMORY") == "1"
