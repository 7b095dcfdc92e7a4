"""Work between turns has limits, and its output survives the runner."""

import asyncio
import shutil
from pathlib import Path

import pytest

from corral.core.clock import mono_s
from corral.local.servers.wait import until_true
from corral.runner.acp import observers, prompt
from corral.runner.acp.machine import waits
from corral.runner.acp.output import late_output
from corral.runner.acp.output.transcript import Transcript
from corral.runner.protocol.late import RateLimit
from corral.runner.protocol.messages import Forget, Late
from tests.unit.runner.runner_host import WAIT_S, prepare_request
from tests.unit.runner.turns.conftest import STUB

START_COMMAND = "sh sleep 600 >/dev/null 2>&1 & echo $!"


async def commit(runner, late):
    """Confirm late output as the daemon does, and return the next."""
    runner.table.handle(Forget(late.turn, 1))
    async with asyncio.timeout(WAIT_S):
        while (following := await runner.wait_for(Late)).turn == late.turn:
            pass
    return following


async def test_the_next_runner_sends_uncommitted_output_and_then_a_notice(runner, monkeypatch):
    monkeypatch.setattr(late_output, "QUIET_S", 0)
    await runner.start(late_output=True)
    await runner.say(f"{START_COMMAND}\nend\nfirst")
    first = await runner.continue_late()
    await runner.say("end\nsecond")
    runner.resume_agent()
    second = await commit(runner, first)
    assert second.result.reply == b"second"

    # The copy is what a kill would leave: it has nothing that the runner writes while it stops.
    runner.channels = shutil.copytree(runner.channels, runner.folder / "after-kill")
    await runner.start(late_output=True)
    assert await runner.wait_for(Late) == second
    notice = (await commit(runner, second)).result
    assert (notice.outcome, notice.detail) == ("background_stopped", "the runner was restarted")


async def test_background_work_is_stopped_at_its_timeout(runner, monkeypatch):
    monkeypatch.setattr(waits, "BACKGROUND_SCAN_S", 0.01)
    await runner.start(late_output=True, background_timeout_s=300)
    command = Path("/proc", await runner.say(START_COMMAND), "cwd")
    assert command.exists()
    monkeypatch.setattr(observers, "mono_s", lambda: mono_s() + 300)
    assert "background_timeout_s" in (await runner.wait_for(Late)).result.detail
    assert not command.exists()


async def test_text_above_the_rate_limit_waits_and_joins_the_next_message(runner, monkeypatch):
    ended, end_message = [], late_output.LateOutput.end_message
    monkeypatch.setattr(
        late_output.LateOutput, "end_message", lambda late: ended.append(end_message(late))
    )
    monkeypatch.setattr(late_output, "QUIET_S", 0)
    await runner.start(late_output=True, late_per_hour_max=1)
    await runner.say("end\nfirst\npause\nsecond, \npause\nthird")
    first = await runner.continue_late()
    runner.resume_agent()
    await until_true(lambda: len(ended) == 2, WAIT_S, "the second message to end")

    monkeypatch.setattr(late_output, "mono_s", lambda: mono_s() + 3600)
    runner.resume_agent()
    assert (await commit(runner, first)).result.reply == b"second, third"


def test_the_rate_limit_counts_the_last_hour():
    rate = RateLimit(2)
    rate.record(0)
    assert rate.delay_s(600) == 0
    rate.record(600)
    assert [rate.delay_s(now_s) for now_s in (600, 3599, 3600)] == [3000, 1, 0]
    assert [rate.is_expired(now_s) for now_s in (4199, 4200)] == [False, True]


@pytest.mark.suite("ci")
async def test_text_that_an_old_opencode_writes_after_its_response_is_the_reply(
    runner, monkeypatch
):
    monkeypatch.setattr(prompt, "TRAILING_QUIET_S", 0.01)
    monkeypatch.setattr(prompt, "TRAILING_MAX_S", WAIT_S)
    await runner.start(command=[*STUB, "OpenCode", "1.17.0"])
    runner.resume_agent()
    assert await runner.say("end\nsh sleep 0.2; echo the answer") == "the answer"

    monkeypatch.setattr(prompt, "TRAILING_MAX_S", 0.05)
    assert await runner.say("end") == "The agent ended without a reply."


@pytest.mark.suite("ci")
async def test_late_output_works_without_a_conversation_as_in_release_0_3(runner):
    await runner.start()
    (pool,) = runner._starter._pools.values()
    rules = pool.plan.output
    late = late_output.LateOutput(pool.plan, pool.spool, lambda: Transcript(rules), lambda: 0)
    late.start(None, "agent", prepare_request("turn"))
    late.end_prompt(Transcript(rules))
    late.update({"sessionUpdate": "agent_message_chunk", "content": {"type": "text", "text": "hi"}})
    assert late.working
    late.close("it was time")
    first = await runner.wait_for(Late)
    assert first.result.reply == b"hi"
    assert (await commit(runner, first)).result.detail == "it was time"
    assert not late.enabled
