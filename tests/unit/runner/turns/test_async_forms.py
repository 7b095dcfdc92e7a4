"""A question that the agent does not wait for stays open, and its answer gets a reply."""

import asyncio

import pytest

from corral.core.wire.decisions import FORM_SUFFIX
from corral.runner.protocol.messages import Finished, Go, Kill, Prepared, Refused
from corral.runner.runs import acp_run
from tests.suites import sample_cases
from tests.unit.runner.runner_host import WAIT_S


@pytest.fixture
def no_delay(clock):
    clock.skip_waits(acp_run, 10)


@pytest.mark.parametrize("late_output", sample_cases([False, True], every=2))
async def test_each_question_follows_the_reply_so_far_and_nothing_is_repeated(runner, late_output):
    await runner.start(late_output=late_output)
    first = await runner.run("Built.\nasync Where?\nasync When?\nTested.")
    assert first.reply.startswith(b"Built.\n\nTested.\n\nThe agent has a question.\n\n**Where?**")
    assert b"Only the person" in (await runner.answer(first, "1", sender=b"bob")).reply
    second = await runner.answer(first, "2")
    assert second.reply.startswith(b"> Where?b\n\nThe agent has a question.\n\n**When?**")
    approval = await runner.answer(second, "run make")
    assert approval.reply.startswith(b"> When?")
    assert (await runner.answer(approval, "yes")).reply == b"allow_once"


async def test_a_long_reply_is_attached_to_the_question_and_a_skip_starts_nothing(runner):
    await runner.start()
    question = await runner.run(f"{'word ' * 4000}\nasync {'Where ' * 100}exactly?")
    assert b"reply.md" in question.attachments
    assert b"exactly?" in question.reply
    assert (await runner.answer(question, "skip")).reply == b"(The question was skipped.)"


@pytest.mark.parametrize("outcome", ["injected", "promptRequired"])
async def test_an_answer_during_the_prompt_reaches_the_agent_once(runner, no_delay, outcome):
    await runner.start()
    question = await runner.run(f"async Where?\nsteer {outcome}\nTested.")
    reply = (await runner.answer(question, "/clear")).reply
    assert reply.count(b"/clear") == reply.count(b"Tested.") == 1


async def test_a_reply_after_the_question_does_not_wait_for_the_answer(runner, no_delay):
    await runner.start(late_output=True)
    question = await runner.run("async Where?\npause\nTested.")
    assert (await runner.continue_late()).result.reply == b"Tested."
    assert (await runner.answer(question, "a")).reply == b"> Where?a"


async def test_a_question_after_the_reply_is_late_output(runner):
    await runner.start(late_output=True)
    await runner.say("Built.\nend\nasync Where?")
    question = (await runner.continue_late()).result
    assert (await runner.answer(question, "a")).reply == b"> Where?a"


async def test_an_approval_follows_the_open_question(runner):
    await runner.start()
    approval = await runner.answer(await runner.run("async Where?\nrun make"), "skip")
    assert runner.decisions == []
    assert (await runner.answer(approval, "no")).reply == b"reject_once"


@pytest.mark.parametrize("expires", [False, True])
async def test_a_cancelled_or_expired_question_is_not_asked_again(runner, clock, expires):
    await runner.start()
    question = await runner.run("Built.\nasync Where?\nasync When?")
    if expires:
        clock.advance(600)
    else:
        runner.table.handle(Kill(question.approval.removesuffix(FORM_SUFFIX), 1, "cancel"))
    async with asyncio.timeout(WAIT_S):
        while not isinstance(prepared := await runner.prepare("hello"), Prepared):
            assert isinstance(prepared, Refused)
            await asyncio.sleep(0)
    runner.table.handle(Go(prepared.turn, 1))
    assert (await runner.wait_for(Finished)).result.reply == b"hello"
    assert (await runner.answer(question, "a")).outcome == "approval_expired"
