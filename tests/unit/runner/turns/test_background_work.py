"""Work outside a prompt is listed, can be stopped, and is finished only once that is reported."""

import asyncio
import json
import os
import signal

import pytest

from corral.core.clock import wall_ms
from corral.core.wire import work
from corral.core.wire.chats import Chat
from corral.core.wire.steering import STEER_ID
from corral.core.wire.work import Action, Query
from corral.local.servers.wait import until_true
from corral.runner.acp.session import slash_commands
from corral.runner.protocol.messages import Finished, Go, Late
from corral.runner.replies.quiet import QUIET_REPLY
from corral.runner.supervision import termination
from corral.runner.vendors import claude, claude_work, codex
from tests.suites import sample_cases
from tests.unit.runner.runner_host import WAIT_S
from tests.unit.runner.turns.conftest import STUB
from tests.unit.runner.turns.test_stops import WORK, is_alive, stop

CLAUDE = [*STUB, claude.NAME, "0.117.1"]
CODEX = [*STUB, codex.NAME, "2.14.1"]
SLEEP = "sh sleep 600 >/dev/null 2>&1 & echo $!"
CHANNEL = b"chat"


def update(name="tool_call_update", **fields):
    return "update " + json.dumps({"sessionUpdate": name, "toolCallId": "call", **fields})


def run_call(command, *steps):
    start = update("tool_call", kind="execute", rawInput={"command": command})
    return "\n".join([start, *steps, update(status="completed")])


def tool_response(tool, **response):
    return update(_meta={"claudeCode": {"toolName": tool, "toolResponse": response}})


def sdk_message(**message):
    return f"notify {claude_work.SDK_MESSAGE} {json.dumps({'message': message})}"


def subagent(activity):
    raw = {"agentThreadId": "t", "agentPath": "/main/helper", "activityKind": activity}
    return update("tool_call", title=activity, status="completed", rawInput=raw)


TIMER = tool_response("CronCreate", id="t", humanSchedule="Every minute")
MOVED = tool_response("Bash", backgroundTaskId="b")


async def say(runner, text, sender=b"ada"):
    return await runner.say(text, sender=sender, channel=CHANNEL)


async def ask(runner, action, sender=b"ada", conversation="chat", **fields):
    """Return the kind, text and fate of each item in the report."""
    query = Query(action, **{"before_ms": wall_ms(), **fields}).encode()
    chat = Chat(conversations=(conversation,)).encode().encode()
    report = await runner.say(query, sender=sender, chat=chat, approval=STEER_ID, session="query")
    return [(one.kind, one.text, one.fate) for one in work.decode_report(report)]


@pytest.mark.parametrize(
    ("command", "steps", "heading"),
    sample_cases(
        [
            (CLAUDE, run_call("job"), "Finished"),
            (CLAUDE, run_call("job", SLEEP), "Started, result unknown"),
            (CLAUDE, run_call("job", MOVED), "Started, result unknown"),
            (
                CLAUDE,
                run_call("job", MOVED)
                + "\n"
                + sdk_message(subtype="task_notification", task_id="b", status="completed"),
                "Finished",
            ),
            (CODEX, subagent("started"), "Started, result unknown"),
            (CODEX, f"{subagent('started')}\n{subagent('completed')}", "Finished"),
        ],
        every=4,
    ),
    ids=["plain", "outlived", "moved", "reported", "subagent", "subagent-ended"],
)
async def test_a_call_is_finished_only_once_its_work_has_ended(runner, command, steps, heading):
    await runner.start(command=command, auto_continue=True)
    result = await runner.run(f"{steps}\nsync\nsh kill -KILL $PPID")
    assert result.outcome == "exit_nonzero"
    assert result.work.decode().partition(":")[0] == heading
    assert ("Finished" in result.work.decode()) == (heading == "Finished")
    assert bool(result.failure.safe_stop_ms) == (heading == "Finished")


async def test_a_stop_ends_only_its_senders_earlier_work_in_that_conversation(runner):
    await runner.start(late_output=True, environment={"API_KEY": "hunter2-secret"})
    before_ms = wall_ms() - 1
    adas = await say(runner, run_call("serve --key hunter2-secret", SLEEP))
    bobs = await say(runner, run_call("watch", SLEEP), b"bob")
    listed = [text for _, text, _ in await ask(runner, Action.LIST)]
    assert listed == ["serve --key [redacted]", "watch"]

    assert await ask(runner, Action.STOP, conversation="other") == []
    assert await ask(runner, Action.STOP, before_ms=before_ms) == []
    assert await ask(runner, Action.STOP, b"bob") == [("command", "watch", "ended")]
    assert is_alive(adas)
    assert not is_alive(bobs)
    assert len(await ask(runner, Action.STOP, b"bob", everyone=True)) == 1
    assert not is_alive(adas)


async def test_a_timer_ends_with_its_program_and_no_later_process_revives_it(runner):
    await runner.start(command=CLAUDE, late_output=True, environment={"PROGRAM": "--input-format"})
    server = await say(runner, f"{run_call('serve', SLEEP)}\n{TIMER}")
    program = await say(runner, "show program")
    assert "DISABLE_CRON" not in await say(runner, "show _meta")

    assert await ask(runner, Action.STOP_LOOPS) == [("timer", "Every minute", "ended")]
    await until_true(lambda: not is_alive(program), WAIT_S, "the program's end")
    assert "DISABLE_CRON" in await say(runner, "show _meta")
    assert is_alive(server)
    assert "will not fire, because timers are off" in await say(runner, TIMER)
    assert await ask(runner, Action.STOP) == [("command", "serve", "ended")]
    assert not is_alive(server)


async def test_a_goal_is_cleared_at_a_stop_and_paused_in_a_restored_session(runner, clock):
    clock.skip_waits(slash_commands, 2)
    await runner.start(command=CODEX, late_output=True)
    clock.stop()  # a goal that starts no turn expires after five seconds
    await say(runner, "/goal pass the tests", b"bob")
    async with clock.passing_timers(termination):
        await stop(runner, f"sh {WORK}")  # another person's request
    await say(runner, "hello")
    assert runner.decisions == []
    report = asyncio.create_task(ask(runner, Action.STOP, b"bob"))
    await until_true(lambda: runner.decisions, WAIT_S, "the goal's end")
    clock.resume()
    assert await report == [("goal", "pass the tests", "ended")]
    assert runner.decisions == ["goal-clear"]
    await say(runner, "hello")
    assert runner.decisions == ["goal-clear", "goal-pause"]


async def test_the_death_of_the_program_is_the_death_of_the_agent(runner, monkeypatch):
    settings = {"auto_continue": True, "environment": {"PROGRAM": "app-server"}}
    await runner.start(command=CODEX, late_output=True, **settings)
    program = int(await say(runner, "show program"))
    runner.table.handle(Go((await runner.prepare("tool edit a\npause\nerror lost")).turn, 1))
    await until_true(lambda: list(runner.channels.rglob("*.settled.txt")), WAIT_S, "the call")
    os.kill(program, signal.SIGKILL)
    await until_true(lambda: not is_alive(program), WAIT_S, "the program's end")
    runner.resume_agent()
    result = (await runner.wait_for(Finished)).result
    assert (result.outcome, bool(result.failure.safe_stop_ms)) == ("exit_nonzero", True)

    program = int(await say(runner, f"{subagent('started')}\nshow program"))
    os.kill(program, signal.SIGKILL)
    notice = (await runner.wait_for(Late)).result
    assert (notice.outcome, notice.detail) == ("background_stopped", "the agent exited")
    assert b"result unknown: the subagent `helper`" in notice.work
    assert "the subagent `helper`" in await say(runner, "show prompt")


@pytest.mark.suite("ci")
async def test_an_error_in_a_turn_of_its_own_is_a_failure_and_no_report(runner):
    await runner.start(command=CLAUDE, late_output=True, auto_continue=True)
    error = "You've hit your limit"
    await say(runner, f"end\n{error}\n{sdk_message(type='result', is_error=True, result=error)}")
    notice = (await runner.continue_late()).result
    assert (notice.outcome, notice.reply) == ("agent_error", b"")
    assert "usage limit" in notice.detail
    assert notice.failure.safe_stop_ms


@pytest.mark.suite("ci")
async def test_such_an_error_during_a_prompt_follows_the_reply(runner):
    await runner.start(command=CLAUDE, late_output=True)
    origin = {"kind": "task-notification"}
    failure = sdk_message(type="result", is_error=True, result="overloaded", origin=origin)
    assert await say(runner, f"I will push.\noverloaded\n{failure}") == "I will push."
    notice = (await runner.wait_for(Late)).result
    assert (notice.outcome, notice.failure.kind, notice.failure.safe_stop_ms) == (
        "agent_error",
        "server",
        0,
    )


async def test_turns_that_post_nothing_still_reach_the_producer(runner, clock):
    await runner.start(command=CLAUDE, late_output=True)
    states = ["running", "idle", "running"]
    turns = [sdk_message(subtype="session_state_changed", state=state) for state in states]
    await say(runner, "\n".join(["end", *turns]))
    clock.advance(15)
    silence = (await runner.continue_late()).result
    assert (silence.reply, silence.facts["own_turns"]) == (QUIET_REPLY.encode(), 2)


@pytest.mark.suite("ci")
async def test_a_failed_request_gets_no_second_notice_for_a_turn_that_did_nothing(runner):
    """Claude starts such a turn if a command has ended while its model was unavailable."""
    await runner.start(command=CLAUDE, late_output=True)
    states = [sdk_message(subtype="session_state_changed", state=s) for s in ("idle", "running")]
    runner.table.handle(Go((await runner.prepare("\n".join([*states, "error 529"]))).turn, 1))
    assert (await runner.wait_for(Finished | Late)).result.outcome == "agent_error"
    runner.table.handle(Go((await runner.prepare("next")).turn, 1))
    assert (await runner.wait_for(Finished | Late)).result.outcome == "completed"


@pytest.mark.parametrize(
    ("server", "is_asked", "obstacle"),
    [("", True, ""), ("", False, "open_call"), (SLEEP, True, "background_work")],
    ids=["stopped", "lost", "survives"],
)
async def test_work_that_the_agent_has_stopped_is_no_obstacle(runner, server, is_asked, obstacle):
    await runner.start(command=CLAUDE, auto_continue=True)
    steps = [
        run_call("serve", server, MOVED),
        sdk_message(subtype="task_notification", task_id="b", status="stopped"),
        tool_response("TaskStop", task_id="b") if is_asked else "",
    ]
    result = await runner.run("\n".join([*steps, "sync", "sh kill -KILL $PPID"]))
    assert (result.failure.obstacle, bool(result.failure.safe_stop_ms)) == (obstacle, not obstacle)
    assert (b"Stopped by the agent: `serve`" in result.work) == (not obstacle)


@pytest.mark.suite("ci")
async def test_a_stopped_command_is_seen_to_exit_without_a_further_call(runner):
    file = runner.folder / "pid"
    await runner.start(command=CLAUDE, auto_continue=True)
    steps = [run_call("serve", f"{SLEEP} >{file}", MOVED), tool_response("TaskStop", task_id="b")]
    steps += ["sync", f"sh kill $(cat {file})", f"touch {file}.killed", "await-cancel"]
    runner.table.handle(Go((await runner.prepare("\n".join(steps))).turn, 1))
    await until_true(file.with_suffix(".killed").exists, WAIT_S, "the stop")
    await until_true(lambda: list(runner.channels.rglob("*.settled.txt")), WAIT_S, "the mark")


@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize("cause", sample_cases(["turn", "helper"], every=2))
async def test_a_restart_reports_no_work_that_never_was(runner, cause, is_killed):
    """Claude's `idle` follows its response, and it runs programs of its own, such as git."""
    idle = sdk_message(subtype="session_state_changed", state="idle")
    steps = [idle, idle.replace("idle", "running")] if cause == "turn" else [SLEEP]
    read = runner.folder / "read"
    await runner.start(command=CLAUDE, late_output=True)
    await say(runner, "\n".join([*steps, "hello", "end", idle, "sync", f"touch {read}"]))
    runner.resume_agent()
    await until_true(read.exists, WAIT_S, "the turn's end")
    if not is_killed:
        await runner.stop()
    assert not list(runner.channels.glob("late-*/*/*"))
    assert not list(runner.channels.glob("*.work"))
