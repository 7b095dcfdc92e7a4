"""Follow-up turns and issue tasks run beside their chat, and only a reply reaches one."""

from dataclasses import replace
from unittest.mock import AsyncMock

import pytest

from corral.bridge.issues import endings
from corral.core.wire.issues import Obstacle
from corral.core.wire.pulls import EventKind
from tests.contract.bridge.ledger.chat import CAROL, DIRECT
from tests.contract.bridge.ledger.kit import BOB, ROOM
from tests.contract.bridge.ledger.test_automatic_retries import IDLE, make_due
from tests.contract.bridge.ledger.test_issue_tasks import FOREVER, SETTINGS, backlog
from tests.contract.bridge.ledger.test_pulls import PURGE, runner
from tests.unit.bridge.sample_events import in_thread, reply

__all__ = ["backlog", "runner"]
pytestmark = pytest.mark.suite("ci")
quick = pytest.mark.suite("quick")
RUNNING = "SELECT count(*) = $1 FROM bridge_delegations WHERE state = 'awaiting_task'"


async def report(chat, runner, room=DIRECT, number=12):
    """Let a follow-up turn end, and return its report's event."""
    await runner.settle(f"check{number}", number=number)
    return (await chat.wait_for_post(f"mended check{number}", room))["event_id"]


@quick
async def test_follow_up_turns_run_side_by_side_and_hold_up_no_message(chat, runner):
    runner.scripts |= {"one": "task inf one", "two": "task inf two"}
    await chat.start(order="conversation", concurrency=4)
    await runner.request()
    await runner.emit("one")
    await runner.emit("later")
    await runner.emit("two", number=13)
    await chat.wait_for_row(RUNNING, 2)
    assert await chat.ask("reply mine", room=DIRECT) == "answered"
    assert sorted(runner.events) == ["one", "two"]
    chat.agent.finish()
    await chat.wait_for_row(IDLE)
    assert runner.events[2:] == ["later"]


async def test_in_a_rooms_one_queue_messages_pass_turns_that_have_not_begun(chat, runner):
    runner.scripts["one"] = "task inf one"
    await chat.start()
    await runner.request()
    await runner.emit("one")
    await chat.wait_for_row(RUNNING, 1)
    await runner.emit("two", number=13)
    await runner.emit("three", number=13)
    await chat.write("reply mine", room=DIRECT)
    chat.agent.finish()
    await chat.wait_for_row(IDLE)
    assert chat.prompts[2:] == ["reply mine", "reply mended two", "reply mended three"]


async def test_a_bare_stop_means_the_request_that_runs_in_the_chat(chat, runner):
    runner.scripts["one"] = "task inf one"
    await chat.start(order="conversation")
    await runner.request()
    await runner.emit("one")
    request = await chat.write("task inf mine", room=DIRECT)
    await chat.wait_for_row(RUNNING, 2)
    await chat.write("stop", room=DIRECT)
    assert await chat.outcome(request) == "task_canceled"
    await chat.wait_for_row(RUNNING, 1)


@quick
@pytest.mark.parametrize("relation", [reply, in_thread])
async def test_a_reply_continues_the_conversation_of_its_report(chat, runner, relation):
    await chat.start()
    await runner.request()
    first = await report(chat, runner)
    await report(chat, runner, number=13)
    await chat.write("!new", room=DIRECT)
    await chat.ledger.execute(PURGE)
    await chat.ask("reply yes, do that", room=DIRECT, **relation(first))
    answer = await chat.wait_for_post("yes, do that", DIRECT)
    assert answer["content"]["body"].startswith("Pull request 12:")
    await chat.ask("!diff", room=DIRECT, **reply(answer["event_id"]))
    await chat.ask("reply mine", room=DIRECT)
    *replies, mine = chat.agent.sends[-3:]
    for sent in replies:
        assert sent.context_id == runner.turns[0].context_id
        assert (sent.chat.unprompted, sent.chat.one_off) == (False, True)
        assert (sent.chat.pull, sent.chat.lineage) == ("", "")
    assert mine.context_id not in [turn.context_id for turn in runner.turns]


@pytest.mark.parametrize("case", ["notice", "new", "project", "merged", "guest"])
async def test_some_replies_stay_in_the_chat(chat, runner, case):
    await chat.start()
    await runner.request()
    target = await report(chat, runner)
    if case == "notice":
        await runner.settle("calm", EventKind.NOTICE)
        target = (await chat.wait_for_post("News calm", DIRECT))["event_id"]
    if case == "merged":
        await runner.settle("merged", EventKind.ENDED)
    if case == "guest":
        await chat.deliver(chat.server.set_member(DIRECT, CAROL))
        await chat.wait_for_post("no longer a direct chat", DIRECT)
    text = {"new": "!new reply x", "project": "!project other"}.get(case, "reply x")
    await chat.ask(text, room=DIRECT, **reply(target))
    assert chat.agent.sends[-1].context_id != runner.turns[0].context_id
    assert not chat.agent.sends[-1].chat.one_off


async def test_a_failed_reply_is_retried_in_its_conversation(chat, runner):
    await chat.start()
    await runner.request()
    target = await report(chat, runner)
    await chat.ask("fail command,ok", room=DIRECT, **reply(target))
    assert await chat.ask("!retry", room=DIRECT) == "answered"
    assert chat.agent.sends[-1].context_id == runner.turns[0].context_id


async def test_a_colleague_stops_only_their_own_reply(chat, runner):
    await chat.start()
    await runner.request(room=ROOM)
    target = await report(chat, runner, ROOM)
    request = await chat.write("task inf x", BOB, **reply(target))
    await chat.wait_for_row(RUNNING, 1)
    await chat.write("!stop", BOB, **reply(target))
    await chat.wait_for_post("conversation of pull request 12")
    assert await chat.outcome(request) == "task_canceled"
    await runner.settle("later")
    assert runner.events == ["check12", "later"]


async def test_stop_all_names_what_it_stops(chat, runner):
    runner.scripts["one"] = "task inf one"
    await chat.start(order="conversation", concurrency=4)
    await runner.request(room=ROOM)
    await runner.emit("one")
    await runner.emit("queued")
    await chat.write("@scout task inf mine")
    await chat.write("@scout reply waiting")
    other = await chat.write("@scout reply of Bob", BOB)
    await chat.wait_for_row(RUNNING, 2)
    await chat.write("!stop all", **reply(other))
    text = (await chat.wait_for_post("Stopped the work"))["content"]["body"]
    assert all(name in text for name in ("pull request 12", "task inf mine", "reply waiting"))
    assert await chat.outcome(other) == "answered"
    await chat.wait_for_row(IDLE)
    assert runner.events == ["one"]
    assert "reply waiting" not in chat.prompts
    await chat.write("!stop all")
    await chat.wait_for_post("no open request")


async def list_states(chat):
    rows = await chat.ledger.fetch("SELECT state, reason FROM bridge_issues ORDER BY number")
    return [row["reason"] or row["state"] for row in rows]


async def start_tasks(chat, backlog, room=DIRECT, **fields):
    """Issues 1 and 2 run, and 3 waits. Return the first one's placeholder."""
    backlog.scripts = dict.fromkeys((1, 2, 3), FOREVER)
    await chat.start(**SETTINGS, placeholder_after_s=0.01)
    await backlog.accept(1, 2, 3, room_id=room, **fields)
    await chat.wait_for_row(RUNNING, 2)
    return (await chat.wait_for_post("Issue 1:", room))["event_id"]


@quick
async def test_a_bare_stop_leaves_issue_tasks_to_stop_all(chat, backlog):
    await start_tasks(chat, backlog)
    request = await chat.write("task inf mine", room=DIRECT)
    await chat.wait_for_row(RUNNING, 3)
    for text in ("stop", "!new", "stop", "!stop"):
        await chat.write(text, room=DIRECT)
        assert await chat.outcome(request) == "task_canceled"
    await chat.wait_for(lambda: len(backlog.list_posts("3 issue tasks go on")) == 3, "the hints")
    assert await list_states(chat) == ["running", "running", "waiting"]
    await chat.write("!stop all", room=DIRECT)
    await chat.wait_for_post("Stopped issues 1, 2, 3.", DIRECT)
    await backlog.settle()
    assert await list_states(chat) == ["stopped"] * 3
    assert sorted(backlog.numbers) == [1, 2]


async def test_a_stop_in_their_thread_picks_no_issue_task(chat, backlog):
    root = chat.add_message("the backlog")["event_id"]
    await start_tasks(chat, backlog, ROOM, thread_root=root)
    await chat.write("!stop", **in_thread(root))
    await chat.wait_for_post("3 issue tasks go on")
    assert await chat.count_controls("cancel") == 0


@pytest.mark.parametrize("word", ["!stop", "stop"])
async def test_a_stop_in_reply_ends_that_issue_task_alone(chat, backlog, word):
    first = await start_tasks(chat, backlog, ROOM)
    await chat.write(word, BOB, **reply(first))
    await chat.wait_for_post("Issue 1: nothing was stopped")
    await chat.write(word, **reply(first))
    await chat.wait_for_post("Issue 1: stopped")
    await backlog.see_started(1, 2, 3)
    assert await list_states(chat) == ["stopped", "running", "running"]
    await chat.write(word, **reply(first))
    await chat.wait_for_post("Issue 1: its task has already ended")
    assert not chat.find_posts("go on")


async def test_a_stop_between_two_starts_is_final(chat, backlog, monkeypatch):
    backlog.scripts[1] = Obstacle.NO_CLONE
    await chat.start(**SETTINGS)
    with monkeypatch.context() as patch:
        patch.setattr(endings, "settle_tasks", AsyncMock())
        await backlog.accept(1)
        await chat.wait_for_row("SELECT count(terminal_at) = 1 FROM bridge_delegations")
        await chat.write("!stop all", room=DIRECT)
        await chat.wait_for_post("Stopped issue 1.", DIRECT)
    await backlog.settle()
    assert (await list_states(chat), backlog.numbers) == (["stopped"], [1])


async def test_commands_in_reply_reach_the_running_issue_task(chat, backlog):
    chat.agent.card_answer = replace(chat.agent.card_answer, steering=True)
    first = await start_tasks(chat, backlog)
    context_id = await chat.ledger.fetchval("SELECT context_id FROM bridge_issues WHERE number = 1")
    for count, text in enumerate(("!diff", "!usage", "!now reply use the other file"), 2):
        await chat.write(text, room=DIRECT, **reply(first))
        await chat.wait_for(lambda count=count: len(backlog.list_posts("Issue 1:")) == count, text)
        sent = chat.agent.sends[-1]
        assert (sent.context_id, sent.chat.steer) == (context_id, True)


async def test_a_reply_continues_an_issue_task_that_has_ended(chat, backlog):
    await chat.start(**SETTINGS)
    await backlog.accept(1, 2)
    await backlog.settle()
    await chat.ledger.execute(PURGE)
    result = await chat.wait_for_post("Issue 1:", DIRECT)
    backlog.scripts[1] = "fail limit,ok"
    await chat.write("yes, do that", room=DIRECT, **reply(result["event_id"]))
    await make_due(chat)
    answer = await chat.wait_for_post("all done", DIRECT)
    assert answer["content"]["body"].startswith("Issue 1:")
    turns = [sent for sent in backlog.sent if sent.chat.issue.number == 1]
    assert [sent.chat.issue.starts for sent in turns] == [True, False, False]
    assert len({sent.context_id for sent in turns}) == 1


async def test_a_tasks_cost_includes_the_replies_to_it(chat, backlog):
    await chat.start(**SETTINGS)
    await backlog.accept(1, 2)
    await backlog.settle()
    result = await chat.wait_for_post("Opened it.", DIRECT)
    await chat.ask("And the tests?", room=DIRECT, **reply(result["event_id"]))
    await chat.ledger.execute(PURGE)
    await chat.write("!issues", room=DIRECT)
    assert await chat.wait_for_post("2 issues, $1.50", DIRECT)
    number = result["content"]["body"].partition(":")[0].split()[-1]
    await chat.write(f"!issues {number}", room=DIRECT)
    assert await chat.wait_for_post("with replies and follow-up turns: $1.00", DIRECT)
