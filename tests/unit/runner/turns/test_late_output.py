"""Work between turns has limits, and its output survives the runner."""

import asyncio
import shutil
from pathlib import Path

from corral.local.servers.wait import until_true
from corral.runner.acp.output import late_output
from corral.runner.protocol.late import RateLimit
from corral.runner.protocol.messages import Forget, Late
from tests.unit.runner.runner_host import WAIT_S

START_COMMAND = "sh sleep 600 >/dev/null 2>&1 & echo $!"


async def commit(runner, late):
    """Confirm late output as the daemon does, and return the next."""
    runner.table.handle(Forget(late.turn, 1))
    async with asyncio.timeout(WAIT_S):
        while (following := await runner.wait_for(Late)).turn == late.turn:
            pass
    return following


async def test_the_next_runner_sends_uncommitted_output_and_then_a_notice(runner, clock):
    clock.skip_waits(late_output, 3)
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


async def test_background_work_is_stopped_at_its_timeout(runner, clock):
    await runner.start(late_output=True, background_timeout_s=300)
    command = Path("/proc", await runner.say(START_COMMAND), "cwd")
    assert command.exists()
    clock.advance(300)
    assert "background_timeout_s" in (await runner.wait_for(Late)).result.detail
    assert not command.exists()


async def test_text_above_the_rate_limit_waits_and_joins_the_next_message(runner, clock):
    await runner.start(late_output=True, late_per_hour_max=1)
    await runner.say("end\nfirst\npause\nsecond, \npause\nthird")
    runner.resume_agent()
    assert await clock.pass_timer(late_output) == 3
    first = await runner.wait_for(Late)
    runner.resume_agent()
    assert await clock.pass_timer(late_output) == 3
    held = await clock.wait_for_timer(late_output)
    assert held.length_s > 3000

    runner.resume_agent()
    await until_true(held.cancelled, WAIT_S, "the third text")
    clock.advance(3600)
    assert (await commit(runner, first)).result.reply == b"second, third"


def test_the_rate_limit_counts_the_last_hour():
    rate = RateLimit(2)
    rate.record(0)
    assert rate.delay_s(600) == 0
    rate.record(600)
    assert [rate.delay_s(now_s) for now_s in (600, 3599, 3600)] == [3000, 1, 0]
    assert [rate.is_expired(now_s) for now_s in (4199, 4200)] == [False, True]
