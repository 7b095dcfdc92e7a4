"""A backlog rings for its questions and its summary, and that comes when the rest has settled."""

import time
from dataclasses import replace
from datetime import timedelta

import pytest

from corral.bridge import crashpoints as points
from corral.bridge import ports
from corral.bridge.issues import summaries, summary_rules
from corral.bridge.matrix.messages import PLACEHOLDER
from corral.bridge.worker.following import progress
from corral.core import codec, crashpoints
from corral.core.failures.kinds import Kind
from corral.core.wire import work
from corral.core.wire.issues import Obstacle, Outcome, Result
from corral.core.wire.pulls import EventKind
from corral.core.wire.run_facts import RunFacts
from tests.contract.bridge.ledger.chat import DIRECT
from tests.contract.bridge.ledger.kit import ALICE, ROOM
from tests.contract.bridge.ledger.test_automatic_retries import IDLE
from tests.contract.bridge.ledger.test_issue_tasks import DUE, FOREVER, SETTINGS, backlog
from tests.contract.bridge.ledger.test_pulls import Runner
from tests.contract.bridge.ledger.test_queue_pauses import fail, faults
from tests.harness.bridge.issue_facts import make_pull
from tests.unit.bridge.sample_events import reply

__all__ = ["backlog", "faults"]
pytestmark = pytest.mark.suite("ci")
quick = pytest.mark.suite("quick")
SUMMARY = "Summary for"
ENDED = "SELECT count(*) = $1 FROM bridge_issues WHERE state = 'ended'"
AGE = """WITH locked AS (SELECT true FROM bridge_intake FOR UPDATE)
         UPDATE bridge_issues SET idle_since = idle_since - $1::interval
          WHERE idle_since IS NOT NULL AND (TABLE locked) RETURNING true"""


class Phone:
    """Alice's. It also plays the runner's part in stated questions and followed pull requests."""

    def __init__(self, chat, backlog):
        self.chat = chat
        self.backlog = backlog
        self.asking = set()  # the issues whose turns state a question
        self.passes = 0
        card = chat.agent.card_answer
        self.runner = Runner(chat)
        chat.agent.card_answer = replace(card, has_background_work=True, follows_pulls=True)
        self._send = chat.agent.send
        chat.agent.send = self._receive

    async def _receive(self, sent):
        if not (sent.chat and sent.chat.issue and sent.chat.issue.number in self.asking):
            return await self._send(sent)
        facts = RunFacts(issue_result=Result(outcome=Outcome.ASKS, outcome_line="Which?"))
        names = (sent.message_id, sent.context_id)
        return ports.Task(ports.TaskView(*names, ports.TaskState.COMPLETED, "Which?", facts=facts))

    def list_rings(self, room=DIRECT):
        bodies = [post["body"] for post in self.backlog.list_posts("m.text", room)]
        return [SUMMARY if SUMMARY in body else " ".join(body.split()) for body in bodies]

    async def hear(self, *expected, room=DIRECT):
        """Wait for these rings, and check that several more passes bring no other."""
        await self.chat.wait_for(lambda: len(self.list_rings(room)) >= len(expected), "the rings")
        enough = self.passes + 5
        await self.chat.wait_for(lambda: self.passes >= enough, "the passes")
        await self.chat.wait_for_row("SELECT count(*) = count(done_at) FROM bridge_room_notices")
        assert self.list_rings(room) == list(expected)

    async def emit(self, number, name, kind=EventKind.NOTICE):
        job = "SELECT d FROM bridge_delegations AS d WHERE origin = 'issue' AND origin_name = $1"
        self.runner.job = await self.chat.wait_for_row(job, str(number))
        await self.runner.emit(name, kind, number + 100, rings=True)

    async def report(self, number, **facts):
        await self.chat.ledger.execute(
            """INSERT INTO bridge_issue_facts (task_id, pull_number, pull_facts)
               SELECT task_id, pull_number, $2 FROM bridge_issues WHERE number = $1
               ON CONFLICT (task_id) DO UPDATE SET pull_facts = $2""",
            number,
            codec.encode(make_pull(**facts)),
        )

    async def pass_time(self, **duration):
        await self.chat.wait_for_row(AGE, timedelta(**duration))


def fail_once(*names):
    """Return the crash points that have yet to raise their error."""
    armed = list(names)

    def observe(point):
        if point in armed:
            armed.remove(point)
            raise RuntimeError(point)

    crashpoints.set_observer(observe)
    return armed


@pytest.fixture
def phone(chat, backlog, monkeypatch):
    made = Phone(chat, backlog)
    tick = summaries.Summaries.tick

    async def count_pass(self):
        await tick(self)
        made.passes += 1
        return 0.02

    monkeypatch.setattr(summaries.Summaries, "tick", count_pass)
    monkeypatch.setattr(summaries, "WORK_POLL_S", 0)
    monkeypatch.setattr(summary_rules, "GRACE", timedelta(minutes=4))  # only a test passes it
    return made


@quick
async def test_only_a_question_and_the_summary_ring_whatever_fails(chat, backlog, phone):
    phone.asking = {2}
    phone.runner.scripts["failed"] = FOREVER
    await chat.start(**SETTINGS)
    armed = fail_once(points.SUMMARY_WRITTEN, points.SUMMARY_COMMITTED)
    await backlog.accept(1, 2)
    await chat.wait_for_row(ENDED, 2)
    await phone.emit(1, "failed", EventKind.TURN)
    await chat.wait_for(lambda: chat.agent.tasks, "the follow-up turn")
    await phone.report(1, is_settled=True)
    await phone.pass_time(minutes=59)
    await phone.hear("Issue 2: Which?")
    await phone.report(1, is_settled=False)
    chat.agent.finish()
    await phone.emit(1, "passed")
    await chat.wait_for_row(IDLE)
    await phone.hear("Issue 2: Which?")
    assert backlog.list_posts("Pull request 101:")
    assert backlog.list_posts("News passed.")

    await phone.report(1, is_settled=True)
    await phone.hear("Issue 2: Which?", SUMMARY)
    assert not armed
    await phone.emit(1, "review")
    await phone.hear("Issue 2: Which?", SUMMARY, "News review.")


async def test_a_failing_base_rings_and_is_no_pull_request(chat, backlog, phone):
    backlog.scripts = {1: "reply No.", 2: FOREVER}
    await chat.start(**SETTINGS)
    await backlog.accept(1, 2)
    await chat.wait_for_row(ENDED, 1)
    await phone.emit(1, "base", EventKind.ENDED)
    await phone.hear("News base.")
    assert await chat.ledger.fetchval("SELECT count(pull_number) FROM bridge_issues") == 0


async def test_checks_hold_the_summary_for_an_hour_at_most(chat, backlog, phone):
    await chat.start(**SETTINGS)
    await backlog.accept(1, room_id=ROOM)
    await chat.wait_for_row(ENDED, 1)
    await phone.report(1, is_settled=False)
    await phone.pass_time(minutes=59)
    await phone.hear(room=ROOM)
    await phone.pass_time(minutes=1)
    await phone.hear(SUMMARY, room=ROOM)
    assert backlog.list_posts(SUMMARY, ROOM)[0]["m.mentions"] == {"user_ids": [ALICE]}


@pytest.mark.parametrize("is_late", [False, True])
async def test_an_answer_to_a_stated_question_ends_in_a_summary(chat, backlog, phone, is_late):
    phone.asking = {1}
    await chat.start(**SETTINGS)
    await backlog.accept(1)
    rings = ["Issue 1: Which?"]
    await phone.hear(*rings)
    if is_late:
        await phone.pass_time(minutes=4)
        rings.append(SUMMARY)
        await phone.hear(*rings)
    phone.asking = set()
    question = chat.find_posts("Which?", DIRECT)[0]
    await chat.ask("Euros.", room=DIRECT, **reply(question["event_id"]))
    await phone.hear(*rings)
    await phone.report(1, is_settled=True)
    await phone.hear(*rings, SUMMARY)


async def test_tasks_behind_open_questions_get_one_more_summary(chat, backlog, phone):
    backlog.scripts = {1: "ask x", 2: "ask x", 3: Obstacle.CLOSED}
    backlog.set_processes(1)
    await chat.start(**SETTINGS)
    await backlog.accept(1, 2, 3)
    await backlog.see_started(1, 2)
    questions = await chat.wait_for(
        lambda: len(found := chat.find_posts("which one?", DIRECT)) == 2 and found, "both questions"
    )
    rings = phone.list_rings()
    await phone.hear(*rings)
    await phone.pass_time(minutes=4)
    await phone.hear(*rings, SUMMARY)
    for question in questions:
        await chat.write("yes", room=DIRECT, **reply(question["event_id"]))
    await phone.hear(*rings, SUMMARY, SUMMARY)
    assert await chat.ledger.fetchval(ENDED, 3)


@pytest.mark.parametrize("has_worked", [False, True])
@pytest.mark.parametrize(("minutes", "rings"), [(50, []), (180, [SUMMARY])])
async def test_only_a_long_limit_brings_a_summary(
    chat, backlog, faults, phone, has_worked, minutes, rings
):
    reset_ms = int(time.time() + minutes * 60) * 1000
    faults[1] = fail(kind=Kind.USAGE_LIMIT, resets_at_ms=reset_ms, made_progress=has_worked)
    backlog.set_processes(1)
    await chat.start(**SETTINGS)
    await backlog.accept(1, 2)
    await chat.wait_for_post("limit", DIRECT)
    await phone.hear()
    await chat.ledger.execute(AGE, timedelta(minutes=4))
    await phone.hear(*rings)


async def test_tasks_that_wait_for_a_budget_or_a_blocker_delay_no_summary(chat, backlog, phone):
    block = """UPDATE bridge_issues SET own_wait = 'blocker', blockers = '{9}', blocked_at = now(),
                      wait_cause = NULL, due_at = now() + interval '1 day' WHERE number = 3"""
    backlog.scripts = dict.fromkeys((1, 2), "reply No.")
    await chat.start(**SETTINGS, sender_budget={"runs": 1})
    await backlog.accept(1, 2)
    await chat.wait_for_post("a daily budget", DIRECT)
    await chat.stop()
    await backlog.accept(3)
    await chat.ledger.execute(block)
    await chat.start(**SETTINGS, sender_budget={"runs": 1})
    await phone.hear()
    await phone.pass_time(minutes=4)
    await phone.hear(SUMMARY)
    assert "waits for issue 9" in backlog.list_posts(SUMMARY)[0]["body"]
    await chat.start(**SETTINGS)
    await chat.ledger.execute(f"{DUE} AND number = 2")
    await chat.wait_for_row(ENDED, 2)
    await phone.pass_time(minutes=4)
    await phone.hear(SUMMARY, SUMMARY)


@quick
async def test_a_background_command_may_still_open_a_pull_request(chat, backlog, phone):
    backlog.scripts = {1: "reply The tests run."}
    phone.runner.work = [work.Entry(0, work.WorkKind.COMMAND, "make", ALICE, 1)]
    await chat.start(**SETTINGS)
    await backlog.accept(1)
    await chat.wait_for_row("SELECT has_background_work FROM bridge_issues")
    await phone.hear()
    await phone.pass_time(hours=1)
    await phone.hear(SUMMARY)
    phone.runner.work = []
    await phone.hear(SUMMARY, SUMMARY)
    first, second = (post["body"] for post in backlog.list_posts(SUMMARY))
    assert "its background work still runs" in first
    assert "pull request" not in first
    assert "background work" not in second


@pytest.mark.parametrize("is_forbidden", [False, True])
async def test_the_progress_message_is_removed(chat, backlog, monkeypatch, is_forbidden):
    removed = []

    async def redact(_client, _ghost, _room_id, _txn_id, event_id):
        removed.append(event_id)
        return ports.Forbidden("m_forbidden") if is_forbidden else ports.Sent("$redaction")

    monkeypatch.setattr("corral.bridge.matrix.client.MatrixRooms.redact", redact)
    monkeypatch.setattr(progress, "MESSAGE_AFTER_S", 0)
    backlog.scripts = {1: FOREVER}
    await chat.start(**SETTINGS, placeholder_after_s=0)
    await backlog.accept(1, plain=True)
    message = await chat.wait_for_post(PLACEHOLDER, DIRECT)
    fail_once(points.PROGRESS_REMOVED)
    chat.agent.finish()
    await backlog.settle()
    assert removed == [message["event_id"]] * 2
    assert [post["body"] for post in backlog.list_posts()].count("Issue 1:\n\ndone") == 1
    assert bool(backlog.list_posts("Finished.")) is is_forbidden
