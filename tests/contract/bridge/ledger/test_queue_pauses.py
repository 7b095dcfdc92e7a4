"""A task that has done no work fails only for a reason of its own. Else its queue pauses."""

import time
from dataclasses import replace

import pytest

from corral.bridge import ports
from corral.core.wire.costs import TaskCost
from corral.core.wire.issues import Holder, Obstacle, Result
from corral.core.wire.run_facts import RunFacts
from corral.core.wire.status_facts import Failure
from corral.local.servers.wait import until_async
from corral.runner.issues.tasks import report_obstacle
from tests.contract.bridge.ledger.chat import DIRECT, PATIENCE_S
from tests.contract.bridge.ledger.kit import ALICE, BOB, ROOM
from tests.contract.bridge.ledger.test_automatic_retries import IDLE, WAITING
from tests.contract.bridge.ledger.test_issue_tasks import DUE, FOREVER, SETTINGS, backlog

__all__ = ["backlog"]
pytestmark = pytest.mark.suite("ci")
WAIT = "Your issue tasks"
ALL_WAIT = """SELECT bool_and(state <> 'running') AND sum(starts) >= $1 FROM bridge_issues"""
PAUSES = "SELECT count(*) FROM bridge_queue_pauses"


def fail(notice="agent_error", text="It failed.", result=None, **failure):
    view = ports.TaskView("", "", ports.TaskState.FAILED, text, notice=notice, auto_continue=True)
    failure = Failure(**{"safe_stop_ms": int(time.time() * 1000)} | failure)
    return replace(view, failure=failure, facts=RunFacts(issue_result=result))


def refuse(obstacle, **result):
    found = Result(obstacle=obstacle, **result)
    text = report_obstacle(found).reply.decode()
    facts = RunFacts(issue_result=found)
    return ports.TaskView("", "", ports.TaskState.COMPLETED, text, facts=facts)


TOKEN = refuse(Obstacle.NO_FORGE, cause="token", detail="It is `invalid`.")
DISK = fail("start_failed", nothing_ran=True, result=Result(cause="disk"))


@pytest.fixture
def faults(chat, backlog):
    """How the start of each issue ends, if not as the backlog says."""
    views = {}
    send = chat.agent.send

    async def receive(sent):
        view = views.get(sent.chat.issue.number) if sent.chat and sent.chat.issue else None
        if view is None:
            return await send(sent)
        backlog.sent.append(sent)
        cost = view.task_cost and replace(view.task_cost, task=sent.chat.task)
        ids = {"task_id": sent.message_id, "context_id": sent.context_id}
        return ports.Task(replace(view, task_cost=cost, **ids))

    chat.agent.send = receive
    backlog.set_processes(1)
    return views


async def see_waiting(chat, backlog, starts):
    await chat.wait_for_row(ALL_WAIT, starts)
    await backlog.wait_for_passes(3)
    await chat.wait_for_row("SELECT count(*) = count(done_at) FROM bridge_room_notices")
    assert len(backlog.sent) == starts


async def probe(chat, backlog):
    starts = len(backlog.sent) + 1
    await chat.ledger.execute(DUE)
    await see_waiting(chat, backlog, starts)


def rings(post):
    return bool(post.get("m.mentions", {}).get("user_ids"))


@pytest.mark.parametrize(
    ("view", "words", "must_ring"),
    [
        pytest.param(fail(kind="spend_cap"), "spend limit", True, marks=pytest.mark.suite("quick")),
        (fail(kind="rate_limit"), "rate or usage limit", False),
        (fail(kind="login", text="Set its key.\nsecret"), "key or login. Set its key.\n\nI", True),
        (fail("start_failed", "No node.", nothing_ran=True), "any work. No node.", True),
        (DISK, "disk is full", True),
        (TOKEN, "refuses the project's token. It is `invalid`.", True),
        (refuse(Obstacle.NO_FORGE), "the forge does not respond", False),
    ],
)
async def test_a_shared_fault_has_one_notice_and_one_probe_at_a_time(
    chat, backlog, faults, view, words, must_ring
):
    faults.update(dict.fromkeys((1, 2, 3), view))
    await chat.start(**SETTINGS, sender_budget={"runs": 3})
    await backlog.accept(1, 2, 3)
    await see_waiting(chat, backlog, 1)
    backlog.set_processes(4)
    await probe(chat, backlog)
    assert backlog.numbers == [1, 2]
    (notice,) = backlog.list_posts()
    assert words in notice["body"]
    assert rings(notice) is must_ring

    faults.clear()
    await chat.ledger.execute(DUE)
    await backlog.settle()
    assert backlog.numbers[2] == 3
    assert len(backlog.list_posts("Opened it.")) == 3
    assert len(backlog.list_posts()) == 5
    assert not await chat.ledger.fetchval(PAUSES)


async def test_the_others_follow_as_soon_as_the_probe_shows_work(chat, backlog, faults):
    faults[1] = DISK
    backlog.scripts = dict.fromkeys((1, 2, 3), FOREVER)
    await chat.start(**SETTINGS)
    await backlog.accept(1, 2, 3)
    await see_waiting(chat, backlog, 1)
    faults.clear()
    activity = [""]
    get = chat.agent.get

    async def report(*arguments):
        return ports.Task(replace((await get(*arguments)).view, text=activity[0]))

    chat.agent.get = report
    backlog.set_processes(4)
    await chat.ledger.execute(DUE)
    await backlog.see_started(1, 2)
    activity[0] = "git status"
    await backlog.see_started(1, 2, 1, 3)


async def test_a_projects_pause_lets_others_go_on_and_tells_each_chat(chat, backlog, faults):
    faults[1] = TOKEN
    await chat.start(**SETTINGS)
    await backlog.accept(1)
    await see_waiting(chat, backlog, 1)
    await backlog.accept(2, owner=BOB, room_id=ROOM)
    await backlog.accept(3, project="site", repository="r2")
    await see_waiting(chat, backlog, 2)
    assert backlog.numbers == [1, 3]
    (notice,) = backlog.list_posts(WAIT, ROOM)
    assert notice["m.mentions"] == {"user_ids": [BOB]}
    await chat.write("!issues", room=DIRECT)
    await chat.wait_for_post("waits, because the forge refuses", DIRECT)

    await chat.write("!stop all", room=DIRECT)
    await chat.ledger.execute("UPDATE bridge_issues SET accepted_at = now() - interval '8 days'")
    await backlog.settle()
    assert backlog.list_posts("waited for a week", ROOM)
    assert not await chat.ledger.fetchval(PAUSES)


async def test_a_limit_waits_for_its_reset_and_replaces_the_pause_that_was_passed(
    chat, backlog, faults
):
    faults[1] = TOKEN
    faults[2] = fail(kind="usage_limit", resets_at_ms=int(time.time() + 1800) * 1000)
    await chat.start(**SETTINGS)
    await backlog.accept(1, 2)
    await see_waiting(chat, backlog, 1)
    await probe(chat, backlog)
    (pause,) = await chat.ledger.fetch("SELECT * FROM bridge_queue_pauses")
    assert (pause["cause"], pause["project"]) == ("limit", None)
    assert 0 < (pause["due_at"] - pause["resets_at"]).total_seconds() < 60
    assert f"{pause['resets_at']:%H:%M} (UTC)" in backlog.list_posts(WAIT)[1]["body"]
    assert not await chat.ledger.fetchval(WAITING)


@pytest.mark.parametrize(
    "view",
    [
        fail(kind="policy"),
        fail("start_failed", kind="task_terms", nothing_ran=True),
        fail(kind="credit", actions="Ran `make`."),
        replace(fail(kind="credit"), task_cost=TaskCost("", 1000)),
        fail("interrupted", safe_stop_ms=0),
    ],
)
async def test_a_task_with_work_or_a_reason_of_its_own_fails(chat, backlog, faults, view):
    faults[1] = view
    await chat.start(**SETTINGS)
    await backlog.accept(1, 2)
    await backlog.settle()
    assert backlog.numbers == [1, 2]
    assert not backlog.list_posts(WAIT)


@pytest.mark.parametrize("others", [1, 5])
async def test_a_task_that_keeps_failing_while_others_work_ends(chat, backlog, faults, others):
    async def is_over():
        await chat.ledger.execute(DUE)
        return await chat.ledger.fetchval("SELECT bool_and(summarised) FROM bridge_issues")

    faults[1] = fail(kind="server")
    await chat.start(**SETTINGS)
    await backlog.accept(*range(1, others + 2))
    await until_async(is_over, PATIENCE_S, "the summary")
    await backlog.settle()
    assert len(backlog.list_posts("Issue 1: I gave up")) == 1
    assert len(backlog.list_posts("Opened it.")) == others
    assert len(backlog.list_posts(WAIT)) <= 2
    assert "- 1: not started, because it kept failing" in backlog.list_posts()[-1]["body"]


async def test_a_task_alone_outlasts_an_outage_and_kills(chat, backlog, faults):
    faults[1] = fail(kind="server")
    await chat.start(**SETTINGS)
    await backlog.accept(1)
    await see_waiting(chat, backlog, 1)
    for _ in range(7):
        await probe(chat, backlog)
    faults[1] = fail("interrupted")
    await chat.ledger.execute(DUE)
    await chat.wait_for_post("keeps being killed", DIRECT)
    await see_waiting(chat, backlog, 11)
    await chat.wait_for_row(IDLE)
    assert len(backlog.list_posts()) == 2


async def test_the_notice_names_this_chats_tasks_that_hold_the_clones(chat, backlog, faults):
    await chat.start(**SETTINGS)
    await backlog.accept(7, 8)
    await backlog.accept(9, owner=BOB, room_id=ROOM)
    await backlog.settle()
    holders = tuple(Holder(project="app", number=number) for number in (7, 8, 9))
    faults[1] = refuse(Obstacle.NO_CLONE, cause="clones_held", holders=holders)
    await backlog.accept(1)
    notice = (await chat.wait_for_post(WAIT, DIRECT))["content"]
    assert "unpushed work: 7, 8, and 1 more. `!drop 7`" in notice["body"]
    assert notice["m.mentions"] == {"user_ids": [ALICE]}
