"""Work and own turns name their task, and a stop ends all of that task and no other."""

import asyncio
import os
import signal

from corral.core.clock import wall_ms
from corral.core.wire import work
from corral.core.wire.chats import Chat
from corral.core.wire.steering import STEER_ID
from corral.core.wire.work import Action, Query
from corral.local.servers.wait import until_true
from corral.runner.acp.agent_control import AgentControl
from corral.runner.acp.session.unfinished_tasks import NOTE
from tests.unit.runner.runner_host import WAIT_S
from tests.unit.runner.turns.test_background_work import (
    CHANNEL,
    CLAUDE,
    SLEEP,
    run_call,
    sdk_message,
)
from tests.unit.runner.turns.test_stops import WORK, is_alive, stop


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

    monkeypatch.setattr(AgentControl, "cancel_turn", cancel_turn)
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
