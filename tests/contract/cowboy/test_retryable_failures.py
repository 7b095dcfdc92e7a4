"""A failure that the bridge may retry is no fault, and a kill leaves nothing that could go on."""

from datetime import UTC, datetime, timedelta

import pytest

from corral.gateway.domain import task_id
from corral.local.stack.cowboy import RUNNER
from tests.contract.agents import AgentChannel, house_with
from tests.contract.cowboy.test_explain import resubmitted
from tests.unit.runner.turns.conftest import STUB
from tests.unit.runner.turns.test_stops import is_alive

SETTINGS = {"kind": "acp", "command": STUB, "auto_continue": True}


@pytest.mark.suite("quick")
async def test_the_program_behind_an_adapter_dies_with_its_runner():
    async with house_with(SETTINGS | {"environment": {"PROGRAM": "app-server"}}) as house:
        await house.start()
        pid = int((await AgentChannel(house).say("show program")).content)
        assert is_alive(pid)
        await house.slay(RUNNER)
        await house.until(lambda: not is_alive(pid), "the program's end")


@pytest.mark.suite("ci")
async def test_only_a_failure_that_waiting_cannot_cure_is_a_fault():
    async with house_with(SETTINGS) as house:
        await house.start()
        chat = AgentChannel(house)
        for error, is_fault in (("529", False), ("invalid API key", True)):
            for _ in range(3):
                await chat.say(f"error {error}")
            await house.until_quiet("a2a")
            assert ("agent_failing" in str(await house.ask("status"))) == is_fault


@pytest.mark.suite("ci")
async def test_resubmit_refuses_only_what_the_bridge_could_retry():
    def fail_at_limit(hours):
        reset = datetime.now(UTC) + timedelta(hours=hours)
        return f"error You hit your session limit, resets {reset:%I:%M%p} (UTC)"

    statuses = {
        "error 529": 64,
        fail_at_limit(2): 64,
        fail_at_limit(12): 0,
        "error invalid API key": 0,
        "sh kill -9 0": 0,
    }
    async with house_with(SETTINGS) as house:
        await house.start()
        for text, status in statuses.items():
            chat = AgentChannel(house)
            entry = await chat.send(text, thread=task_id("bridge", text))
            await chat.reply(entry)
            await house.until_quiet("a2a")
            done = await resubmitted(house, entry, "--source=a2a", f"--content={text}")
            assert done.status == status, text
            assert ("--not-retried" in done.out + done.err) == bool(status)
