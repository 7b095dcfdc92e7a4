"""While a provider pauses the queue, each task that has not begun moves once, and runs once."""

import asyncio
import time
from dataclasses import replace

import pytest

from corral.bridge import crashpoints as points
from corral.bridge import ports
from corral.bridge.intake.notices import room_notices
from corral.bridge.issues import fallback
from corral.bridge.ledger.issue_tasks.issues import Acceptance
from corral.core import crashpoints
from corral.core.failures.kinds import Kind
from corral.core.wire import issue_terms
from corral.core.wire.issue_terms import Terms
from corral.core.wire.issues import LabelKind, Model
from tests.contract.bridge.ledger.chat import DIRECT, SCOUT
from tests.contract.bridge.ledger.kit import ALICE, BOB, ROOM
from tests.contract.bridge.ledger.test_issue_tasks import DUE, FOREVER, SETTINGS, backlog
from tests.contract.bridge.ledger.test_labels import emit
from tests.contract.bridge.ledger.test_queue_pauses import fail, faults

__all__ = ["backlog", "faults"]
pytestmark = pytest.mark.suite("ci")
CODY, WITH_CODY = "@cody:example.org", "!cody:example.org"
PAUSE = """INSERT INTO bridge_queue_pauses
                  (pause_id, ghost, cause, detail, holders, due_at, met_by, tries)
           VALUES ('p', 'scout', 'limit', '', '{}', now() + interval '1 hour', '{}', 1)"""
HOLD = "UPDATE bridge_issues SET due_at = now() + interval '1 hour'"
MOVED = "SELECT count(moved_from) FROM bridge_issues"


class Agents:
    """Plays both runners' side of a move. Scout's fallback is Cody."""

    def __init__(self, chat, backlog):
        self.chat = chat
        self.backlog = backlog
        self.passes = 0
        self.terms = {
            "scout": Terms(model=Model("haiku", "Haiku"), mode="plan", project="app", label="go"),
            "cody": Terms(model=Model("mini", "Mini"), mode="agent", project="shop"),
        }
        self._send = chat.agent.send
        chat.agent.send = self._receive

    async def _receive(self, sent):
        if not issue_terms.decode_query(sent.text):
            return await self._send(sent)
        terms = self.terms[sent.agent].encode()
        return ports.Task(ports.TaskView("query", "c", ports.TaskState.COMPLETED, terms))

    async def start(self, **of_cody):
        url = self.chat.url
        agents = {"scout": {"url": url, "issue_fallback": "cody"}, "cody": {"url": url, **of_cody}}
        await self.chat.start(**SETTINGS, agents=agents)

    async def pause(self, *numbers, **fields):
        """Leave tasks waiting in a pause. Call it before the start."""
        await self.backlog.accept(*numbers, model=Model("haiku", "Haiku"), **fields)
        await self.chat.ledger.execute(HOLD)
        await self.chat.ledger.execute(PAUSE)

    async def count_moved(self):
        enough = self.passes + 5
        await self.chat.wait_for(lambda: self.passes >= enough, "the fallback's passes")
        return await self.chat.ledger.fetchval(MOVED)

    @property
    def starts(self):
        return [(sent.agent, sent.chat.issue.number) for sent in self.backlog.sent]

    def list_posts(self, room):
        events = self.chat.server.timeline(room)
        return [event["content"]["body"] for event in events if "body" in event["content"]]


@pytest.fixture
def agents(chat, backlog, monkeypatch):
    made = Agents(chat, backlog)
    tick = fallback.Fallbacks.tick

    async def count_pass(self, *names):
        await tick(self, *names)
        made.passes += 1

    monkeypatch.setattr(fallback.Fallbacks, "tick", count_pass)
    monkeypatch.setattr(fallback, "INTERVAL_S", 0.05)
    monkeypatch.setattr(fallback, "RETRY_S", 0)
    yield made
    crashpoints.set_observer(None)


@pytest.mark.suite("quick")
async def test_tasks_move_once_after_one_notice_whatever_fails(chat, backlog, agents, monkeypatch):
    armed = [points.ISSUE_MOVE_WRITTEN, points.ISSUE_MOVED]
    may_post = asyncio.Event()
    deliver = room_notices.RoomNotices._deliver_due

    def fail_once(point):
        if point in armed:
            armed.remove(point)
            raise RuntimeError(point)

    async def deliver_later(notices):
        await may_post.wait()
        return await deliver(notices)

    chat.server.set_member(ROOM, CODY)
    await agents.pause(1, 2, 3, room_id=ROOM, by_label=True)
    crashpoints.set_observer(fail_once)
    monkeypatch.setattr(room_notices.RoomNotices, "_deliver_due", deliver_later)
    await agents.start()
    await chat.wait_for(lambda: not armed, "both crash points")
    assert (await agents.count_moved(), agents.starts) == (1, [])
    assert await backlog.accept(1) == [Acceptance.OPEN]

    may_post.set()
    await chat.wait_for(lambda: "Summary for" in str(agents.list_posts(ROOM)), "the summary")
    assert agents.starts == [("cody", 1), ("cody", 2), ("cody", 3)]
    _pause, notice, *results, summary = agents.list_posts(ROOM)
    assert "go to cody, starting with issue 1. They run here" in notice
    assert "Model: `Mini`" in notice
    assert len(results) == 3
    assert summary.count("[pull request ") == 3
    task = backlog.sent[0].chat.issue
    assert task == replace(task, project="shop", model="mini", mode_limit="plan", label="go")
    assert task.by_label


async def test_only_a_task_that_may_move_does(chat, backlog, agents):
    await agents.pause(1)
    await agents.start()
    assert await agents.count_moved() == 0  # Alice has no chat with Cody
    await chat.stop()
    chat.server.create_room(WITH_CODY, ALICE, CODY)
    await agents.start(allowed_senders=[BOB])
    assert await agents.count_moved() == 0

    terms = agents.terms["cody"]
    agents.terms["cody"] = replace(terms, project="")
    await agents.start()
    assert await agents.count_moved() == 0
    for table, change, undo in (
        ("bridge_issues", "continues = true", "continues = false"),
        ("bridge_issues", "moved_from = 'other'", "moved_from = NULL"),
        ("bridge_queue_pauses", "cause = 'disk'", "cause = 'limit'"),
    ):
        await chat.ledger.execute(f"UPDATE {table} SET {change}")
        agents.terms["cody"] = terms
        await agents.count_moved()
        assert await chat.ledger.fetchval("SELECT ghost FROM bridge_issues") == "scout"
        agents.terms["cody"] = replace(terms, project="")
        await chat.ledger.execute(f"UPDATE {table} SET {undo}")

    agents.terms["cody"] = terms
    await chat.wait_for_post("They run in your direct chat with it", DIRECT)
    await chat.wait_for(lambda: "Opened it." in str(agents.list_posts(WITH_CODY)), "the result")


async def test_the_first_agent_does_the_rest_once_it_works(chat, backlog, agents):
    chat.server.set_member(ROOM, CODY)
    backlog.set_processes(2)
    backlog.scripts[1] = FOREVER
    await agents.pause(1, 2, room_id=ROOM)
    await agents.start()
    await backlog.see_started(1)
    assert await agents.count_moved() == 1
    await chat.ledger.execute("DELETE FROM bridge_queue_pauses")
    await chat.ledger.execute(DUE)
    await backlog.see_started(1, 2)
    assert agents.starts == [("cody", 1), ("scout", 2)]
    assert backlog.sent[1].chat.issue.model == "haiku"


async def test_a_task_that_has_met_the_limit_moves_too(chat, backlog, faults, agents):
    def lift_for_cody(point):
        if point == points.ISSUE_MOVED:
            faults.clear()

    chat.server.set_member(ROOM, CODY)
    faults[1] = fail(kind=Kind.USAGE_LIMIT, resets_at_ms=int(time.time() + 3600) * 1000)
    crashpoints.set_observer(lift_for_cody)
    await agents.start()
    await backlog.accept(1, 2, room_id=ROOM)
    await chat.wait_for(lambda: "Summary for" in str(agents.list_posts(ROOM)), "the summary")
    await backlog.accept(3, room_id=ROOM)
    await backlog.see_started(1, 1, 2, 3)
    assert agents.starts == [("scout", 1), ("cody", 1), ("cody", 2), ("scout", 3)]


async def test_a_limit_in_the_middle_of_a_task_moves_those_behind_it(chat, backlog, faults, agents):
    chat.server.set_member(ROOM, CODY)
    reset_ms = int(time.time() + 3600) * 1000
    faults[1] = fail(kind=Kind.USAGE_LIMIT, resets_at_ms=reset_ms, made_progress=True)
    await agents.start()
    await backlog.accept(1, 2, 3, room_id=ROOM)
    await chat.wait_for_row("SELECT bool_or(retry_at IS NOT NULL) FROM bridge_delegations")
    assert await agents.count_moved() > 0
    await backlog.see_started(1, 2, 3)
    assert agents.starts == [("scout", 1), ("cody", 2), ("cody", 3)]
    assert str(agents.list_posts(ROOM)).count("go to cody") == 1


async def test_moved_tasks_are_in_the_one_summary_of_their_backlog(chat, backlog, agents):
    chat.server.create_room(WITH_CODY, ALICE, CODY)
    await agents.pause(1, 2, room_id=ROOM)
    await chat.ledger.execute("UPDATE bridge_issues SET continues = number = 2")  # it stays
    await agents.start()
    await chat.wait_for(lambda: "Opened it." in str(agents.list_posts(WITH_CODY)), "the result")
    await chat.ledger.execute("DELETE FROM bridge_queue_pauses")
    await chat.ledger.execute(DUE)
    await backlog.settle()
    assert agents.starts == [("cody", 1), ("scout", 2)]
    (summary,) = backlog.list_posts("Summary for", ROOM)
    assert "2 issues" in summary["body"]
    assert "Summary for" not in str(agents.list_posts(WITH_CODY))


async def test_the_fallback_says_that_a_moved_task_has_lost_its_label(chat, backlog, agents):
    chat.server.create_room(WITH_CODY, ALICE, CODY)
    await agents.pause(12, by_label=True, repository="r1")
    move = "UPDATE bridge_issues SET moved_from = ghost, ghost = 'cody', room_id = $1"
    await chat.ledger.execute(move, WITH_CODY)
    await agents.start()
    await emit(chat, "removed", LabelKind.REMOVED)
    author = "SELECT ghost FROM bridge_room_notices WHERE room_id = $1"
    assert await chat.ledger.fetchval(author, WITH_CODY) == "cody"
    await chat.wait_for(lambda: "is withdrawn" in str(agents.list_posts(WITH_CODY)), "the notice")


async def test_a_drop_with_the_first_agent_reaches_a_moved_task(chat, backlog, agents):
    chat.server.set_member(ROOM, CODY)
    await agents.pause(8, room_id=ROOM)
    end = "UPDATE bridge_issues SET state = 'ended', ended_at = now(), reason = 'expired'"
    await chat.ledger.execute(end)
    await backlog.accept(8, room_id=ROOM, source="$again")
    await chat.ledger.execute(f"{HOLD}, moved_from = ghost, ghost = 'cody' WHERE state = 'waiting'")
    await agents.start()
    reply = await chat.wait_for_post(await chat.write(f"{SCOUT}: !drop 8", ALICE, ROOM), ROOM)
    assert "Issue 8: dropped." in reply["content"]["body"]
    assert await chat.ledger.fetchval("SELECT bool_and(state = 'ended') FROM bridge_issues")


@pytest.mark.parametrize("name", ["scout", "nobody"])
async def test_the_fallback_must_be_another_agent(chat, name):
    with pytest.raises(ValueError, match=r"agents\.scout\.issue_fallback: must be another agent"):
        await chat.start(scout={"issue_fallback": name})
