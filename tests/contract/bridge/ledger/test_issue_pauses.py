"""A budget pauses a running issue task, which goes on by itself unless it is stopped."""

from dataclasses import replace
from datetime import UTC, datetime

import pytest

from corral.bridge import ports
from corral.bridge.budgets import Budgets, format_time
from corral.bridge.ledger.issue_tasks import issues
from corral.bridge.ledger.issue_tasks.issues import Acceptance
from corral.bridge.ledger.queue import unprompted
from corral.core.wire import work
from corral.core.wire.costs import TaskCost
from corral.core.wire.issues import Obstacle
from tests.contract.bridge.ledger.chat import DIRECT
from tests.contract.bridge.ledger.kit import ALICE
from tests.contract.bridge.ledger.test_automatic_retries import WAITING as RETRY_WAITS
from tests.contract.bridge.ledger.test_automatic_retries import make_due
from tests.contract.bridge.ledger.test_budgets import ZONE
from tests.contract.bridge.ledger.test_issue_tasks import DUE, FOREVER, SETTINGS, backlog
from tests.harness.bridge.peers import OneTask
from tests.unit.bridge.sample_events import reply

__all__ = ["backlog"]
pytestmark = pytest.mark.suite("ci")
quick = pytest.mark.suite("quick")
PAUSED = "so I paused this task"
WAITS = "SELECT state = 'waiting' AND due_at > now() FROM bridge_issues WHERE number = 1"
NEXT_DAY = "UPDATE bridge_usage SET starts_at = starts_at - interval '1 day'"


@pytest.fixture(autouse=True)
def totals(monkeypatch):
    """By an issue's number: the total in micros that its running task shows."""
    micros = {}

    def view(task, plain=OneTask.view):
        chat = task.submission.chat
        if not (chat and chat.issue and chat.issue.number in micros):
            return plain(task)
        total = TaskCost(chat.task, micros[chat.issue.number])
        return replace(plain(task), task_cost=total, actions="Finished: ran `make`.")

    monkeypatch.setattr(OneTask, "view", view)
    return micros


async def pause(chat, backlog, totals, budget="unprompted_budget", **fields):
    """Let the task of issue 1 use up a budget, and return the notice of its pause."""
    backlog.scripts[1] = FOREVER
    totals[1] = 1_000_000
    await chat.start(**SETTINGS, time_zone=ZONE, **{budget: {"cost": 1}})
    await backlog.accept(1, **{"by_label": budget == "unprompted_budget"} | fields)
    notice = await chat.wait_for_post(PAUSED, DIRECT)
    await chat.wait_for_row(WAITS)
    return notice


async def begin_next_day(chat):
    await chat.ledger.execute(NEXT_DAY)
    await chat.ledger.execute(DUE)


async def list_issues(chat):
    command = await chat.write("!issues all", room=DIRECT)
    return (await chat.wait_for_post(command, DIRECT))["content"]["body"]


@quick
async def test_a_paused_task_goes_on_in_its_conversation_with_its_cap(chat, backlog, totals):
    notice = await pause(chat, backlog, totals, instructions="Be brief.")
    _, reset = Budgets(time_zone=ZONE).day_of(datetime.now(UTC))
    until = f"until {format_time(reset, ZONE)}"
    assert until in notice["content"]["body"]
    assert "ran `make`" in notice["content"]["body"]
    assert "!retry" not in notice["content"]["body"]
    assert len(backlog.list_posts()) == 1
    assert f"- 1: paused {until}" in await list_issues(chat)

    del backlog.scripts[1]
    await begin_next_day(chat)
    await backlog.settle()
    first, second = backlog.sent
    assert (second.context_id, second.chat.task) == (first.context_id, first.chat.task)
    assert not second.chat.grant
    assert (second.chat.issue.starts, second.chat.issue.continues) == (True, True)
    assert "a command may have been cut off" in second.text
    assert second.text.endswith("Be brief.")
    assert "- 1: [pull request 101]" in backlog.list_posts("Summary for")[0]["body"]


@pytest.mark.parametrize("budget", ["agent_budget", "sender_budget"])
async def test_a_task_is_paused_each_day_even_after_a_week(chat, backlog, totals, budget):
    await pause(chat, backlog, totals, budget)
    await chat.ledger.execute("UPDATE bridge_issues SET accepted_at = now() - interval '8 days'")
    await chat.ledger.execute("DELETE FROM bridge_delegations")
    totals[1] = 1_500_000
    await begin_next_day(chat)
    await chat.wait_for_row("SELECT cost = 1.5 FROM bridge_task_costs")
    assert "$1.50\n\n**Running**\n- 1: running" in await list_issues(chat)
    totals[1] = 2_000_000
    await chat.wait_for(lambda: len(backlog.list_posts(PAUSED)) == 2, "the second pause")
    await chat.wait_for_row(WAITS)
    await begin_next_day(chat)
    await backlog.see_started(1, 1, 1)
    assert len({sent.chat.task for sent in backlog.sent}) == 1


async def test_the_unprompted_budget_pauses_no_task_of_a_command(chat, backlog, totals):
    backlog.scripts[2] = FOREVER
    totals[2] = 5_000_000
    await chat.start(**SETTINGS, unprompted_budget={"cost": 1})
    await backlog.accept(2)
    await chat.wait_for_row("SELECT cost FROM bridge_delegations")
    await pause(chat, backlog, totals)
    assert "- 2: running" in await list_issues(chat)
    assert len(chat.agent.cancels) == 1


@pytest.mark.parametrize("command", [pytest.param("!stop", marks=quick), "!stop all"])
async def test_a_stop_ends_a_paused_task_and_its_follow_ups(chat, backlog, totals, command):
    notice = await pause(chat, backlog, totals)
    relation = reply(notice["event_id"]) if command == "!stop" else {}
    await chat.write(command, room=DIRECT, **relation)
    await backlog.settle()
    await begin_next_day(chat)
    await backlog.see_started(1)
    assert "- 1: stopped" in await list_issues(chat)
    stopped = await chat.ledger.fetchval("SELECT task FROM bridge_stopped_tasks")
    assert stopped == backlog.sent[0].chat.task
    assert await backlog.accept(1) == [Acceptance.CONTINUED]


async def test_a_bare_stop_says_how_to_end_a_paused_task(chat, backlog, totals):
    await pause(chat, backlog, totals)
    await chat.write("!stop", room=DIRECT)
    await chat.wait_for_post("1 issue task goes on. To stop one, reply", DIRECT)
    assert "- 1: paused until" in await list_issues(chat)


async def test_a_task_whose_issue_was_closed_meanwhile_does_not_go_on(chat, backlog, totals):
    await pause(chat, backlog, totals)
    backlog.scripts[1] = Obstacle.CLOSED
    await begin_next_day(chat)
    await backlog.settle()
    assert backlog.list_posts("I did not go on, because the issue is closed")
    assert "did not go on after its pause, because the issue is closed" in await list_issues(chat)


async def test_removing_its_label_ends_a_paused_task(chat, backlog, totals):
    await pause(chat, backlog, totals)
    async with unprompted.open_locked(chat.ledger) as connection:
        assert await issues.withdraw(connection, "scout", "r1", 1)
    assert "after its pause, because its label was removed" in await list_issues(chat)


async def test_a_task_that_waits_for_its_turn_after_the_reset_says_so(chat, backlog, totals):
    await pause(chat, backlog, totals)
    await chat.ledger.execute("UPDATE bridge_issues SET own_wait_until = now()")
    assert "- 1: paused, and waits for its turn" in await list_issues(chat)


@pytest.mark.parametrize(("runs", "pauses"), [(1, 1), (2, 0)])
async def test_an_automatic_retry_without_a_budget_pauses_its_task(chat, backlog, runs, pauses):
    backlog.scripts[1] = "fail progress,ok"
    await chat.start(**SETTINGS, time_zone=ZONE, agent_budget={"runs": runs})
    await backlog.accept(1)
    await chat.wait_for_row(RETRY_WAITS)
    await make_due(chat)
    if pauses:
        await chat.wait_for_row(WAITS)
        await begin_next_day(chat)
    await backlog.settle()
    assert len(backlog.list_posts(PAUSED)) == pauses
    assert backlog.list_posts("all done")
    first, second = backlog.sent
    assert second.chat.task == first.chat.task


async def test_a_resumed_task_is_retried_under_its_cap(chat, backlog, totals):
    await pause(chat, backlog, totals)
    backlog.scripts[1] = "fail progress,ok"
    await begin_next_day(chat)
    await make_due(chat)
    await backlog.settle()
    assert backlog.list_posts("all done")
    assert {(sent.chat.task, sent.chat.grant) for sent in backlog.sent} == {
        (backlog.sent[0].chat.task, "")
    }


async def test_a_chats_own_turn_ends_no_work_of_its_issue_task(chat, backlog, monkeypatch):
    asked = []
    send = chat.agent.send

    async def note_queries(sent):
        if work.decode_query(sent.text.encode()):
            asked.append(sent.chat.conversations)
            return await send(replace(sent, text="reject"))
        return await send(sent)

    monkeypatch.setattr(chat.agent, "send", note_queries)
    chat.agent.card_answer = replace(chat.agent.card_answer, has_background_work=True)
    backlog.scripts[1] = FOREVER
    await chat.start(**SETTINGS, unprompted_budget={"runs": 0})
    await chat.ask("reply x", room=DIRECT)
    await backlog.accept(1)
    await backlog.see_started(1)
    context = await chat.ledger.fetchval("SELECT context_id FROM bridge_delegations ORDER BY seq")
    turn = await send(ports.Submission("scout", "m", context, None, "task 0 x", ALICE))
    chat.agent.late.put_nowait(ports.LateTask(1, turn.view.task_id, context, "", "", True, ALICE))
    await chat.wait_for(lambda: asked, "the stop")
    assert asked == [(context,)]
