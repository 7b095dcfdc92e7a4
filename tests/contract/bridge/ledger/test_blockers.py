"""No task starts for an issue that is blocked or that others have, unless its owner says so."""

from dataclasses import replace

import pytest

from corral.bridge import ports
from corral.bridge.issues import blocker_watch
from corral.bridge.ledger.issue_tasks import issues
from corral.bridge.ledger.issue_tasks.issues import Acceptance, IssueRequest
from corral.bridge.ledger.queue import unprompted
from corral.core.wire import issue_looks, issue_terms
from corral.core.wire import issues as wire
from corral.core.wire.issues import Entry, IssueState, Obstacle, PullLink, Report, Result
from corral.core.wire.run_facts import RunFacts
from tests.contract.bridge.ledger.chat import DIRECT
from tests.contract.bridge.ledger.kit import ALICE, BOB, ROOM
from tests.contract.bridge.ledger.test_issue_tasks import DUE, SETTINGS, backlog
from tests.contract.bridge.ledger.test_labels import emit

__all__ = ["backlog"]
pytestmark = pytest.mark.suite("ci")
PULL = PullLink(7, "https://forge.test/pull/7")


class Forge:
    """Plays the runner's looks. `facts` has the further fields of each issue's `Entry`."""

    def __init__(self, chat, backlog):
        self.chat = chat
        self.facts = {}
        self.open_pulls = {}  # by number; they do not say that they close an issue
        self.report = None  # in place of a poll's
        self.polls = 0
        self._backlog = backlog
        self._send = chat.agent.send
        chat.agent.send = self._receive

    def _describe(self, number, other_pulls=()):
        pull = next(filter(None, map(self.open_pulls.get, other_pulls)), None)
        entry = Entry(number=number, state=IssueState.OPEN, closing_pull=pull)
        return replace(entry, **self.facts.get(number, {}))

    async def _receive(self, sent):
        view = ports.TaskView(sent.message_id, sent.context_id or "c", ports.TaskState.COMPLETED)
        issues = dict.fromkeys(wire.decode_query(sent.text) or (), ())
        if look := issue_looks.decode_query(sent.text):
            issues = look.issues
            self.polls += look.is_poll
        if issues:
            entries = tuple(self._describe(*issue) for issue in issues.items())
            report = self.report or Report(project="app", repository="r1", entries=entries)
            return ports.Task(replace(view, text=report.encode()))
        if issue_terms.decode_query(sent.text):
            return ports.Task(replace(view, text=issue_terms.Terms().encode()))
        if (task := sent.chat.issue) and task.heeds_links:
            entry = self._describe(task.number, task.other_pulls)
            if entry.closing_pull or entry.blockers:
                obstacle = Obstacle.HAS_PULL if entry.closing_pull else Obstacle.BLOCKED
                links = {"closing_pull": entry.closing_pull, "blockers": entry.blockers}
                facts = RunFacts(issue_result=Result(obstacle=obstacle, **links))
                return ports.Task(replace(view, text="No start.", facts=facts))
        return await self._send(sent)

    async def ask(self, command, sender=ALICE, room=DIRECT):
        event_id = await self.chat.write(command, sender, room)
        return (await self.chat.wait_for_post(event_id, room))["content"]["body"]

    async def look(self):
        """Let the next look at blockers happen now."""
        polls = self.polls
        await self.chat.ledger.execute(DUE)
        await self.chat.wait_for(lambda: self.polls > polls, "the look")
        await self._backlog.wait_for_passes(3)


@pytest.fixture
def forge(chat, backlog, monkeypatch):
    monkeypatch.setattr(blocker_watch, "INTERVAL_S", 0.05)
    return Forge(chat, backlog)


async def give_to_other_agent(chat, number, **fields):
    """Add a waiting task that is not due, because this bridge has no such agent to start it."""
    issue = {"project": "app", "repository": "r1", "number": number, **fields}
    request = IssueRequest(source="$other", ghost="other", owner=ALICE, room_id=DIRECT, **issue)
    async with unprompted.open_locked(chat.ledger) as connection:
        await issues.accept(connection, request)
        await connection.execute(
            "UPDATE bridge_issues SET due_at = 'infinity' WHERE ghost = 'other'"
        )


@pytest.mark.suite("quick")
async def test_a_blocked_task_starts_once_the_forge_says_that_nothing_blocks(chat, backlog, forge):
    await chat.start(**SETTINGS)
    forge.facts = {5: {"blockers": ("14", "acme/api#3", "")}, 6: {"assignees": ("ann",)}}
    reply = await forge.ask("!issue 5 6")
    wait = "waits for issues 14, `acme/api#3` and an issue that the token cannot read"
    assert f"- #5 ({wait})\n- #6 (assigned to `ann`)" in reply
    assert "`!issue 5 anyway` starts it now" in reply
    await backlog.see_started(6)

    await chat.ledger.execute("UPDATE bridge_issues SET accepted_at = now() - interval '8 days'")
    forge.facts[5] = {"blockers": ("14",)}
    await forge.look()
    assert "waits for issue 14" in await forge.ask("!issues")
    forge.facts[5] = {"state": IssueState.UNKNOWN}
    await forge.look()
    assert backlog.numbers == [6]
    forge.facts.clear()
    await forge.look()
    await backlog.see_started(5, 6)


async def test_anyway_overrides_everything_but_only_for_the_owner(chat, backlog, forge):
    await chat.start(**SETTINGS)
    forge.facts = {5: {"blockers": ("14",)}, 6: {"closing_pull": PULL}, 8: {"open_pull": 3}}
    reply = await forge.ask("!issue 5 6 8: Add tests.", room=ROOM)
    assert f"- #6: [pull request 7]({PULL.url}) is already open for it." in reply
    assert "send `!issue 6 anyway`" in reply
    assert "only its owner" in await forge.ask("!issue 5 anyway", BOB, ROOM)
    assert "which waits for issue 14" in await forge.ask("!issue 5", room=ROOM)
    await backlog.see_started()

    forge.facts[9] = {"blockers": ("14",)}
    assert "Not taken" not in await forge.ask("!issue 5 6 8 9 anyway: Be brief.", room=ROOM)
    await backlog.see_started(5, 6, 8, 9)
    assert all(sent.chat.issue.anyway for sent in backlog.sent)
    assert backlog.sent[backlog.numbers.index(5)].text.endswith("Add tests.\n\nBe brief.")


async def test_the_start_looks_again(chat, backlog, forge):
    await chat.start(**SETTINGS)
    forge.facts = {5: {"blockers": ("14",)}, 6: {"closing_pull": PULL}}
    await backlog.accept(5, 6)
    await chat.wait_for_post("Issue 5 waits for issue 14. A task starts by itself", DIRECT)
    refusal = await chat.wait_for_post("I did not start", DIRECT)
    assert PULL.url in refusal["content"]["body"]
    await backlog.see_started()
    forge.facts.clear()
    await forge.look()
    await backlog.see_started(5)
    assert not chat.find_posts("No start.", DIRECT)


async def test_a_cycle_gets_one_notice_and_a_stop_ends_the_wait(chat, backlog, forge):
    await chat.start(**SETTINGS)
    forge.facts = {5: {"blockers": ("6",)}}
    await forge.ask("!issue 5")
    forge.facts[5]["is_in_cycle"] = True
    await forge.look()
    await forge.look()
    notice = await chat.wait_for_post("Issue 5 waits for issue 6, in a cycle", DIRECT)
    assert notice["content"]["m.mentions"] == {"user_ids": [ALICE]}
    assert len(chat.find_posts("A cycle never ends", DIRECT)) == 1
    await chat.write("!stop all", ALICE, DIRECT)
    await chat.wait_for_row("SELECT reason = 'stopped' FROM bridge_issues")


async def test_a_task_whose_blockers_can_no_longer_be_asked_for_is_told_why(chat, backlog, forge):
    await chat.start(**SETTINGS)
    forge.facts = {5: {"blockers": ("6",)}}
    await forge.ask("!issue 5")
    forge.facts.clear()
    forge.report = Report(refusal="No such project.")
    backlog.scripts[5] = Obstacle.NO_PROJECT
    await forge.look()
    await chat.wait_for_post("no longer has this repository", DIRECT)


async def test_another_agents_task_and_its_pull_request_count(chat, backlog, forge):
    await chat.start(**SETTINGS)
    await give_to_other_agent(chat, 5)
    assert "- #5: `other` already has [a task for it](" in await forge.ask("!issue 5")
    assert "- #5: another agent has taken it." in await forge.ask("!issue 5", BOB, ROOM)
    assert await backlog.accept(5, by_label=True) == [Acceptance.OTHER_AGENT]
    await chat.ledger.execute(
        """UPDATE bridge_issues SET state = 'ended', reason = 'answered', ended_at = now(),
                  summarised = true, moved_from = 'scout', pull_number = 7"""
    )
    forge.open_pulls[7] = PULL
    assert PULL.url in await forge.ask("!issue 5")
    await backlog.accept(5)
    assert PULL.url in (await chat.wait_for_post("I did not start", DIRECT))["content"]["body"]
    await backlog.settle()
    forge.open_pulls.clear()
    await forge.ask("!issue 5")
    await backlog.see_started(5)


async def test_a_task_gives_way_to_one_that_was_handed_over_anyway(chat, backlog, forge):
    await chat.start(**SETTINGS)
    forge.facts = {5: {"blockers": ("6",)}}
    await forge.ask("!issue 5")
    await give_to_other_agent(chat, 5, anyway=True)
    forge.facts.clear()
    await chat.ledger.execute("UPDATE bridge_issues SET due_at = now() WHERE NOT anyway")
    await chat.wait_for_post("Issue 5: I did not start, because another agent has taken it", DIRECT)
    await backlog.see_started()


async def test_a_label_gets_the_same_look(chat, backlog, forge):
    await chat.start(**SETTINGS)
    forge.facts = {12: {"closing_pull": PULL}}
    await emit(chat, "first", owner=ALICE)
    assert PULL.url in (await chat.wait_for_post("starts nothing", DIRECT))["content"]["body"]
    forge.facts = {12: {"blockers": ("14",), "assignees": ("ann",)}}
    await emit(chat, "second", owner=ALICE)
    await chat.wait_for_post("assigned to `ann`", DIRECT)
    await chat.wait_for_post("Issue 12 waits for issue 14", DIRECT)
    await backlog.see_started()
    await forge.ask("!issue 12 anyway")
    await backlog.see_started(12)
    assert backlog.sent[0].chat.issue.by_label
