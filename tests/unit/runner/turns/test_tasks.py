"""Work and own turns name their task, and a stop ends all of that task and no other."""

import asyncio
import os
import signal

import pytest

from corral.core.clock import wall_ms
from corral.core.wire import work
from corral.core.wire.chats import Chat
from corral.core.wire.steering import STEER_ID
from corral.core.wire.work import Action, Query
from corral.local.servers.wait import until_async, until_true
from corral.runner.acp import agent_control
from corral.runner.acp.session import slash_commands
from corral.runner.acp.session.unfinished_tasks import NOTE
from corral.runner.protocol.messages import CHANNEL_BUSY, Finished, Go, Prepared, Refused
from corral.runner.replies.quiet import QUIET_REPLY
from tests.suites import sample_cases
from tests.unit.runner.runner_host import WAIT_S, prepare_request
from tests.unit.runner.turns.test_background_work import (
    CHANNEL,
    CLAUDE,
    MOVED,
    SLEEP,
    TIMER,
    ask,
    run_call,
    sdk_message,
    tool_response,
)
from tests.unit.runner.turns.test_stops import WORK, is_alive, stop

RUNNING = sdk_message(subtype="session_state_changed", state="running")
IDLE = sdk_message(subtype="session_state_changed", state="idle")


def name_task(task):
    return {"sender": b"ada", "channel": CHANNEL, "chat": Chat(task=task).encode().encode()}


async def start_command(runner, task, *steps):
    """Return the pid of a command that outlives its request."""
    return await runner.say("\n".join([run_call(task, SLEEP), *steps]), **name_task(task))


async def stop_task(runner, task):
    query = Query(Action.STOP_TASK, before_ms=wall_ms()).encode()
    chat = Chat(conversations=("chat",), task=task).encode().encode()
    report = await runner.say(query, sender=b"ada", chat=chat, approval=STEER_ID, session="query")
    return [entry.text for entry in work.decode_report(report)]


async def test_the_stop_of_a_task_ends_its_work_and_the_agents_reaction(runner, monkeypatch):
    is_cancelled = asyncio.Event()

    async def cancel_turn(_):
        is_cancelled.set()

    monkeypatch.setattr(agent_control.AgentControl, "cancel_turn", cancel_turn)
    await runner.start(command=CLAUDE, late_output=True)
    server = await start_command(runner, "server")
    wake = sdk_message(subtype="session_state_changed", state="running")
    tests = await start_command(runner, "tests", "end", wake)
    assert await stop_task(runner, "tests") == ["tests"]
    assert (is_alive(server), is_alive(tests)) == (True, False)
    runner.resume_agent()
    await asyncio.wait_for(is_cancelled.wait(), WAIT_S)


async def test_claudes_comment_on_a_stop_is_not_posted(runner):
    await runner.start(command=CLAUDE, late_output=True)
    await stop(runner, f"sh {WORK}\nend\nThe tests failed.\nrun deploy")
    runner.resume_agent()
    await until_true(lambda: runner.decisions, WAIT_S, "its reaction")
    await runner.stop()
    assert not list(runner.channels.glob("late-*/*/*"))


async def test_the_stop_of_a_running_retry_ends_the_work_of_earlier_attempts(runner):
    await runner.start(late_output=True)
    server = await start_command(runner, "server")
    tests = await start_command(runner, "tests")
    await stop(runner, f"sh {WORK}", **name_task("tests"))
    assert (is_alive(server), is_alive(tests)) == (True, False)


@pytest.mark.suite("ci")
async def test_a_failed_turn_of_its_own_names_the_task_whose_work_has_ended(runner):
    await runner.start(command=CLAUDE, late_output=True)
    tests = await start_command(runner, "tests")
    ended = sdk_message(subtype="task_notification", task_id="b", status="completed")
    failure = sdk_message(type="result", is_error=True, result="overloaded")
    await start_command(runner, "server", "end", ended, failure)
    os.kill(int(tests), signal.SIGKILL)
    await until_true(lambda: not is_alive(tests), WAIT_S, "the command's end")
    assert (await runner.continue_late()).result.failure.task == "tests"


async def test_only_another_task_is_told_to_leave_a_failed_one_alone(runner):
    await runner.start(auto_continue=True)
    await runner.run("error 529", **name_task("deploy"))
    assert NOTE not in await runner.say("show prompt", **name_task("deploy"))
    await runner.run("error 529", **name_task("delete"))
    await runner.start(auto_continue=True)
    assert NOTE in await runner.say("show prompt", **name_task("hello"))
    assert NOTE not in await runner.say("show prompt", **name_task("next"))


async def test_the_model_is_told_of_a_stop_before_an_earlier_tasks_timer_fires(runner, monkeypatch):
    told = runner.folder / "told"
    monkeypatch.setattr(agent_control, "STOP_NOTE", f"I will leave it.\nsync\ntouch {told}")
    await runner.start(command=CLAUDE, late_output=True, auto_continue=True)
    await runner.say(TIMER, **name_task("timer"))
    await runner.run("error 529", **name_task("push"))
    assert await stop_task(runner, "push") == []
    await until_true(told.exists, WAIT_S, "the note")
    assert await ask(runner, Action.LIST) == [("timer", "Every minute", "running")]
    assert await runner.say("next", **name_task("next")) == "next"
    assert not any(
        b'"completed"' in file.read_bytes() for file in runner.channels.glob("late-*/*/*")
    )


@pytest.mark.parametrize("is_automatic", sample_cases([True, False], every=2))
async def test_a_retry_learns_what_the_agent_has_done_since_the_failure(
    runner, clock, is_automatic
):
    clock.skip_waits(slash_commands, 2)
    await runner.start(command=CLAUDE, late_output=True, auto_continue=True)
    await start_command(runner, "server")
    await runner.run("error 529", **name_task("push"))
    own_turn = [RUNNING, run_call("git push"), "Pushed.", IDLE]
    await runner.say("\n".join(["/steps", "end", *own_turn]), **name_task("push"))
    assert (await runner.continue_late()).result.reply == b"Pushed."

    start_by_ms = wall_ms() + 60_000 if is_automatic else 0
    chat = Chat(task="push", retry=True, start_by_ms=start_by_ms).encode().encode()
    prompt = await runner.say("show prompt", **name_task("push") | {"chat": chat})
    assert "Finished: ran `git push`." in prompt
    assert "did not finish" not in prompt
    assert (QUIET_REPLY in prompt) == is_automatic
    assert "git push" not in await runner.say("show prompt", **name_task("push") | {"chat": chat})


@pytest.mark.parametrize("has_failed", [True, False])
async def test_a_message_waits_for_an_own_turn_and_fails_with_it_unsent(runner, has_failed):
    await runner.start(command=CLAUDE, late_output=True, auto_continue=True)
    ending = sdk_message(type="result", is_error=True, result="overloaded") if has_failed else "ok"
    began = runner.folder / "began"
    steps = ["end", RUNNING, "sync", f"touch {began}", "pause", ending, IDLE]
    await runner.say("\n".join(steps), **name_task("tests"))
    runner.resume_agent()
    await until_true(began.exists, WAIT_S, "the own turn")
    refused = await runner.prepare("push", **name_task("push"))
    assert refused.reason == CHANNEL_BUSY

    await runner.continue_late()
    request = prepare_request(refused.turn, prompt=b"push", **name_task("push"))

    async def is_accepted():
        runner.table.handle(request)
        return isinstance(await runner.wait_for(Prepared | Refused), Prepared)

    await until_async(is_accepted, WAIT_S, "the end of the own turn")
    runner.table.handle(Go(request.turn, 1))
    result = (await runner.wait_for(Finished)).result
    assert result.reply == (b"" if has_failed else b"push")
    assert (result.failure.nothing_ran, bool(result.failure.safe_stop_ms)) == (has_failed,) * 2


@pytest.mark.suite("ci")
async def test_a_command_that_the_agent_has_stopped_does_not_hide_the_next_one(runner):
    """The runner may look for the first one's processes only when the second one runs."""
    await runner.start(command=CLAUDE, late_output=True)
    steps = [run_call("preview", SLEEP, MOVED), tool_response("TaskStop", task_id="b")]
    await runner.say("\n".join([*steps, run_call("tests", MOVED)]), **name_task("tests"))
    assert await ask(runner, Action.LIST) == [("command", "tests", "running")]
