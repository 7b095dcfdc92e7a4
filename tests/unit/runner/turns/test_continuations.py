"""The runner affirms a safe stop only if no call runs or waiting can help, and guards a retry."""

import json
import os
from datetime import UTC, datetime, timedelta

import pytest

from corral.core.clock import wall_ms
from corral.core.wire.chats import Chat
from corral.local.servers.wait import until_true
from corral.runner.acp.session import forks
from corral.runner.acp.work import work_log
from corral.runner.acp.work.interruptions import Interruptions
from corral.runner.acp.work.shutdowns import CommandHistory
from corral.runner.protocol.messages import Go, Query, RunState
from corral.runner.replies.redaction import Secrets
from corral.runner.storage.directories import Channel
from corral.runner.supervision import reboots
from corral.runner.supervision.reboots import Shutdown
from corral.runner.vendors.registry import find_vendor
from tests.harness.agents.lab import write_script
from tests.unit.runner.runner_host import WAIT_S
from tests.unit.runner.turns.conftest import STUB
from tests.unit.runner.turns.updates import list_updates

CLAUDE = [*STUB, "claude-agent-acp", "0.117.1"]
CI = pytest.mark.suite("ci")
CRASH = "sh kill -9 $PPID"
START = "update " + json.dumps({"sessionUpdate": "tool_call", "toolCallId": "open", "kind": "read"})


def write_call(name="tool_call_update", **fields):
    meta = {"claudeCode": {"toolName": "Write"}}
    return "update " + json.dumps(
        {"sessionUpdate": name, "toolCallId": "w", "_meta": meta} | fields
    )


DRAFT = "\n".join([write_call("tool_call", rawInput={}), write_call(rawInput={"file_path": "a"})])
WRITTEN = write_call(rawInput={"file_path": "a", "content": ""})


@pytest.mark.parametrize(
    ("steps", "while_stopping", "obstacle"),
    [
        ("tool edit a", "", None),
        ("fail execute a\nthinking", "", None),
        (f"tool edit a\n{START}", "", "open_call"),
        ("fail execute a", "", "open_call"),
        (START.replace("read", "execute"), "", "command"),
        ("thinking", "", None),
        ("tool read a", "", None),
        (DRAFT, "", None),
        (f"{DRAFT}\n{WRITTEN}", "", "open_call"),
        (f"{START}\n{DRAFT}", "", "open_call"),
        ("tool edit a", START, "no_proof"),
        (DRAFT, WRITTEN, "open_call"),
    ],
)
async def test_a_prompt_may_be_continued_only_if_each_call_has_ended(
    tmp_path, blockbuster, steps, while_stopping, obstacle
):
    blockbuster.deactivate()
    claude = find_vendor(*CLAUDE[-2:])
    store = work_log.WorkStore(tmp_path / "work")
    work = work_log.WorkLog(Secrets({}), tmp_path)
    work.assign(store, "turn")
    work.begin_prompt(Interruptions(Channel(tmp_path, "session")), may_continue=True)
    for update in list_updates(steps):
        work.update(update, lacks_input=claude.lacks_input(update))
    for update in list_updates(while_stopping):
        work.observe(update, lacks_input=claude.lacks_input(update))
    work.commit()
    assert work.find_obstacle() == obstacle
    mark = store.read_mark("turn")
    assert (bool(mark.safe_stop_ms), mark.obstacle) == (obstacle is None, obstacle or "")


@pytest.mark.parametrize(
    ("shutdown", "command", "user", "age_s", "obstacle"),
    [
        (Shutdown.UNPLANNED, "make", "plain", 0, "shutdown"),
        (Shutdown.RESTART, "reboot", "admin", 0, None),
        (Shutdown.REBOOT, "make", "plain", 0, None),
        (Shutdown.REBOOT, "make; shutdown -r +5", "plain", 86_400, "reboot"),
        (Shutdown.REBOOT, "nixos-rebuild switch", "plain", 0, None),
        (Shutdown.REBOOT, "./upgrade", "admin", 29, "reboot"),
        (Shutdown.REBOOT, "./upgrade", "admin", 31, None),
        (Shutdown.REBOOT, "./upgrade", "sandboxed admin", 0, None),
        (Shutdown.SWITCH, "make", "plain", 0, None),
        (Shutdown.SWITCH, "systemctl start nixos-upgrade", "plain", 86_400, "shutdown"),
        (Shutdown.SWITCH, "./upgrade", "admin", 3599, "shutdown"),
        (Shutdown.SWITCH, "./upgrade", "admin", 3601, None),
    ],
)
def test_a_shutdown_forbids_a_retry_if_it_is_unplanned_or_may_be_the_agents_doing(
    clock, monkeypatch, shutdown, command, user, age_s, obstacle
):
    monkeypatch.setattr(reboots, "is_administrator", lambda: "admin" in user)
    clock.stop()
    history = CommandHistory()
    history.add(command)
    clock.advance(age_s)
    assert history.find_obstacle(shutdown, is_sandboxed="sandboxed" in user) == obstacle


@pytest.mark.parametrize(
    ("steps", "settings", "obstacle"),
    [
        ("tool edit a", {}, None),
        (DRAFT, {}, None),
        (f"{DRAFT}\n{WRITTEN}", {}, "open_call"),
        ("tool edit a", {"auto_continue": False}, ""),
        ("tool edit a", {"command": [*STUB, "claude-agent-acp", "0.49.0"]}, "no_proof"),
    ],
)
async def test_a_crash_is_a_safe_stop_only_between_calls(runner, steps, settings, obstacle):
    await runner.start(**{"command": CLAUDE, "auto_continue": True} | settings)
    result = await runner.run(f"{steps}\nsync\n{CRASH}")
    assert (result.outcome, bool(result.failure.safe_stop_ms)) == ("exit_nonzero", obstacle is None)
    assert result.failure.obstacle == (obstacle or "")
    assert not list(runner.channels.glob("work-*/*/*.settled.txt"))


async def test_an_earlier_command_that_still_runs_has_an_unknown_result(runner):
    await runner.start(command=CLAUDE, auto_continue=True)
    await runner.say("sh sleep 600 >/dev/null 2>&1 & echo $!")
    result = await runner.run(f"tool read a\nsync\n{CRASH}")
    assert (result.outcome, result.failure.safe_stop_ms) == ("exit_nonzero", 0)
    assert result.failure.obstacle == "background_work"


async def leave_command(runner):
    """Let a first request leave a command running, and return the step that kills it."""
    await runner.start(command=CLAUDE, auto_continue=True)
    pid = await runner.say("sh sleep 600 >/dev/null 2>&1 & echo $!")
    return f"sh kill {pid}; while grep -qs '^State:.[^Z]' /proc/{pid}/status; do :; done"


async def test_an_earlier_command_that_has_exited_is_no_obstacle(runner):
    end = await leave_command(runner)
    assert (await runner.run(f"{end}\nsync\ntool read a\nsync\n{CRASH}")).failure.safe_stop_ms


async def test_a_command_that_dies_with_its_agent_is_an_obstacle_before_the_exit_is_seen(runner):
    end = await leave_command(runner)
    result = await runner.run(f"tool read a\nsync\n{end}\nclose-output")
    assert (result.failure.safe_stop_ms, result.failure.obstacle) == (0, "background_work")


async def test_the_next_runner_trusts_only_a_mark_of_this_boot(runner):
    async def read_safe_stop():
        runner.table.handle(Query(((prepared.turn, 2),)))  # no run has this attempt
        return (await runner.wait_for(RunState)).failure.safe_stop_ms

    def list_marks():
        return list(runner.channels.glob("work-*/*/*.settled.txt"))

    await runner.start(command=CLAUDE, auto_continue=True)
    prepared = await runner.prepare(f"{DRAFT}\npause\n{WRITTEN}\npause")
    runner.table.handle(Go(prepared.turn, 1))
    [mark] = await until_true(list_marks, WAIT_S, "the mark")
    assert await read_safe_stop()
    mark.write_text("another boot")
    assert not await read_safe_stop()
    runner.resume_agent()
    await until_true(lambda: not list_marks(), WAIT_S, "the next call")
    runner.resume_agent()


@pytest.mark.parametrize(
    ("is_restart", "before", "meanwhile", "obstacle"),
    [
        (True, "tool edit a", "", ""),
        (True, START, "", "open_call"),
        (True, "tool edit a", START, "no_proof"),
        pytest.param(True, DRAFT, WRITTEN, "open_call", marks=CI),
        pytest.param(False, "tool edit a", "", "shutdown", marks=CI),
    ],
    ids=["restart", "in-call", "call-begins", "draft-ends", "stop"],
)
async def test_a_shutdown_is_a_safe_stop_only_in_a_restart_between_calls(
    runner, is_restart, before, meanwhile, obstacle
):
    ready = runner.folder / "ready"
    await runner.start(command=CLAUDE, auto_continue=True)
    prepared = await runner.prepare(f"{before}\nsync\nsh touch {ready}\nawait-cancel\n{meanwhile}")
    runner.table.handle(Go(prepared.turn, 1))
    await until_true(ready.exists, WAIT_S, "the first steps")
    if is_restart:
        runner.expect_restart()
    runner.table.stop()
    await until_true(lambda: not runner.table.unfinished, WAIT_S, "the shutdown")
    await runner.start(command=CLAUDE, auto_continue=True)
    runner.table.handle(Query(((prepared.turn, 1),)))
    failure = (await runner.wait_for(RunState)).failure
    assert (bool(failure.safe_stop_ms), failure.obstacle) == (not obstacle, obstacle)


@pytest.mark.parametrize(
    ("state", "step", "is_admin", "obstacle"),
    [
        ("stopping", "tool execute make", False, ""),
        ("running", "tool execute make", False, "shutdown"),
        pytest.param("stopping", START, False, "open_call", marks=CI),
        ("stopping", f"tool execute {'make; ' * 99}echo shutdown -r +5", False, "reboot"),
        pytest.param("stopping", "tool execute ./upgrade", True, "reboot", marks=CI),
    ],
    ids=["reboot", "service-only", "in-call", "named", "script"],
)
async def test_an_orderly_reboot_is_a_safe_stop_unless_the_agent_may_have_caused_it(
    runner, monkeypatch, state, step, is_admin, obstacle
):
    def read_marks():
        return [mark.read_text() for mark in runner.channels.glob("work-*/*/*.settled.txt")]

    write_script(runner.folder / "bin/systemctl", f"echo {state}")
    monkeypatch.setenv("PATH", str(runner.folder / "bin"))
    monkeypatch.setattr(reboots, "is_administrator", lambda: is_admin)
    marks_at_sync = []
    monkeypatch.setattr(os, "sync", lambda: marks_at_sync.extend(read_marks()))
    ready = runner.folder / "ready"
    await runner.start(command=CLAUDE, auto_continue=True)
    prepared = await runner.prepare(f"{step}\nsync\ntouch {ready}\nawait-cancel")
    runner.table.handle(Go(prepared.turn, 1))
    await until_true(ready.exists, WAIT_S, "the first steps")
    runner.check_for_reboot()
    runner.table.stop()
    await until_true(lambda: not runner.table.unfinished, WAIT_S, "the shutdown")
    await runner.start(command=CLAUDE, auto_continue=True)
    assert marks_at_sync == ([] if obstacle else [work_log.boot_id()])

    monkeypatch.setattr(work_log, "boot_id", lambda: "the next boot")
    runner.table.handle(Query(((prepared.turn, 1),)))
    failure = (await runner.wait_for(RunState)).failure
    assert (bool(failure.safe_stop_ms), failure.obstacle) == (not obstacle, obstacle)


@pytest.mark.parametrize(
    ("command", "obstacle"),
    [pytest.param("make", "", marks=CI), ("systemctl start --no-block nixos-upgrade", "shutdown")],
)
async def test_a_switch_is_a_safe_stop_unless_the_agent_may_have_caused_it(
    runner, monkeypatch, command, obstacle
):
    monkeypatch.setattr(reboots, "is_administrator", lambda: False)
    ready = runner.folder / "ready"
    await runner.start(command=CLAUDE, auto_continue=True)
    prepared = await runner.prepare(f"tool execute {command}\nsync\ntouch {ready}\nawait-cancel")
    runner.table.handle(Go(prepared.turn, 1))
    await until_true(ready.exists, WAIT_S, "the first steps")
    runner.expect_switch()
    runner.table.stop()
    await until_true(lambda: not runner.table.unfinished, WAIT_S, "the shutdown")
    await runner.start(command=CLAUDE, auto_continue=True)
    runner.table.handle(Query(((prepared.turn, 1),)))
    failure = (await runner.wait_for(RunState)).failure
    assert (bool(failure.safe_stop_ms), failure.obstacle) == (not obstacle, obstacle)


@CI
async def test_an_error_reports_progress_and_a_reset_although_a_command_runs(runner):
    await runner.start(auto_continue=True)
    reset = datetime.now(UTC).replace(second=0, microsecond=0) + timedelta(hours=1)
    meter = {"status": "exceeded", "resetsAt": reset.isoformat()}
    quota = "notify quota/status_update " + json.dumps({"pools": [{"meters": [meter]}]})
    server = "sh sleep 600 >/dev/null 2>&1 &"
    outage = await runner.run(f"{server}\ntool execute serve\n{quota}\nerror 529")
    assert (
        outage.failure.kind,
        outage.failure.made_progress,
        outage.failure.resets_at_ms,
    ) == ("server", True, 0)
    assert outage.failure.safe_stop_ms
    limit = await runner.run("error usage limit reached")
    assert (limit.failure.kind, limit.failure.made_progress) == ("usage_limit", False)
    assert limit.failure.resets_at_ms == reset.timestamp() * 1000
    assert limit.failure.safe_stop_ms


@CI
async def test_the_text_so_far_has_only_the_agents_words(runner):
    await runner.start(mcp_servers={"docs": {"url": "http://127.0.0.1:1"}})
    for steps, text in (("overloaded", b""), ("Half done.", b"Half done.")):
        failed = await runner.run(f"{steps}\nerror overloaded")
        assert failed.reply == text
        assert b"MCP server docs is not available" in failed.heard


async def test_a_retry_does_not_loosen_a_mode_that_was_chosen_since(runner):
    chat = Chat("room", retry=True, mode_changed=True).encode().encode()
    await runner.start(modes=["plan", "acceptEdits"])
    assert "now **plan**" in await runner.say("!mode plan", chat=chat)
    assert "stays **plan**" in await runner.say("!mode acceptEdits", chat=chat)
    assert "now **acceptEdits**" in await runner.say("!mode acceptEdits")


async def test_a_continuation_does_not_run_after_a_terminal_or_when_it_is_late(runner):
    async def send(left_ms):
        chat = Chat("room", start_by_ms=wall_ms() + left_ms)
        result = await runner.run("go on", chat=chat.encode().encode())
        assert (result.outcome == "failed") == (b"did not continue" in result.reply)
        return result.reply.decode()

    await runner.start(auto_continue=True)
    assert (await send(60_000)).strip() == "go on"
    assert "over an hour late" in await send(-1)
    await runner.start()
    assert "turned that off" in await send(60_000)
    await runner.start(auto_continue=True)
    forks.mark_lent(Channel(runner.channels, "00ff"))
    assert "opened in a terminal" in await send(60_000)


@CI
async def test_an_automatic_retry_brings_the_notes_that_its_short_notice_left_out(runner):
    chat = Chat("room", start_by_ms=wall_ms() + 60_000).encode().encode()
    await runner.start(auto_continue=True, mcp_servers={"docs": {"url": "http://127.0.0.1:1"}})
    assert (await runner.run("/clear !mode plan\nerror 529 overloaded")).failure.safe_stop_ms
    reply = await runner.say("!mode default\ngo on", chat=chat)
    for note in ("a new conversation", "MCP server docs", "The mode is"):
        assert reply.count(note) == 1, reply
    assert await runner.say("again", chat=chat) == "again"
