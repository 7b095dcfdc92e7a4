"""When work that has outlived its reply ends, the agent gets one turn or the person one notice."""

import errno
import json
import os
import shutil
import signal
from unittest.mock import Mock

import pytest

from corral.core.wire.chats import Chat
from corral.core.wire.work import Action
from corral.local.servers.wait import until_true
from corral.runner.acp import agent_control, driver
from corral.runner.acp.machine import own_turns
from corral.runner.acp.session.live_session import Session
from corral.runner.acp.work import pending_notes
from corral.runner.protocol.messages import CHANNEL_BUSY, Late
from corral.runner.storage.directories import Channel
from corral.runner.supervision import termination
from corral.runner.vendors import codex_work
from tests.suites import sample_cases
from tests.unit.runner.runner_host import WAIT_S
from tests.unit.runner.turns.test_background_work import (
    CLAUDE,
    CODEX,
    MOVED,
    SLEEP,
    ask,
    run_call,
    say,
    subagent,
    update,
)
from tests.unit.runner.turns.test_late_output import commit
from tests.unit.runner.turns.test_stops import is_alive
from tests.unit.runner.turns.test_tasks import name_task, start_command, stop_task

JOB = update("tool_call", kind="execute", rawInput={"command": "job"}) + f"\nsync\n{SLEEP}"
DAEMON = "sh setsid -f sh -c 'echo $$; exec sleep 600 >&-' 2>&-"
ENDED = "Background work has ended: `job`."


async def start(runner, **settings):
    await runner.start(**{"command": CODEX, "late_output": True, "auto_continue": True} | settings)


async def pass_poll(clock):
    """Between turns, the runner looks at background work every two seconds at the latest."""
    await clock.wait_for_timer(driver)
    await clock.elapse(2)


async def end(clock, pid):
    await pass_poll(clock)  # which has seen it last long enough to count
    os.kill(int(pid), signal.SIGKILL)
    await until_true(lambda: not is_alive(int(pid)), WAIT_S, "the command's end")


async def wait_for_news(runner, clock):
    """One poll sees an end, and the next one has waited long enough for others."""
    await clock.elapse(2)
    await clock.elapse(2)
    return await runner.wait_for(Late)


async def read_late(runner, clock):
    return (await wait_for_news(runner, clock)).result.reply.decode()


async def test_the_agent_gets_an_own_turn_with_the_exit_status_for_the_works_sender(runner, clock):
    await start(runner)
    await say(runner, JOB)
    report = update(status="failed", _meta={"terminal_exit": {"exit_code": 1}})
    await say(runner, f"{SLEEP}\n{report}", b"bob")
    late = await wait_for_news(runner, clock)
    assert b"`job` (exit status 1). Check the result" in late.result.reply
    assert (late.sender, late.result.facts["own_turns"]) == (b"ada", 1)


@pytest.mark.suite("ci")
async def test_items_that_end_together_share_a_turn(runner, clock):
    await start(runner)
    reply = await say(runner, f"{subagent('started')}\n{JOB}\nend\n{subagent('completed')}\nsync")
    clock.stop()
    await end(clock, reply)
    runner.resume_agent()
    while len(await ask(runner, Action.LIST)) > 1:
        pass
    clock.resume()
    woken = await read_late(runner, clock)
    assert "`job`" in woken
    assert "the subagent `helper`" in woken


@pytest.mark.parametrize("cause", sample_cases(["terminal", "new", "failure"], every=3))
async def test_the_person_gets_a_notice_where_no_wake_is_allowed(runner, clock, monkeypatch, cause):
    await start(runner)
    pid = await say(runner, JOB)
    if cause == "new":
        await ask(runner, Action.STOP_LOOPS)
    if cause == "failure":
        await runner.run("error 529")
        await say(runner, "!mode")
    with monkeypatch.context() as patch:
        patch.setattr(Session, "ends_in_terminal", lambda _: cause == "terminal")
        await end(clock, pid)
        assert await read_late(runner, clock) == ENDED
    assert ENDED in await say(runner, "show prompt")


@pytest.mark.suite("ci")
@pytest.mark.parametrize("cause", ["stop", "late-stop", "kill", "daemon", "tracked"])
async def test_some_endings_are_no_news(runner, clock, cause):
    await start(runner, command=CLAUDE if cause == "tracked" else CODEX)
    steps = {"daemon": run_call("build", DAEMON), "tracked": run_call("job", SLEEP, MOVED)}
    pid = await say(runner, steps.get(cause, JOB))
    await pass_poll(clock)
    clock.stop()
    async with clock.passing_timers(termination):
        if cause == "kill":
            wait = f"while grep -qs '^State:.[^Z]' /proc/{pid}/status; do :; done"
            await say(runner, run_call(f"kill {pid}", "sync", f"sh kill {pid}; {wait}"))
        elif cause != "stop":
            await end(clock, pid)
        if "stop" in cause:
            assert await ask(runner, Action.STOP)
        control = await say(runner, run_call("setsid next &", DAEMON))
    clock.resume()
    await end(clock, control)
    assert "has ended: `setsid next &`. Check" in await read_late(runner, clock)


@pytest.mark.suite("ci")
async def test_a_task_is_woken_a_limited_number_of_times(runner, clock, monkeypatch):
    monkeypatch.setattr(agent_control, "REPORT", JOB.replace("{", "{{").replace("}", "}}"))
    monkeypatch.setattr(own_turns, "REPORTS_MAX", 1)
    await start(runner)
    await end(clock, await say(runner, JOB))
    late = await wait_for_news(runner, clock)
    await end(clock, late.result.reply)
    await clock.elapse(2)
    await clock.elapse(2)
    assert (await commit(runner, late)).result.reply.decode() == f"{ENDED} {own_turns.EXHAUSTED}"


async def test_a_wake_asks_for_approval_delays_requests_and_can_be_stopped(
    runner, clock, monkeypatch
):
    monkeypatch.setattr(agent_control, "REPORT", "run push\nawait-cancel")
    await start(runner)
    await end(clock, await say(runner, JOB))
    question = (await wait_for_news(runner, clock)).result
    assert (await runner.answer(question, "yes")).reply == b"Approved."
    assert (await runner.prepare("next")).reason == CHANNEL_BUSY
    assert await ask(runner, Action.STOP) == [("turn", "", "ended")]
    assert await say(runner, "next") == "next"


@pytest.mark.suite("ci")
async def test_a_wake_that_meets_an_outage_can_be_retried_for_its_task(runner, clock, monkeypatch):
    monkeypatch.setattr(agent_control, "REPORT", "overloaded\nerror overloaded")
    await start(runner)
    pid = await runner.say(JOB, chat=Chat(task="first").encode().encode())
    await runner.say(SLEEP, chat=Chat(task="second").encode().encode())
    await end(clock, pid)
    result = (await wait_for_news(runner, clock)).result
    assert result.failure.task == "first"
    assert (result.outcome, bool(result.failure.safe_stop_ms)) == ("agent_error", True)


async def test_an_ending_that_nobody_knows_yet_survives_a_kill(runner, clock):
    await start(runner)
    clock.stop()
    await end(clock, await say(runner, JOB))
    await say(runner, "hello")
    runner.channels = shutil.copytree(runner.channels, runner.folder / "after-kill")
    clock.resume()
    await start(runner)
    assert (await runner.wait_for(Late)).result.reply.decode() == ENDED


@pytest.mark.parametrize(("state", "is_read"), [({"status": "Exited"}, False), (None, True)])
def test_codex_has_read_a_result_once_its_session_drops_the_command(tmp_path, state, is_read):
    payloads = [
        {"item": {"id": "call", "process_id": "7"}},
        {"state": {"command_sessions": {"sessions": {"7": state, "8": None}}}},
    ]
    file = tmp_path / "rollout.jsonl"
    file.write_text("\n".join(json.dumps({"payload": payload}) for payload in payloads))
    assert codex_work.is_collected(file, "call") == is_read


@pytest.mark.parametrize("left", sample_cases([["tests"], []], every=2))
async def test_a_stop_cannot_wake_claude_and_the_end_of_spared_work_is_still_told(
    runner, clock, left
):
    await start(runner, command=CLAUDE, environment={"PROGRAM": "--input-format"})
    server = await start_command(runner, "job", MOVED)
    program = await say(runner, "show program")
    if left:
        await start_command(runner, "tests")
    else:
        await runner.run("error 529", **name_task("tests"))
    assert await stop_task(runner, "tests") == left
    await until_true(lambda: not is_alive(program), WAIT_S, "the program's end")
    await end(clock, server)
    assert await read_late(runner, clock) == ENDED


@pytest.mark.parametrize(
    ("steps", "has_ended", "is_reloaded"),
    sample_cases(
        [(SLEEP, True, True), (SLEEP, False, False), (run_call("job", SLEEP, MOVED), True, False)],
        every=3,
    ),
    ids=["ended-helper", "running-helper", "owed-report"],
)
async def test_only_work_or_its_report_keeps_a_terminals_turns_from_being_loaded(
    runner, clock, monkeypatch, steps, has_ended, is_reloaded
):
    await start(runner, command=CLAUDE)
    agent_pid = await say(runner, "sh echo $PPID")
    pid = await say(runner, steps)
    if has_ended:
        await end(clock, pid)
    monkeypatch.setattr(Session, "ends_in_terminal", lambda _: True)
    reply = await say(runner, "sh echo $PPID")
    assert (int(reply.split()[-1]) != int(agent_pid)) == is_reloaded


@pytest.mark.parametrize("cause", sample_cases(["terminal", "restart"], every=2))
async def test_a_new_process_is_told_once_of_work_that_ended_before_it(
    runner, clock, monkeypatch, cause
):
    await start(runner, auto_continue=False)
    await end(clock, await say(runner, JOB))
    assert await read_late(runner, clock) == ENDED
    if cause == "terminal":
        monkeypatch.setattr(Session, "ends_in_terminal", lambda _: True)
    else:
        runner.channels = shutil.copytree(runner.channels, runner.folder / "after-kill")
        await start(runner, auto_continue=False)
    assert (await say(runner, "show prompt")).count(ENDED) == 1
    assert ENDED not in await say(runner, "show prompt")


@pytest.mark.suite("ci")
async def test_a_cleared_session_is_not_told_of_the_earlier_ones_work(runner, clock):
    await start(runner, auto_continue=False)
    await end(clock, await say(runner, JOB))
    assert await read_late(runner, clock) == ENDED
    await say(runner, "/clear")
    assert ENDED not in await say(runner, "show prompt")


@pytest.mark.suite("ci")
async def test_the_model_is_told_of_ended_work_although_the_disk_is_full(
    runner, clock, monkeypatch
):
    await start(runner, auto_continue=False)
    pid = await say(runner, JOB)
    with monkeypatch.context() as patch:
        patch.setattr(Channel, "write_record", Mock(side_effect=OSError(errno.ENOSPC, "full")))
        await end(clock, pid)
        assert await read_late(runner, clock) == ENDED
    assert ENDED in await say(runner, "show prompt")


def test_only_the_newest_notes_wait_for_the_prompt_and_none_twice(tmp_path):
    channel = Channel(tmp_path, "session")
    channel.create()
    notes = [f"job {number} ended" for number in range(pending_notes.NOTES_MAX + 2)]
    for note in [*notes, notes[-1]]:
        pending_notes.store_note(channel, note)
    assert pending_notes.take_notes(channel) == notes[2:]
