"""A question that ends without an answer approves nothing, and is nobody's refusal."""

import shutil

import pytest

from corral.core.clock import mono_s
from corral.local.servers.wait import until_true
from corral.runner.acp import pool
from corral.runner.acp.machine import waits
from corral.runner.acp.questions import unanswered
from corral.runner.protocol.messages import AGENT_BUSY, QUESTIONS_OPEN, Kill, Progress
from tests.unit.runner.runner_host import AGENT, WAIT_S

ASK = "ask execute deploy"
NOTE = "did not refuse"


async def collect_reason(runner, question, **fields):
    """Act as the gateway does on a withdrawal."""
    assert (await runner.wait_for(Progress)).withdrawn == question.approval.encode()
    result = await runner.answer(question, "yes", **fields)
    assert result.outcome == "approval_expired"
    return result.detail


@pytest.mark.suite("ci")
async def test_the_oldest_question_makes_room_only_after_ten_minutes(runner, monkeypatch):
    await runner.start(processes_max=2, approval_timeout_s=43_200)
    asked_s = mono_s()
    oldest = await runner.run(ASK)
    assert b"Expires in 12 hours" in oldest.reply
    newer = await runner.run(ASK, session="second")
    await runner.say("!usage", session="third")
    assert (await runner.answer(oldest, "what?")).approval == oldest.approval
    monkeypatch.setattr(pool, "mono_s", lambda: asked_s + 599)
    assert (await runner.prepare("hello", session="third")).reason == QUESTIONS_OPEN
    monkeypatch.setattr(pool, "mono_s", lambda: mono_s() + 600)
    assert await runner.say("hello", session="third") == "hello"
    assert (await runner.answer(oldest, "yes")).detail == unanswered.EVICTED
    assert runner.decisions == ["cancelled"]
    await runner.prepare("hello", session="third")
    assert (await runner.prepare("hello", session="fourth")).reason == AGENT_BUSY
    assert (await runner.answer(newer, "yes", session="second")).reply == b"allow_once"
    assert not list(runner.channels.glob("questions-*/*/*"))  # a restart would call it unapproved


async def test_the_next_runner_closes_a_killed_runners_question(runner, tmp_path):
    await runner.start()
    question = await runner.run(ASK)
    shutil.copytree(runner.channels, tmp_path / "at-kill")
    await runner.stop()
    shutil.rmtree(runner.channels)
    (tmp_path / "at-kill").rename(runner.channels)
    damaged = runner.channels / f"questions-{AGENT}/a2a/damaged.json"
    damaged.write_text("[")
    await runner.start()
    assert await collect_reason(runner, question) == unanswered.RESTARTED
    assert list(damaged.parent.iterdir()) == [damaged]
    assert NOTE in await runner.say("show prompt")
    assert NOTE not in await runner.say("show prompt")


@pytest.mark.suite("ci")
async def test_the_question_of_an_agent_that_exits_is_closed(runner):
    await runner.start()
    question = await runner.run(f'sh (read _ <"$CONTINUE"; kill $PPID) >/dev/null 2>&1 &\n{ASK}')
    runner.resume_agent()
    assert await collect_reason(runner, question) == waits.EXITED


@pytest.mark.suite("ci")
@pytest.mark.parametrize(
    "end",
    [
        pytest.param("timer", marks=pytest.mark.suite("quick")),
        "expired at the gateway",
        "cancel",
        "no",
    ],
)
async def test_the_model_learns_that_an_expiry_was_no_refusal(runner, clock, monkeypatch, end):
    await runner.start()
    question = await runner.run(ASK)
    if end == "expired at the gateway":
        monkeypatch.setattr(unanswered, "wall_ms", lambda: question.expires_at_ms)
    if end == "no":
        await runner.answer(question, "no")
    elif end == "timer":
        clock.advance(600)
    else:
        runner.table.handle(Kill(question.approval, 1, "cancel"))
    await until_true(lambda: runner.decisions, WAIT_S, "a response")
    await runner.start()
    assert (NOTE in await runner.say("show prompt")) == (end not in ("cancel", "no"))
