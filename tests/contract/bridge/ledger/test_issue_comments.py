"""An issue's one comment follows its tasks, and its faults stop no work."""

from dataclasses import replace

import pytest

from corral.bridge import ports
from corral.bridge.issues.comments import publisher
from corral.bridge.ledger.issue_tasks import comments
from corral.core.wire import issue_comments
from corral.core.wire.issue_comments import CommentReport, NextStep, Receipt, Verdict
from tests.contract.bridge.ledger.chat import DIRECT
from tests.contract.bridge.ledger.kit import ALICE
from tests.contract.bridge.ledger.test_issue_tasks import FOREVER, SETTINGS, backlog
from tests.unit.bridge.sample_events import reply

__all__ = ["backlog"]
pytestmark = pytest.mark.suite("ci")
WRITTEN = Receipt(verdict=Verdict.WRITTEN, comment_id="7", author="corral")
PUBLISHED = "SELECT bool_and(published IS NOT NULL) FROM bridge_issue_comments"


class Forge:
    """Plays the runner for comments. `shown` has the content of each issue's comment."""

    def __init__(self, chat):
        self.chat = chat
        self.orders = []
        self.shown = {}
        self.receipt = WRITTEN
        self.disabled = ()  # projects
        self.writers = set()
        self._send = chat.agent.send
        chat.agent.send = self._receive

    async def _receive(self, sent):
        query = issue_comments.decode_query(sent.text)
        if query is None:
            return await self._send(sent)
        assert sent.chat.steer
        assert sent.chat.conversations
        self.orders += query.orders
        report = CommentReport(is_enabled=False)
        if query.project not in self.disabled:
            report = CommentReport(is_enabled=True, receipts=(self.receipt,) * len(query.orders))
        if WRITTEN in report.receipts:
            self.writers.add(query.project)
            self.shown |= {order.number: order.content for order in query.orders}
        return ports.Task(ports.TaskView("query", "c", ports.TaskState.COMPLETED, report.encode()))

    async def see(self, number, words):
        def has_words():
            return number in self.shown and words in self.shown[number].state

        await self.chat.wait_for(has_words, words)
        return self.shown[number]


@pytest.fixture
def forge(chat, backlog, monkeypatch):
    monkeypatch.setattr(publisher, "INTERVAL_S", 0.05)
    monkeypatch.setattr(comments, "RETRY_MIN_S", 0)
    return Forge(chat)


@pytest.mark.suite("quick")
async def test_one_comment_follows_each_attempt(chat, backlog, forge):
    backlog.scripts[1] = FOREVER
    await chat.start(**SETTINGS)
    await backlog.accept(1, has_comments=True, instructions="From the chat.")
    await backlog.accept(2)
    await forge.see(1, "is working")
    await chat.write("!stop all", room=DIRECT)
    assert (await forge.see(1, "was stopped")).next_step is NextStep.HAND_OVER
    await backlog.settle()
    await chat.ledger.execute("DELETE FROM bridge_issues")  # as after 30 days
    del backlog.scripts[1]
    await backlog.accept(1, has_comments=True)
    assert (await forge.see(1, "proposed a change")).pull_number == 101

    first, *later = forge.orders
    assert {(order.number, order.key) for order in forge.orders} == {(1, first.key)}
    assert {(order.comment_id, order.author) for order in later} == {("7", "corral")}
    versions = [order.version for order in forge.orders]
    assert versions == sorted(set(versions))
    assert "From the chat" not in str(forge.orders)


async def test_only_the_stated_line_is_published_also_of_an_old_task(chat, backlog, forge):
    backlog.scripts[1] = "reply For the chat only."
    await chat.start(**SETTINGS)
    await backlog.accept(1, has_comments=True)
    await forge.see(1, "without a pull request")
    await backlog.settle()
    await chat.ledger.execute(
        """UPDATE bridge_issues SET outcome = 'asks', outcome_line = 'Which tax?',
                                    ended_at = now() - interval '1 day'"""
    )
    await chat.start(**SETTINGS)
    asks = await forge.see(1, "has a question")
    assert (asks.line, asks.next_step, asks.takes_label) == ("Which tax?", NextStep.ANSWER, True)
    assert "For the chat" not in str(forge.orders)

    backlog.scripts[1] = FOREVER
    result = await chat.wait_for_post("For the chat only.", DIRECT)
    await chat.write("The local one.", room=DIRECT, **reply(result["event_id"]))
    await forge.see(1, "is working")
    await chat.write("!stop all", room=DIRECT)
    await chat.wait_for(lambda: forge.shown[1].next_step is not NextStep.NONE, "its end")


@pytest.mark.parametrize("operator", [{}, {"operator": ALICE}])
async def test_a_refusal_and_a_deletion_are_each_told_once(chat, backlog, forge, operator):
    forge.receipt = Receipt(verdict=Verdict.REFUSED, error="it needs write:issue")
    await chat.start(**SETTINGS, **operator, alert_after_s=1)
    await backlog.accept(1, 2, has_comments=True)
    await chat.wait_for_post("it needs write:issue", DIRECT)
    await backlog.see_started(1, 2)
    await chat.wait_for_row("SELECT bool_and(tries > 2) FROM bridge_issue_comments")
    forge.receipt = WRITTEN
    await forge.see(2, "proposed a change")
    await backlog.settle()

    forge.receipt = replace(WRITTEN, verdict=Verdict.DELETED)
    await backlog.accept(1, has_comments=True)
    await chat.wait_for_post("is gone", DIRECT)
    count = len(forge.orders)
    await backlog.settle()
    assert len(forge.orders) == count
    assert len(backlog.list_posts("cannot comment")) == len(backlog.list_posts("is gone")) == 1
    forge.receipt = WRITTEN
    await backlog.accept(1, has_comments=True)
    await chat.wait_for(lambda: len(forge.orders) > count, "a new comment")
    assert not forge.orders[count].comment_id


async def test_a_project_that_has_turned_it_off_is_not_asked_again(chat, backlog, forge):
    forge.disabled = ("app",)
    await chat.start(**SETTINGS)
    await backlog.accept(1, has_comments=True)
    await backlog.settle()
    await chat.wait_for(lambda: forge.orders and forge.orders[-1].content.pull_number, "the order")
    await chat.wait_for_row(PUBLISHED)
    count = len(forge.orders)
    await backlog.wait_for_passes(10)
    assert len(forge.orders) == count


@pytest.mark.parametrize(("off", "line"), [((), "Which tax?"), (("spare",), "")])
async def test_a_moved_task_keeps_its_comment_and_its_own_setting(chat, backlog, forge, off, line):
    backlog.scripts[1] = "reply Asked."
    await chat.start(**SETTINGS)
    await backlog.accept(1, has_comments=True)
    await forge.see(1, "without a pull request")
    await backlog.settle()
    forge.disabled = off
    await chat.ledger.execute(
        """UPDATE bridge_issues SET outcome = 'asks', outcome_line = 'Which tax?',
                                    moved_from = 'scout', project = 'spare'"""
    )
    await chat.start(**SETTINGS)
    assert (await forge.see(1, "has a question")).line == line
    assert forge.writers == {"app"}
