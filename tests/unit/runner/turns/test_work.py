"""An unfinished prompt's notice lists its tool calls, and claims no more than is known."""

import asyncio
import json
import os

import pytest

from corral.local.servers.wait import until_true
from corral.runner.acp.work.interruptions import Interruptions
from corral.runner.acp.work.work_log import WorkLog, WorkStore
from corral.runner.protocol.messages import Finished, Forget, Go, Kill, Progress, Query, RunState
from corral.runner.replies.redaction import Secrets
from corral.runner.runs.acp_run import AcpRun
from corral.runner.storage.directories import Channel
from tests.suites import sample_cases
from tests.unit.runner.runner_host import AGENT, WAIT_S

WEEK_S = 7 * 86_400
KEY = "sk-it's-a-secret-value"
UNKNOWN = "Started, result unknown"
DONE = {"sessionUpdate": "tool_call_update", "status": "completed"}


async def skip_to_slow_reports(clock):
    """From then on, a report names the latest call even if that has ended."""
    await clock.wait_for_timer(AcpRun._report_progress)
    clock.advance(15)


async def read_progress(runner, clock):
    async with clock.passing_timers(AcpRun._report_progress):
        return await runner.wait_for(Progress)


def start(command, **arguments):
    raw = {"command": command, **arguments}
    return {"sessionUpdate": "tool_call", "kind": "execute", "rawInput": raw}


def list_stored(runner):
    return [path.read_text() for path in runner.channels.glob("work-*/*/*")]


@pytest.mark.parametrize(
    ("events", "listed"),
    [
        ([start("a"), DONE, start("a"), DONE, start("a")], f"Finished: ran `a`. {UNKNOWN}: `a`."),
        ([start("a"), start("b"), DONE], f"Finished: ran `b`. {UNKNOWN}: `a`."),
        ([start("a"), "deny", DONE], ""),
        (["deny", start("a"), DONE, DONE], ""),
        (["allow", start("a"), DONE], "Finished: ran `a`."),
        (["allow", "deny", DONE], f"{UNKNOWN}: `a`."),
        ([start("a"), DONE | {"status": "failed"}, DONE], "Failed: `a`."),
        ([start("a"), DONE | {"rawOutput": {"metadata": {"exit": 1}}}], "Failed: `a`."),
        ([start("a", run_in_background=True), DONE], f"{UNKNOWN}: `a`."),
        ([start("a") | {"kind": "read"}, DONE], ""),
        ([start(["x" * 68, KEY, "y"])], f"{UNKNOWN}: `{'x' * 68} '[redacted]…`."),
        ([start("`a`\n\ud800")], f"{UNKNOWN}: `` `a`\\n\\ud800 ``."),
        (map(start, "0123456789"), f"{UNKNOWN}: `{'`, `'.join('23456789')}`, and 2 more."),
    ],
)
async def test_what_is_listed(runner, events, listed):
    work = WorkLog(Secrets({"HOME": str(runner.folder), "API_KEY": KEY}), runner.folder)
    for event in events:
        if isinstance(event, dict):
            work.update({"toolCallId": "1", **event})
        elif (call := work.block("1", start("a"))) and event == "allow":
            work.approve(call)
    assert work.commit().decode() == (listed and f"{listed} There may be more.")


async def test_a_preparation_is_a_safe_stop_only_until_its_prompt(tmp_path, blockbuster):
    blockbuster.deactivate()
    store = WorkStore(tmp_path / "work")
    work = WorkLog(Secrets({}), tmp_path)
    work.assign(store, "turn")
    work.mark_preparation()
    assert store.read_mark("turn").safe_stop_ms
    work.begin_prompt(Interruptions(Channel(tmp_path, "session")), may_continue=False)
    assert not store.read_mark("turn").safe_stop_ms


async def test_the_list_spans_questions_but_not_prompts(runner):
    await runner.start()
    await runner.say("tool edit old.py")
    assert list_stored(runner) == []
    steps = "tool edit app.py\nask execute rm\nask execute git push\nsh kill -9 $PPID"
    result = await runner.run(steps)
    for answer in ("no", "what?", "yes"):
        result = await runner.answer(result, answer)
    listed = f"Finished: edited `app.py`. {UNKNOWN}: `git push`. There may be more."
    assert (result.detail, result.work.decode()) == ("signal 9", listed)
    assert list_stored(runner) == [listed]


async def test_an_approved_call_is_stored_first_and_kept_until_forget(runner):
    await runner.start(permissions="allow")
    steps = f"ask execute deploy\nsh cat {runner.channels}/work-*/*/*"
    assert "`deploy`" in await runner.say(steps, commits=False)
    await runner.start()
    turn = f"{AGENT}.a2a.1.1-0"
    runner.table.handle(Query(((turn, 1),)))
    assert b"`deploy`" in (await runner.wait_for(RunState)).work
    runner.table.handle(Forget(turn, 1))
    assert list_stored(runner) == []


async def test_a_question_that_a_restart_closes_has_the_list(runner):
    await runner.start()
    question = await runner.run("tool edit app.py\nask execute deploy")
    runner.table.handle(Forget(question.approval, 1))
    await runner.start()
    result = await runner.answer(question, "yes")
    assert result.work == b"Finished: edited `app.py`. There may be more."


async def test_a_cancelled_question_leaves_no_list(runner):
    await runner.start()
    question = await runner.run("tool edit app.py\nask execute deploy")
    assert list_stored(runner)
    runner.table.handle(Kill(question.approval, 1, "cancel"))
    await until_true(lambda: not list_stored(runner), WAIT_S, "the list's erasure")


async def test_a_warm_turn_without_calls_flushes_nothing(runner, monkeypatch):
    await runner.start()
    await runner.say("tool edit app.py")
    flushed = []
    monkeypatch.setattr(os, "fsync", flushed.append)
    await runner.say("hello")
    assert flushed == []


@pytest.mark.suite("full")
async def test_a_stopped_runner_reports_the_batched_calls(runner):
    await runner.start()
    prepared = await runner.prepare("tool edit app.py\npause")
    runner.table.handle(Go(prepared.turn, 1))
    await until_true(lambda: list_stored(runner), WAIT_S, "the list")
    await runner.stop()
    runner.table.handle(Query(((prepared.turn, 1),)))
    assert b"edited `app.py`" in (await runner.wait_for(RunState)).work


SCRIPT = "for f in *.py; do\n  ruff check $f\ndone"
PURPOSE = f"Lint (all) with {KEY}"
GEMINI_DETAILS = {"content": {"type": "text", "text": f"[in a (b)] ({PURPOSE}) [background]"}}


@pytest.mark.parametrize(
    "fields",
    sample_cases(
        [
            {"rawInput": {"command": SCRIPT, "description": PURPOSE}},
            {"rawInput": {"command": SCRIPT, "description": " ", "command_description": PURPOSE}},
            {"content": [GEMINI_DETAILS]},
        ],
        every=3,
    ),
)
async def test_progress_describes_a_command_that_questions_and_lists_show(runner, clock, fields):
    call = {"toolCallId": "a", "kind": "execute", "title": SCRIPT, **fields}
    done = json.dumps(DONE | {"toolCallId": "a"})
    steps = f"call {json.dumps(call)}\npause\nupdate {done}\nDone.\npause\nerror failed"
    await runner.start(progress=True, environment={"API_KEY": KEY}, turn_timeout_s=WEEK_S)
    question = await runner.run(steps)
    assert SCRIPT.encode() in question.reply

    prepared = await runner.prepare("yes", approval=question.approval.encode())
    runner.table.handle(Go(prepared.turn, 1))
    await skip_to_slow_reports(clock)
    for text in (b"", b"Done."):  # while it runs, and after it
        while (report := await read_progress(runner, clock)).text != text:
            pass
        assert report.activity == b"Lint (all) with [redacted]"
        runner.resume_agent()
    work = (await runner.wait_for(Finished)).result.work
    assert b"ran `for f in" in work
    assert b"Lint" not in work


@pytest.mark.suite("full")
async def test_an_active_agent_is_reported_although_nothing_changes(runner, clock):
    await runner.start(progress=True, turn_timeout_s=WEEK_S)
    prepared = await runner.prepare("tool read app.py\npause\ntool read app.py\npause")
    runner.table.handle(Go(prepared.turn, 1))
    await skip_to_slow_reports(clock)
    report = await read_progress(runner, clock)
    assert report.activity == b"app.py"
    runner.resume_agent()
    assert await read_progress(runner, clock) == report
    runner.resume_agent()


@pytest.mark.suite("full")
async def test_a_call_that_a_timeout_aborts_is_not_finished(runner, clock):
    await runner.start(turn_timeout_s=777)
    question = await runner.run("ask execute deploy\nsh head -n 1\ntool execute deploy\npause")
    answer = asyncio.create_task(runner.answer(question, "yes"))
    await until_true(lambda: runner.decisions, WAIT_S, "a response")
    clock.advance(777)  # `head` waits for the runner's cancel
    result = await answer
    assert result.outcome == "timeout"
    assert result.work.decode() == f"{UNKNOWN}: `deploy`. There may be more."


async def test_a_call_that_the_agent_aborts_is_not_finished(runner):
    await runner.start(permissions="allow")
    prepared = await runner.prepare("ask execute deploy\nsh head -n 1\ntool execute deploy")
    runner.table.handle(Go(prepared.turn, 1))
    await until_true(lambda: runner.decisions, WAIT_S, "the approval")
    runner.table.handle(Kill(prepared.turn, 1, "cancel"))  # `head` waits for this
    assert (await runner.wait_for(Finished)).result.work.decode().startswith(UNKNOWN)


def test_a_list_that_nobody_collects_expires(tmp_path):
    WorkStore(tmp_path).write("turn", b"list")
    assert WorkStore(tmp_path).read("turn") == b"list"
    os.utime(tmp_path / "turn.txt", (0, 0))
    assert WorkStore(tmp_path).read("turn") == b""
