"""An accepted issue gets one task, which waits for room, and ends with one result."""

import itertools
from dataclasses import replace

import pytest

from corral.bridge import ports
from corral.bridge.intake.notices import room_notices
from corral.bridge.issues import pull_search, scheduler, summaries
from corral.bridge.ledger import restores
from corral.bridge.ledger.issue_tasks import issue_texts, issues
from corral.bridge.ledger.issue_tasks.issue_runs import Load
from corral.bridge.ledger.issue_tasks.issues import Acceptance, Ending, IssueRequest
from corral.bridge.ledger.queue import unprompted
from corral.bridge.scheduler import loop
from corral.core.chat.commands import AgentKind
from corral.core.wire import issue_pulls
from corral.core.wire.costs import TaskCost
from corral.core.wire.issues import Obstacle, Result
from corral.core.wire.run_facts import RunFacts
from tests.contract.bridge.ledger.chat import CAROL, DIRECT
from tests.contract.bridge.ledger.kit import ALICE, BOB, ROOM
from tests.contract.bridge.ledger.test_automatic_retries import IDLE, make_due, script_failures
from tests.contract.bridge.ledger.test_pulls import Runner
from tests.unit.bridge.sample_events import reply

pytestmark = pytest.mark.suite("ci")
quick = pytest.mark.suite("quick")
SETTINGS = {"order": "conversation", "concurrency": 8}
SUMMARISED = "SELECT bool_and(summarised) FROM bridge_issues"
DUE = """WITH locked AS (SELECT true FROM bridge_intake FOR UPDATE),
              paused AS (UPDATE bridge_queue_pauses SET due_at = now() WHERE (TABLE locked))
         UPDATE bridge_issues SET due_at = now() WHERE (TABLE locked)"""
FOREVER = "task inf done"


class Backlog:
    """Plays the runner. `scripts` has each issue's test prompt or obstacle.

    `on_forge` has the number of each issue's pull request there, or None if the forge does not say.
    """

    def __init__(self, chat):
        self.chat = chat
        self.scripts = {}
        self.on_forge = {}
        self.is_searching = True  # else the query for those does not reach the agent
        self.sent = []
        self.passes = 0
        self._sources = itertools.count()
        script_failures(chat.agent)
        self._send = chat.agent.send
        chat.agent.send = self._receive
        self.set_processes(3)

    def set_processes(self, processes):
        self.chat.agent.card_answer = ports.Card(
            "agent", "1.0", chat=True, declared_kind=AgentKind.ACP, issue_processes=processes
        )

    def _search_forge(self, query):
        if not self.is_searching:
            return ports.NotSent("a2a_connect")
        numbers = {sent.context_id: sent.chat.issue.number for sent in self.sent}
        pulls = [self.on_forge.get(numbers.get(name), 0) for name in query.chat.conversations]
        results = [None if pull is None else Result(pull_number=pull) for pull in pulls]
        report = issue_pulls.PullReport(results).encode()
        return ports.Task(ports.TaskView("query", "c", ports.TaskState.COMPLETED, report))

    async def _receive(self, sent):
        if issue_pulls.decode_query(sent.text):
            return self._search_forge(sent)
        if not (sent.chat and sent.chat.issue):
            return await self._send(sent)
        self.sent.append(sent)
        number = sent.chat.issue.number
        script = self.scripts.get(number)
        if script and not isinstance(script, Obstacle):
            return await self._send(replace(sent, text=script))
        result = Result(pull_number=number + 100, pull_url=f"https://forge.test/{number + 100}")
        view = ports.TaskView(
            sent.message_id,
            sent.context_id,
            ports.TaskState.COMPLETED,
            "Opened it.",
            facts=RunFacts(issue_result=Result(obstacle=script) if script else result),
            task_cost=None if script else TaskCost(sent.chat.task, 500_000),
        )
        return ports.Task(view)

    @property
    def numbers(self):
        return [sent.chat.issue.number for sent in self.sent]

    async def accept(self, *numbers, **fields):
        defaults = {"source": f"$command{next(self._sources)}", "owner": ALICE, "room_id": DIRECT}
        common = {"ghost": "scout", "project": "app", "repository": "r1"} | defaults | fields
        async with unprompted.open_locked(self.chat.ledger) as connection:
            requests = [IssueRequest(number=number, **common) for number in numbers]
            return [(await issues.accept(connection, request)).verdict for request in requests]

    async def see_started(self, *numbers):
        """Wait for these starts, and check that several more passes start no other."""
        await self.chat.wait_for(lambda: len(self.sent) >= len(numbers), "the starts")
        await self.wait_for_passes(5)
        assert sorted(self.numbers) == sorted(numbers)

    async def wait_for_passes(self, count):
        enough = self.passes + count
        await self.chat.wait_for(lambda: self.passes >= enough, "the scheduler's passes")

    async def settle(self):
        await self.chat.wait_for_row(SUMMARISED)
        await self.chat.wait_for_row("SELECT count(*) = count(done_at) FROM bridge_room_notices")

    def list_posts(self, words="body", room=DIRECT):
        return [post["content"] for post in self.chat.find_posts(words, room)]


@pytest.fixture
def backlog(chat, monkeypatch):
    for module in (loop, room_notices, summaries):
        monkeypatch.setattr(module, "INTERVAL_S", 0.05)
    made = Backlog(chat)
    tick = scheduler.IssueScheduler.tick

    async def count_pass(self):
        await tick(self)
        made.passes += 1
        return 0.05

    monkeypatch.setattr(scheduler.IssueScheduler, "tick", count_pass)
    return made


@quick
async def test_each_issue_has_one_quiet_result_and_all_have_one_summary(chat, backlog):
    backlog.scripts = {15: Obstacle.CLOSED, 18: "reply I need no change."}
    await chat.start(**SETTINGS)
    await backlog.accept(12, 15, 18, source="$one", instructions="Add tests.", digest="d1")
    await backlog.settle()
    await chat.ledger.execute("DELETE FROM bridge_delegations")
    assert await backlog.accept(12, source="$one") == [Acceptance.TAKEN]
    await backlog.see_started(12, 15, 18)

    *results, summary = backlog.list_posts()
    assert sorted(" ".join(post["body"].split()) for post in results) == [
        "Issue 12: Opened it.",
        "Issue 15: I did not start, because the issue is closed.",
        "Issue 18: I need no change.",
    ]
    assert not any(post.get("m.mentions", {}).get("user_ids") for post in results)
    assert {post["msgtype"] for post in results} == {"m.notice"}
    assert summary["m.mentions"] == {"user_ids": [ALICE]}
    assert summary["body"].startswith("Summary for `app`: 3 issues, $0.50")
    assert "1 with a closed issue." in summary["body"]
    assert "https://forge.test/112" in summary["formatted_body"]

    first = next(sent for sent in backlog.sent if sent.chat.issue.number == 12)
    assert (first.text, first.user) == ("Do issue 12.\n\nAdd tests.", ALICE)
    assert (first.chat.issue.starts, first.chat.issue.digest) == (True, "d1")
    assert first.chat.place
    assert not first.chat.unprompted
    assert len({sent.context_id for sent in backlog.sent}) == 3
    assert not await chat.ledger.fetchval("SELECT count(instructions) FROM bridge_issues")


@quick
async def test_after_a_restore_only_the_forge_proves_that_there_is_no_pull_request(
    chat, backlog, monkeypatch
):
    monkeypatch.setattr(pull_search, "RETRY_S", 0)
    backlog.scripts = {1: FOREVER, 2: FOREVER, 3: FOREVER, 4: Obstacle.HAS_PULL}
    backlog.on_forge = {1: 101, 2: 0, 3: None, 4: 104}
    backlog.set_processes(4)
    await chat.start(**SETTINGS)
    await backlog.accept(1, 2, 3, 4)
    await chat.wait_for_row("SELECT count(task_id) = 3 FROM bridge_delegations")
    await chat.stop()
    await chat.ledger.execute(restores.SQL["record"])

    async def lose_task(_agent, _task_id):
        return ports.TaskGone("a2a_task_not_found")

    chat.agent.get = lose_task
    await chat.start(**SETTINGS)
    await backlog.settle()
    (summary,) = backlog.list_posts("Summary for")
    assert summary["body"].splitlines()[2:] == [
        "**Needs you**",
        "- 1: it has pull request 101, but whether it has finished is unknown",
        "- 2: its outcome is unknown, and it has no pull request",
        "- 3: its outcome is unknown, and it may have a pull request",
        "- 4: it has pull request 104, but whether it has finished is unknown",
    ]


async def test_a_lost_result_stays_unknown_if_the_agent_is_offline(chat, backlog, monkeypatch):
    async def lose_task(_agent, _task_id):
        return ports.TaskGone("a2a_task_not_found")

    monkeypatch.setattr(pull_search, "TIMEOUT_S", 0.05)
    backlog.scripts = {1: FOREVER, 2: FOREVER}
    backlog.is_searching = False
    chat.agent.get = lose_task
    await chat.start(**SETTINGS)
    await backlog.accept(1, 2)
    await backlog.settle()
    assert backlog.list_posts("Summary for")[0]["body"].count("it may have a pull request") == 2


async def test_an_open_task_or_a_full_backlog_takes_no_issue(chat, backlog, monkeypatch):
    monkeypatch.setattr(issues, "WAITING_MAX", 2)
    chat.agent.card_answer = ports.Unreachable("offline")
    await chat.start(**SETTINGS)
    assert await backlog.accept(1, 2, 3) == [Acceptance.TAKEN, Acceptance.TAKEN, Acceptance.FULL]
    assert await backlog.accept(1, by_label=True, room_id=ROOM) == [Acceptance.OPEN]
    await backlog.see_started()
    assert not await chat.ledger.fetchval("SELECT count(*) FROM bridge_delegations")
    backlog.set_processes(3)
    await backlog.see_started(1, 2)


@pytest.mark.parametrize(
    ("load", "processes", "has_room"),
    [
        (Load(0, 0, 0), 1, True),
        (Load(0, 0, 1), 1, False),
        (Load(1, 0, 1), 3, True),
        (Load(2, 0, 0), 3, False),
        (Load(1, 0, 2), 3, False),
        (Load(1, 3, 0), 3, True),
        (Load(1, 4, 0), 3, False),
    ],
)
def test_one_process_is_left_to_people(load, processes, has_room):
    assert load.has_room(processes) is has_room


async def test_people_take_turns_and_a_question_frees_its_place(chat, backlog):
    backlog.scripts = {1: FOREVER, 2: FOREVER, 3: FOREVER, 11: "ask x", 12: FOREVER}
    chat.agent.card_answer = ports.Unreachable("offline")
    await chat.start(**SETTINGS)
    await backlog.accept(1, 2, 3)
    await backlog.accept(11, 12, owner=BOB, room_id=ROOM)
    backlog.set_processes(3)
    await backlog.see_started(1, 11, 2)
    question = (await chat.wait_for_post("which one?"))["content"]
    assert "Issue 11:" in question["body"]
    assert question["m.mentions"] == {"user_ids": [BOB]}
    assert await chat.ask("@scout reply here", room=DIRECT) == "answered"


async def test_follow_up_turns_go_first_and_leave_a_process_too(chat, backlog):
    runner = Runner(chat)
    runner.scripts = dict.fromkeys(("a", "b"), FOREVER)
    backlog.set_processes(2)
    await chat.start(**SETTINGS)
    await runner.request()
    await runner.emit("a", number=21)
    await chat.wait_for(lambda: runner.events, "the first turn")
    await backlog.accept(1)
    await runner.emit("b", number=22)
    await backlog.see_started()
    assert runner.events == ["a"]
    chat.agent.finish()
    await chat.wait_for(lambda: runner.events == ["a", "b"], "the second turn")
    await backlog.see_started()
    chat.agent.finish()
    await backlog.see_started(1)


async def test_in_room_order_one_runs_at_a_time_after_people(chat, backlog):
    backlog.scripts = {1: FOREVER}
    await chat.start(order="room")
    request = await chat.write(f"@scout {FOREVER}", room=DIRECT)
    await chat.wait_for(lambda: chat.prompts, "the request")
    await backlog.accept(1, 2)
    await backlog.see_started()
    await chat.write("!stop", room=DIRECT)
    await chat.outcome(request)
    await backlog.see_started(1)
    await backlog.accept(3, owner=BOB, room_id=ROOM)
    await backlog.see_started(1)


async def test_in_room_order_follow_up_turns_of_two_rooms_take_turns(chat, backlog):
    runner = Runner(chat)
    runner.scripts = {"a": FOREVER}
    backlog.set_processes(4)
    await chat.start(order="room", concurrency=8)
    await runner.request()
    await runner.emit("a", number=21)
    await chat.wait_for(lambda: runner.events, "the first turn")
    await runner.request(room=ROOM)
    await runner.emit("b", number=22)
    await chat.wait_for_row("SELECT true FROM bridge_delegations WHERE error_code = 'no_process'")
    assert await chat.ask("@scout reply here") == "answered"
    assert runner.events == ["a"]
    chat.agent.finish()
    await chat.wait_for(lambda: runner.events == ["a", "b"], "the second turn")


async def test_without_a_clone_tasks_wait_with_one_notice(chat, backlog):
    waiting = "SELECT bool_and(wait_cause IS NOT NULL) AND sum(starts) >= $1 FROM bridge_issues"
    backlog.scripts = dict.fromkeys((1, 2, 3), Obstacle.NO_CLONE)
    backlog.set_processes(1)
    await chat.start(**SETTINGS, sender_budget={"runs": 3})
    await backlog.accept(1, 2, 3)
    await chat.wait_for_row(waiting, 1)
    await chat.ledger.execute(DUE)
    await chat.wait_for_row(waiting, 2)
    await backlog.see_started(1, 2)
    backlog.scripts = {}
    await chat.ledger.execute(DUE)
    await backlog.settle()
    assert backlog.numbers == [1, 2, 3, 1, 2]
    assert len({sent.context_id for sent in backlog.sent}) == 3
    wait, *results, _summary = backlog.list_posts()
    assert "no clone is free" in wait["body"]
    assert len(results) == 3


async def test_only_tasks_by_label_wait_for_the_unprompted_budget(chat, backlog):
    await chat.start(**SETTINGS, unprompted_budget={"runs": 1})
    await backlog.accept(1, 2)
    await backlog.settle()
    await backlog.accept(3, 4, 5, by_label=True)
    await chat.wait_for_post("a daily budget is used up", DIRECT)
    await chat.ledger.execute(DUE)
    await backlog.accept(6)
    await backlog.see_started(1, 2, 3, 6)
    assert [sent.chat.unprompted for sent in backlog.sent[2:]] == [True, False]
    assert len(backlog.list_posts("a daily budget")) == 1

    async with unprompted.open_locked(chat.ledger) as connection:
        assert await issues.withdraw(connection, "scout", "r1", 4)
    await chat.ledger.execute("UPDATE bridge_issues SET accepted_at = now() - interval '8 days'")
    await backlog.settle()
    assert len(backlog.list_posts("waited for a week, and will not start: 5.")) == 1
    assert "1 withdrawn." in backlog.list_posts()[-1]["body"]


async def test_a_task_needs_its_owner_and_an_agent_that_takes_issues(chat, backlog):
    await chat.start(**SETTINGS)
    await backlog.accept(1, owner=CAROL, room_id=ROOM)
    await chat.wait_for_post("its owner has left this room")
    backlog.set_processes(0)
    await backlog.accept(2)
    await backlog.settle()
    assert "no longer has this repository" in backlog.list_posts("Issue 2:")[0]["body"]
    assert not chat.prompts


async def test_retries_continue_the_task_in_its_conversation(chat, backlog):
    backlog.scripts = {1: "fail progress,timeout,ok"}
    await chat.start(**SETTINGS)
    await backlog.accept(1, instructions="Be brief.")
    await make_due(chat)
    await backlog.settle()
    assert len(backlog.list_posts("Summary for")) == 1
    notice = chat.find_posts("It failed.", DIRECT)[-1]
    await chat.ask("!retry", room=DIRECT, **reply(notice["event_id"]))
    await backlog.settle()
    assert await chat.ledger.fetchval("SELECT reason FROM bridge_issues") == "answered"
    assert "Issue 1:" in backlog.list_posts("all done")[0]["body"]
    assert len({(sent.context_id, sent.chat.task) for sent in backlog.sent}) == 1
    assert [sent.chat.issue.starts for sent in backlog.sent] == [True, False, False]
    assert backlog.sent[-1].text == "Go on with issue 1. Do not repeat what is done.\n\nBe brief."


async def test_a_retry_cannot_double_a_later_task(chat, backlog):
    backlog.scripts = {1: "fail timeout"}
    await chat.start(**SETTINGS)
    await backlog.accept(1)
    await backlog.settle()
    notice = chat.find_posts("It failed.", DIRECT)[0]
    backlog.scripts = {1: FOREVER}
    await backlog.accept(1)
    await backlog.see_started(1, 1)
    await chat.write("!retry", room=DIRECT, **reply(notice["event_id"]))
    await chat.wait_for_post(issue_texts.NOT_RETRIED, DIRECT)
    assert backlog.numbers == [1, 1]


async def test_a_stopped_task_stays_stopped_until_a_command_continues_it(chat, backlog):
    backlog.scripts = {1: "ask x"}
    await chat.start(**SETTINGS)
    await backlog.accept(1)
    await chat.write("!stop", room=DIRECT, **reply(await chat.wait_for_question()))
    await backlog.settle()
    assert await chat.ledger.fetchval("SELECT reason FROM bridge_issues") == Ending.STOPPED
    assert not backlog.list_posts("Summary for")
    backlog.scripts = {}
    assert await backlog.accept(1) == [Acceptance.CONTINUED]
    await backlog.settle()
    first, second = backlog.sent
    assert first.context_id == second.context_id
    assert (second.chat.issue.starts, second.chat.issue.continues) == (True, True)


async def test_a_task_that_an_older_bridge_drops_starts_after_the_upgrade(chat, backlog):
    claim = """UPDATE bridge_delegations SET lease_owner = 'old', lease_expires_at = now()
               RETURNING origin || ' ' || state"""
    await chat.start(**SETTINGS)
    await chat.stop()
    await backlog.accept(1)
    await scheduler.IssueScheduler(
        ledger=chat.ledger,
        agents=chat.agent,
        ghosts=["scout"],
        limits=chat.bridge.settings.limits,
        concurrency=8,
        order_per_conversation=True,
        noticed=lambda: None,
    ).tick()
    assert await chat.ledger.fetchval(claim) == "late reply_pending"
    await chat.start(**SETTINGS)
    await chat.wait_for_row(IDLE)
    await backlog.settle()
    assert backlog.numbers == [1]
    assert len(backlog.list_posts("Opened it.")) == 1


async def test_a_stop_reaches_a_task_between_two_starts(chat, backlog, monkeypatch):
    async def skip(*_arguments):
        pass

    backlog.scripts = {1: Obstacle.NO_CLONE}
    await chat.start(**SETTINGS)
    with monkeypatch.context() as patch:
        patch.setattr(scheduler.endings, "settle_tasks", skip)
        await backlog.accept(1)
        await backlog.see_started(1)
        await chat.wait_for_row(IDLE)
        await chat.write("!stop all", room=DIRECT)
    await backlog.settle()
    assert await chat.ledger.fetchval("SELECT reason FROM bridge_issues") == Ending.STOPPED
