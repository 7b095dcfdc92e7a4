"""Each event of a pull request is one turn or notice in its home, and a stop is final."""

import asyncio
import itertools
from dataclasses import replace

import pytest

from corral.bridge import ports
from corral.bridge.chat import pull_texts
from corral.bridge.intake.notices import room_notices
from corral.bridge.ledger.operators import admin
from corral.bridge.ledger.transactions import pull_stops
from corral.bridge.scheduler import loop
from corral.core.chat.commands import AgentKind
from corral.core.wire import pulls, work
from corral.core.wire.chats import digest_user
from corral.core.wire.costs import TaskCost
from corral.core.wire.pulls import Entry, EventKind, PullEvent
from corral.core.wire.run_facts import RunFacts
from tests.contract.bridge.ledger.chat import DIRECT, SCOUT
from tests.contract.bridge.ledger.kit import ALICE, BOB, ROOM
from tests.contract.bridge.ledger.stub_homeserver import refuse
from tests.contract.bridge.ledger.test_automatic_retries import (
    IDLE,
    WAITING,
    make_due,
    script_failures,
)
from tests.harness.bridge.peers import OneTask
from tests.unit.bridge.sample_events import in_thread, reply

pytestmark = pytest.mark.suite("ci")
quick = pytest.mark.suite("quick")
STOPPED = pull_texts.STOPPED[:60]
PURGE = "DELETE FROM bridge_delegations"


class Runner:
    """Plays the agent's runner. `scripts` has what each event's turn does, as a test prompt."""

    def __init__(self, chat):
        self.chat = chat
        self.scripts = {}
        self.turns = []
        self.report = []
        self.work = []
        self.tasks_named = []  # by queries
        self.queries = []
        self._cursors = itertools.count(1)
        script_failures(chat.agent)
        self._send = chat.agent.send
        chat.agent.send = self._receive
        chat.agent.card_answer = ports.Card(
            "agent",
            "1.0",
            chat=True,
            declared_kind=AgentKind.ACP,
            has_background_work=True,
            follows_pulls=True,
        )

    async def _receive(self, sent):
        if sent.chat and sent.chat.steer:
            self.queries.append(sent)
            if sent.chat.task:
                self.tasks_named.append(sent.chat.task)
            text = work.encode_report(self.work)
            if sent.text == pulls.QUERY:
                text = self.report and pulls.encode_report(self.report[1:])
            return ports.Task(ports.TaskView("query", "c", ports.TaskState.COMPLETED, text or ""))
        if sent.chat and sent.chat.pull:
            self.turns.append(sent)
            event = sent.chat.pull_event
            sent = replace(sent, text=self.scripts.get(event, f"reply mended {event}"))
        return await self._send(sent)

    @property
    def events(self):
        return [turn.chat.pull_event for turn in self.turns]

    async def request(self, text="reply pushed", room=DIRECT, sender=ALICE, **content):
        """Let a request end, and make it the one that later events follow."""
        event_id = await self.chat.write(f"@scout {text}", sender, room, **content)
        await self.chat.outcome(event_id)
        await self.follow(event_id)

    async def follow(self, event_id):
        job = "SELECT d FROM bridge_delegations AS d WHERE event_id = $1 AND failed_job IS NULL"
        self.job = await self.chat.wait_for_row(job, event_id)

    async def emit(self, name, kind=EventKind.TURN, number=12, **fields):
        """Wait until the bridge has admitted the event."""
        job = self.job
        cursor = next(self._cursors)
        fields = {"task": job["job_id"], "conversation": f"c{number}"} | fields
        event = PullEvent(id=name, kind=kind, pull=f"p{number}", number=number, **fields)
        followed = (job["context_id"] or "", "", job["a2a_message_id"], True, job["sender"])
        facts = RunFacts(pull_event=event)
        late = ports.LateTask(cursor, f"late-{cursor}", *followed, facts, f"News {name}.")
        self.chat.agent.late.put_nowait(late)
        await self.chat.wait_for_row("SELECT cursor = $1 FROM bridge_late_cursors", cursor)

    async def settle(self, name, *args, **fields):
        await self.emit(name, *args, **fields)
        await self.chat.wait_for_row(IDLE)

    def list_posts(self, room=DIRECT):
        return [post["content"]["body"] for post in self.chat.find_posts("body", room)]


@pytest.fixture
def runner(chat, monkeypatch):
    monkeypatch.setattr(loop, "INTERVAL_S", 0.05)
    monkeypatch.setattr(room_notices, "INTERVAL_S", 0.05)
    return Runner(chat)


@quick
async def test_each_event_is_one_turn_or_notice_even_after_the_purge(chat, runner):
    runner.scripts["gone"] = "reply NOTHING_TO_REPORT"
    await chat.start()
    await runner.request()
    await runner.settle("push", EventKind.PUSHED)
    for _ in range(2):
        await runner.settle("check")
        await runner.settle("gone")
        await runner.settle("calm", EventKind.NOTICE)
        await chat.ledger.execute(PURGE)
    await chat.write("!new", room=DIRECT)
    await chat.wait_for_post("new conversation", DIRECT)
    await runner.settle("review")
    await runner.settle("urgent", EventKind.NOTICE, rings=True)
    await runner.settle("merged", EventKind.ENDED)
    assert runner.events == ["check", "gone", "review"]
    assert len({turn.context_id for turn in runner.turns} - {runner.job["context_id"]}) == 1
    turn = runner.turns[-1]
    assert (turn.text, turn.user) == ("Follow up on pull request 12.", ALICE)
    assert (turn.chat.unprompted, turn.chat.one_off, turn.chat.place) == (True, True, "")
    assert (turn.chat.pull, turn.chat.people) == ("p12", (digest_user(ALICE),))
    notices = [post["content"] for post in chat.find_posts("News", DIRECT)]
    assert [(one["body"], one["msgtype"]) for one in notices] == [
        ("News calm.", "m.notice"),
        ("News urgent.", "m.text"),
        ("News merged.", "m.notice"),
    ]
    assert len(runner.list_posts()) == 7
    assert await chat.ledger.fetchval("SELECT count(*) FROM bridge_pulls") == 0
    stored = await chat.ledger.fetchval("SELECT array_agg(d)::text FROM bridge_delegations AS d")
    assert "News" not in stored


@quick
async def test_a_stopped_task_gets_only_notices_until_a_later_request_pushes(chat, runner):
    await chat.start()
    await runner.request("fail limit")
    await chat.write("!stop", room=DIRECT)
    await chat.wait_for_row(IDLE)
    await runner.settle("push", EventKind.PUSHED)
    await chat.ledger.execute(PURGE)
    await runner.settle("check", rings=True)
    notice = (await chat.wait_for_post("News check", DIRECT))["content"]
    assert (STOPPED in notice["body"], notice["msgtype"], runner.events) == (True, "m.text", [])
    await runner.settle("unproved", task="purged")
    await runner.request()
    await runner.settle("review")
    assert runner.events == ["review"]


async def test_a_repeated_push_event_keeps_the_chat_and_its_stop_in_silence(chat, runner):
    await chat.start()
    await runner.request("fail limit")
    await chat.write("!stop", room=DIRECT)
    await chat.wait_for_row(IDLE)
    await runner.settle("push", EventKind.PUSHED)
    await chat.ledger.execute(PURGE)
    for name in ("renewal", "another"):
        await chat.ledger.execute(
            "UPDATE bridge_pulls SET changed_at = changed_at - '80 days'::interval"
        )
        await chat.ledger.execute(pull_stops.SQL["purge"], room_notices.LINK_RETENTION)
        await runner.settle(name, EventKind.PUSHED)
    await runner.settle("check")
    [notice] = chat.find_posts("News", DIRECT)
    assert STOPPED in notice["content"]["body"]


@pytest.mark.parametrize("word", [pytest.param("!stop", marks=quick), "stop"])
async def test_a_stop_in_reply_holds_for_that_pull_request_alone(chat, runner, word):
    runner.scripts["first"] = "ask x"
    await chat.start()
    await runner.request(room=ROOM)
    await runner.settle("calm", EventKind.NOTICE)
    notice = await chat.wait_for_post("News calm")
    assert (notice["content"]["msgtype"], notice["content"]["m.mentions"]) == ("m.notice", {})
    await chat.ledger.execute(PURGE)
    await runner.emit("first")
    await chat.wait_for_question()
    await runner.emit("queued")
    await runner.emit("other", number=13)
    await chat.write(word, BOB, **reply(notice["event_id"]))
    await chat.wait_for_post("Nothing was stopped")
    await chat.write(word, **reply(notice["event_id"]))
    await chat.wait_for_post("no more work on pull request 12")
    await runner.settle("later")
    assert runner.events == ["first", "other"]
    assert len(chat.find_posts(STOPPED)) == 2
    assert chat.find_posts("Canceled by")


@pytest.mark.parametrize("script", ["ask x", "fail limit"])
async def test_the_stop_of_a_turn_withdraws_no_request(chat, runner, script):
    runner.scripts["first"] = script
    await chat.start()
    await runner.request()
    await runner.emit("first")
    await (chat.wait_for_question() if script == "ask x" else chat.wait_for_row(WAITING))
    await runner.emit("queued")
    await runner.emit("calm", EventKind.NOTICE)
    await chat.wait_for_post("News calm", DIRECT)
    request = await chat.write("reply mine", room=DIRECT)
    if script != "ask x":
        await chat.outcome(request)
    await chat.write("!stop", room=DIRECT)
    assert await chat.outcome(request) == "answered"
    await runner.settle("later")
    await runner.settle("other", number=13)
    assert runner.events == ["first", "other"]
    assert len(chat.find_posts(STOPPED, DIRECT)) == 2


async def test_a_turn_that_is_stopped_before_its_start_becomes_its_notice(chat, runner):
    runner.scripts["first"] = "fail limit"
    await chat.start()
    await runner.request()
    await runner.emit("first")
    await chat.wait_for_row(WAITING)
    await runner.emit("queued")
    queued = "SELECT job_id FROM bridge_delegations WHERE queued_behind IS NOT NULL"
    assert await admin.cancel(chat.ledger, await chat.wait_for_row(queued), by=ALICE) == "ended"
    await chat.wait_for_post("News queued", DIRECT)
    assert len(chat.find_posts(STOPPED, DIRECT)) == 1
    assert runner.events == ["first"]


@pytest.mark.parametrize("is_named", [True, False])
async def test_the_stop_of_background_work_holds_for_its_task(chat, runner, is_named):
    await chat.start()
    await runner.request()
    earlier = runner.job
    await runner.request()
    task = runner.job["job_id"] if is_named else ""
    runner.work = [work.Entry(0, work.WorkKind.GOAL, "x", ALICE, 5, work.Fate.ENDED, task)]
    await chat.write("!stop", room=DIRECT)
    await chat.wait_for_post("Ended: the goal", DIRECT)
    await runner.settle("check")
    runner.job = earlier
    await runner.settle("other", number=13)
    assert runner.events == (["other"] if is_named else [])


@quick
async def test_a_later_turn_waits_for_a_retry_but_a_request_does_not(chat, runner):
    runner.scripts["first"] = "fail limit,kill,ok"
    await chat.start()
    await runner.request()
    for name in ("first", "second", "third"):
        await runner.emit(name)
    await chat.wait_for_row(WAITING)
    assert await chat.ask("reply mine", room=DIRECT) == "answered"
    await make_due(chat)
    await make_due(chat)
    await chat.wait_for_row(IDLE)
    assert runner.events == ["first", "first", "first", "second", "third"]
    assert len({turn.context_id for turn in runner.turns}) == 1
    first, retry = (turn.chat for turn in runner.turns[:2])
    assert (retry.retry, retry.unprompted, retry.task) == (True, True, first.task)
    assert retry.start_by_ms


async def test_a_turn_leaves_a_waiting_retry_alone_and_can_be_retried_by_hand(chat, runner):
    runner.scripts["first"] = "fail command,ok"
    await chat.start()
    await runner.request("fail limit,ok")
    await runner.emit("first")
    await chat.wait_for_post("!retry", DIRECT)
    await make_due(chat)
    await chat.wait_for_row(IDLE)
    failure = await chat.wait_for_post("Pull request 12", DIRECT)
    assert await chat.ask("!retry", room=DIRECT, **reply(failure["event_id"])) == "answered"
    assert runner.events == ["first", "first"]
    assert len({turn.context_id for turn in runner.turns}) == 1
    assert len(chat.find_posts("all done", DIRECT)) == 2


async def test_the_runner_learns_that_a_waiting_retry_is_dropped(chat, runner):
    await chat.start()
    await runner.request("fail limit,ok")
    await runner.emit("opened", EventKind.PUSHED)
    await chat.write("@scout !new", ALICE, DIRECT)
    await chat.wait_for_post("I will not continue", DIRECT)
    await chat.wait_for_row("SELECT bool_and(done_at IS NOT NULL) FROM bridge_room_notices")
    assert runner.tasks_named == [runner.job["job_id"]]


async def test_the_runner_learns_that_a_failure_gets_no_retry(chat, runner):
    await chat.start()
    await runner.request()
    await runner.emit("opened", EventKind.PUSHED)
    await runner.request("fail old")
    await chat.wait_for_row("SELECT count(*) = count(done_at) FROM bridge_room_notices")
    assert runner.tasks_named == [runner.job["job_id"]]


async def test_the_runner_learns_of_lost_access_even_in_a_chat_without_jobs(chat, runner):
    await chat.start()
    await runner.request()
    await runner.settle("opened", EventKind.PUSHED)
    await chat.ledger.execute(PURGE)
    await chat.start(allowed_senders=[BOB])
    await chat.wait_for_row("SELECT done_at FROM bridge_room_notices WHERE kind = 'access_lost'")
    (sent,) = runner.queries
    assert work.decode_query(sent.text.encode()).has_lost_access
    assert (sent.user, sent.chat.conversations) == (ALICE, (runner.job["context_id"],))


@quick
async def test_a_turn_beyond_the_budget_is_a_notice_in_the_thread(chat, runner):
    await chat.start(unprompted_budget={"runs": 1})
    root = chat.add_message("a topic")["event_id"]
    await runner.request(room=ROOM, **in_thread(root))
    for name in ("first", "second", "third"):
        await runner.settle(name)
    assert runner.events == ["first"]
    posts = chat.find_posts("mended") + chat.find_posts(pull_texts.OVER_BUDGET)
    assert [post["content"]["m.relates_to"]["event_id"] for post in posts] == [root] * 3


async def test_a_budget_stops_a_running_turn_and_not_the_following(chat, runner, monkeypatch):
    def view(task, plain=OneTask.view):
        total = TaskCost(task.submission.chat.task, 1_000_000)
        return replace(plain(task), task_cost=total if task.submission.chat.pull else None)

    monkeypatch.setattr(OneTask, "view", view)
    runner.scripts["first"] = "task inf mending"
    await chat.start(unprompted_budget={"cost": 1})
    await runner.request()
    await runner.settle("first")
    assert len(chat.find_posts("is used up, so I stopped", DIRECT)) == 1
    await runner.settle("second")
    await chat.start()
    await runner.settle("third")
    assert runner.events == ["first", "third"]


async def test_without_a_person_there_are_only_notices(chat, runner):
    await chat.start()
    await runner.request()
    await chat.ledger.execute("UPDATE bridge_delegations SET origin = 'webhook'")
    await runner.settle("check")
    assert (runner.events, len(chat.find_posts(pull_texts.NO_PERSON[:40], DIRECT))) == ([], 1)


@pytest.mark.parametrize(
    "change", [pytest.param((BOB, "invite"), marks=quick), (ALICE, "leave"), None]
)
async def test_nothing_runs_or_is_posted_once_the_home_or_owner_is_gone(chat, runner, change):
    audience = (digest_user(ALICE),)
    runner.scripts["first"] = "fail limit,ok"
    await chat.start()
    await runner.request()
    await runner.emit("first", audience=audience)
    await chat.wait_for_row(WAITING)
    before = runner.list_posts()
    if change:
        chat.server.set_member(DIRECT, *change)  # its transaction has not arrived yet
    else:
        await chat.start(allowed_senders=[BOB])
    await make_due(chat)
    await runner.settle("check", audience=audience)
    await runner.settle("calm", EventKind.NOTICE, audience=audience)
    assert (runner.events, runner.list_posts()) == (["first"], before)


async def test_an_event_waits_while_the_members_are_unknown(chat, runner):
    await chat.start()
    await runner.request()
    chat.server.responses["joined_members"] = lambda: refuse(500, "M_UNKNOWN")
    await runner.emit("calm", EventKind.NOTICE, audience=(digest_user(ALICE),))
    await chat.wait_for_row("SELECT true FROM bridge_delegations WHERE error_code IS NOT NULL")
    assert not chat.find_posts("News", DIRECT)
    chat.server.responses.clear()
    await chat.wait_for_post("News calm", DIRECT)


async def test_a_pull_request_moves_with_its_room(chat, runner):
    new = "!new:example.org"
    await chat.start()
    await runner.request()
    await runner.settle("push", EventKind.PUSHED)
    chat.server.create_room(new, ALICE, predecessor={"room_id": DIRECT})
    await chat.deliver(chat.server.set_state(DIRECT, "m.room.tombstone", replacement_room=new))
    await chat.deliver(chat.server.set_member(new, SCOUT))
    await chat.wait_for_row("SELECT room_id = $1 FROM bridge_pulls", new)
    await runner.settle("check", audience=(digest_user(ALICE),))
    assert chat.find_posts("mended check", new)


async def test_the_overview_answers_at_once_and_keeps_forge_text_plain(chat, runner):
    async def ask(command="!pulls"):
        event_id = await chat.write(command, room=DIRECT)
        return (await chat.wait_for_post(event_id, DIRECT))["content"]

    await chat.start()
    assert "has not responded" in (await ask())["body"]
    runner.report = [None]
    assert (await ask())["body"] == pull_texts.NO_PULLS
    assert runner.queries[-1].chat.people == (digest_user(ALICE),)
    assert "!pulls" in (await ask("!help"))["body"]

    await runner.request()
    may_run = asyncio.Event()
    send = runner._send

    async def send_late(sent):
        await may_run.wait()
        return await send(sent)

    runner._send = send_late
    await runner.emit("check")
    title = "`[x](https://evil.example)\n<b>@room</b>"
    runner.report += [
        Entry("p12", 12, "https://forge.example/12", title, "Checks failed.", True, 5),
        Entry("p13", 13, "javascript:alert(1)", "Second", "Approved.", True, 130),
    ]
    overview = await ask()
    may_run.set()
    _, first, second, _, age = overview["body"].splitlines()
    assert first == "- #13 `Second` Approved. **Waits for you.**"
    assert ("Waits" in second, age) == (False, "These facts are at most 3 min old.")
    html = overview["formatted_body"]
    assert (html.count("<a "), "<b>" in html, overview["msgtype"]) == (1, False, "m.notice")

    chat.agent.card_answer = replace(chat.agent.card_answer, follows_pulls=False)
    assert "follows no pull requests" in (await ask())["body"]
    assert "!pulls" not in (await ask("!help"))["body"]
