"""The prompt after an interruption tells the model what its tool calls may have done."""

import errno
from unittest.mock import Mock

import pytest

from corral.local.servers.wait import until_true
from corral.runner.acp.work import interruptions
from corral.runner.protocol.messages import Finished, Forget, Go, Kill
from corral.runner.storage.directories import Channel
from tests.suites import sample_cases
from tests.unit.runner.runner_host import AGENT, WAIT_S

DIE = "sh kill -9 $PPID"
NOTE = "was interrupted"


def list_stored(runner):
    return [path.read_text() for path in runner.channels.glob("*.interrupted")]


@pytest.mark.suite("ci")
async def test_the_list_waits_for_a_prompt_that_finishes(runner):
    await runner.start()
    result = await runner.run(f"tool edit app.py\nrun rm\nrun send\n{DIE}")
    await runner.answer(await runner.answer(result, "no"), "yes")
    runner.table.handle(Forget(f"{AGENT}.a2a.1.3-0", 1))
    await runner.run(f"tool edit second.py\n{DIE}")
    await runner.start(command=["/bin/false"])
    assert (await runner.run("hello")).outcome != "completed"
    await runner.start()
    await runner.say("!usage")
    await runner.say("/compact")
    assert NOTE not in await runner.say("show prompt", session="other")
    told = await runner.say("show prompt")
    assert "edited `app.py`. Started, result unknown: `send`. Never approved: `rm`." in told
    assert "Finished: edited `second.py`." in told
    assert list_stored(runner) == []
    assert NOTE not in await runner.say("show prompt")


@pytest.mark.parametrize("end", sample_cases(["restart", "cancel", "no"], every=3))
async def test_an_open_question_was_never_approved(runner, end):
    await runner.start()
    question = await runner.run("run deploy")
    if end == "no":
        await runner.answer(question, "no")
    elif end == "cancel":
        runner.table.handle(Kill(question.approval, 1, "cancel"))
        await until_true(lambda: runner.decisions, WAIT_S, "a response")
    await runner.start()
    assert ("Never approved: `deploy`" in await runner.say("show prompt")) == (end != "no")


@pytest.mark.parametrize(
    "end", ["killed", pytest.param("timeout", marks=pytest.mark.suite("full"))]
)
async def test_an_aborted_call_has_an_unknown_result(runner, end):
    await runner.start(permissions="allow", turn_timeout_s=5 if end == "timeout" else 600)
    prepared = await runner.prepare("run deploy\nsh head -n 1\ntool execute deploy")
    runner.table.handle(Go(prepared.turn, 1))
    await until_true(lambda: runner.decisions, WAIT_S, "the approval")
    if end == "killed":
        runner.table.handle(Kill(prepared.turn, 1, "cancel"))  # `head` waits for this
    assert (await runner.wait_for(Finished)).result.outcome == end
    assert "result unknown: `deploy`" in await runner.say("show prompt")


@pytest.mark.parametrize("end", ["/clear", "expiry"])
async def test_an_undelivered_list_is_redacted_and_erased(runner, clock, end):
    await runner.start(environment={"API_KEY": "sk-a-very-secret-value"})
    await runner.run(f"tool execute login sk-a-very-secret-value\n{DIE}")
    assert "`login [redacted]`" in list_stored(runner)[0]
    if end == "expiry":
        await runner.stop()
        clock.advance(interruptions.RETENTION_S)
        await runner.start()
    else:
        await runner.say(end)
    await until_true(lambda: not list_stored(runner), WAIT_S, "the list's erasure")


async def test_a_full_disk_never_makes_an_approved_call_unapproved(runner, monkeypatch):
    await runner.start()
    question = await runner.run(f"run deploy\n{DIE}")
    with monkeypatch.context() as patch:
        patch.setattr(Channel, "write_record", Mock(side_effect=OSError(errno.ENOSPC, "full")))
        await runner.answer(question, "yes")
    assert "Never approved" not in await runner.say("show prompt")
