"""The ledger's facts about issue tasks equal a mock forge's state, through a real follower.

The test takes the place of the timers, and of everything between the bridge and the runner.
"""

import asyncio
import json
import shutil
from dataclasses import replace
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest
import pytest_asyncio

from corral.bridge import ports
from corral.bridge.intake.notices.pull_overview import reword_entry
from corral.bridge.issues import forge_watch
from corral.bridge.ledger.issue_tasks import forge_facts, issues, overview, states
from corral.bridge.ledger.issue_tasks.forge_facts import FollowUp
from corral.bridge.ledger.issue_tasks.issues import IssueRequest, IssueTask
from corral.bridge.ledger.issue_tasks.states import State
from corral.bridge.ledger.queue import unprompted
from corral.core import codec
from corral.core.wire import forge_facts as wire
from corral.core.wire.costs import TaskCost
from corral.core.wire.pulls import EventKind
from corral.runner.follow import request_budget
from corral.runner.follow.watches import poll_main, watcher
from corral.runner.follow.watches.messages import StateRequest
from corral.runner.forge.setup.identity import identify_repository
from corral.runner.protocol.messages import decode_event
from corral.runner.storage.spool import Spool
from tests.contract.bridge.ledger.chat import DIRECT
from tests.contract.bridge.ledger.kit import ALICE
from tests.contract.bridge.ledger.test_issue_tasks import SETTINGS, backlog
from tests.contract.bridge.ledger.test_pulls import Runner
from tests.harness.bridge.peers import OneTask
from tests.harness.clock import MovableClock
from tests.harness.forge.mocks import GitHubMock, GitLabMock, Response
from tests.unit.runner.follow.test_follower import Following

__all__ = ["backlog"]
pytestmark = pytest.mark.suite("ci")
PULLS = 4
CARD = ports.Card("agent", "1.0", late_output=True, issue_processes=3)
END = """UPDATE bridge_issues SET state = 'ended', reason = 'answered', ended_at = now(),
                pull_number = $2, outcome = $3 WHERE number = $1"""


class Morning(Following):
    """Four tasks with a pull request, and one that asks. Both sides can be killed and restored."""

    def __init__(self, folder, forge, clock, ledger):
        self.ledger = ledger
        self.signals = 0
        self.queries = 0
        self.is_online = True
        self.backups = []
        self.restart_bridge()
        super().__init__(folder, forge, clock)

    def restart(self):
        super().restart()
        self.follower._spool.start(lambda _: None)

    def restart_bridge(self):
        async def find_card(_ghost):
            return CARD

        cards = SimpleNamespace(find=find_card)
        queries = SimpleNamespace(ledger=self.ledger, cards=cards, exchange=self._exchange)
        self.bridge = forge_watch.ForgeWatch(queries, ["scout"])

    async def read_output(self, command, environment, confinement, question):
        if poll_main.__name__ not in " ".join(command):
            return await super().read_output(command, environment, confinement, question)
        request = codec.convert(json.loads(question), StateRequest)
        return codec.encode(await poll_main.run_poll(request))

    async def _exchange(self, sent):
        self.queries += 1
        if not self.is_online:
            return None
        request = SimpleNamespace(origin=sent.chat, sender=b"ada", channel=b"c", thread=b"query")
        report = await self.follower.open_watcher().answer(wire.decode_query(sent.text), request)
        return ports.TaskView("query", "c", ports.TaskState.COMPLETED, report.encode())

    async def begin(self):
        for commit in await self.open(PULLS):
            self.forge.set_check(commit, "test", "success")
        self.issue_of = {}
        for pull in [*range(1, PULLS + 1), None]:
            number = self.issue_of[pull] = self.forge.add_issue("Bug", "", "ada")
            request = IssueRequest(
                source="$command",
                ghost="scout",
                project="shop",
                repository=identify_repository(self.route),
                number=number,
                owner=ALICE,
                room_id=DIRECT,
            )
            async with unprompted.open_locked(self.ledger) as connection:
                await issues.accept(connection, request)
            await self.ledger.execute(END, number, pull, None if pull else "asks")
        await self.pass_minutes(3)

    async def pass_minutes(self, count):
        for _ in range(count):
            await self.run_runner()
            await self.run_bridge()

    async def run_runner(self):
        self.clock.advance(60)
        await self.follower._pollers["shop"]._poll()
        for watch in self.follower.open_watcher()._watches.values():
            await self.follower.open_watcher().poll(watch)
            await self.follower.open_watcher().signal_change(watch)

    async def run_bridge(self):
        spool = self.follower._spool
        for held in list(spool._queue):
            if decode_event(held.path.read_bytes()).thread == b"query":
                self.signals += 1
                self.bridge.note_news("scout")
            spool.forget(held.turn)
        await self.bridge._update("scout")

    async def back_up(self):
        copy = self.folder.with_name(f"backup{len(self.backups)}")
        shutil.copytree(self.folder, copy)
        self.backups.append((copy, await self.ledger.fetch("TABLE bridge_issue_facts")))

    def restore_runner(self, copy):
        shutil.rmtree(self.folder)
        shutil.copytree(copy, self.folder)
        self.restart()

    async def restore_bridge(self, rows):
        await self.ledger.execute("DELETE FROM bridge_issue_facts")
        for row in rows:
            await self.ledger.execute(
                "INSERT INTO bridge_issue_facts SELECT ($1::bridge_issue_facts).*", tuple(row)
            )
        self.restart_bridge()

    async def read(self):
        """Return each task's facts, by its pull request's number."""
        tasks = list(map(IssueTask.of, await self.ledger.fetch("TABLE bridge_issues")))
        async with self.ledger.connection() as connection:
            known = await overview.read_facts(connection, tasks)
        return {one.task.pull_number: one for one in known}

    async def judge(self):
        now = datetime.now(UTC)
        return {pull: states.judge(one, now).state for pull, one in (await self.read()).items()}

    def expect(self, number):
        """Return the true state of the task with this pull request."""
        pull = self.forge.get_pull(number) if number else None
        if pull and pull.state != "open":
            return State.MERGED if pull.state == "merged" else State.REJECTED
        if self.forge.issues[self.issue_of[number]].state == "closed":
            return State.ISSUE_CLOSED
        if pull is None:
            return State.ASKS
        if self.forge.has_conflict(pull):
            return State.CONFLICT
        head = self.forge.read_branch(pull.branch)
        results = [job.state for job in self.forge.jobs if job.commit == head]
        by_result = {"success": State.READY, "failure": State.CHECKS_FAILED}
        return by_result.get(results[-1], State.CHECKING) if results else State.UNCHECKED

    async def change(self, rng):
        forge = self.forge
        pull = rng.choice(forge.pulls)
        steps = ["issue", "poll", "signal", "kill", "kill bridge", "backup", "runner", "bridge"]
        steps += {
            "open": ["merged", "closed", "push", "push", "base"],
            "closed": ["reopen"] * 5,
        }.get(pull.state, [])
        match step := rng.choice(steps):
            case "merged" | "closed":
                forge.end_pull(pull.number, step)
            case "reopen":
                self.reopen(pull.number)
            case "push":
                commit = forge.add_commit(pull.branch, {"more": "line\n" * rng.randrange(1, 9)})
                forge._read_head(pull)  # which moves its time
                if result := rng.choice(["success", "failure", "pending", ""]):
                    forge.set_check(commit, "test", result)
            case "base":
                forge.add_commit("main", {f"first{pull.number}": "another"})
            case "issue":
                issue = rng.choice(list(forge.issues.values()))
                forge.set_issue_state(issue.number, "closed" if issue.state == "open" else "open")
            case "poll":
                await self.run_runner()
            case "signal":
                await self.run_bridge()
            case "kill":
                self.restart()
            case "kill bridge":
                self.restart_bridge()
            case "backup":
                await self.back_up()
            case "runner":
                self.restore_runner(rng.choice(self.backups)[0])
            case "bridge":
                await self.restore_bridge(rng.choice(self.backups)[1])
        return step


@pytest.fixture
def mock():
    return GitHubMock


@pytest_asyncio.fixture(loop_scope="session")
async def morning(tmp_path, chat, blockbuster, monkeypatch, mock):
    async def rest(*_):
        await asyncio.sleep(0)

    blockbuster.deactivate()
    monkeypatch.setattr(Spool, "_send_oldest", lambda _: None)
    monkeypatch.setattr(watcher.Watcher, "_run", rest)
    monkeypatch.setattr(Following, "hear", lambda _: ["pushed"] * PULLS)
    clock = MovableClock(monkeypatch)
    clock.stop()
    clock.skip_waits(request_budget)
    (tmp_path / "runner").mkdir()
    with mock(tmp_path / "forge") as forge:
        forge.has_real_times = True
        made = Morning(tmp_path / "runner", forge, clock, chat.ledger)
        made.follower._pollers["shop"].may_fix = False
        await made.begin()
        yield made
    clock.resume()


@pytest.mark.parametrize("mock", [GitHubMock, GitLabMock])
async def test_no_row_is_false_after_any_order_of_changes_kills_and_restores(morning, rng):
    await morning.back_up()
    steps = []
    for _ in range(4):
        steps += [await morning.change(rng) for _ in range(8)]
        has_lost_signal = "runner" in steps[-8:]  # then the bridge's own interval must pass
        morning.clock.advance(forge_watch.CONFIRM_INTERVAL_S * has_lost_signal)
        await morning.pass_minutes(4)
        expected = {number: morning.expect(number) for number in morning.issue_of}
        assert await morning.judge() == expected, steps
        for number, one in (await morning.read()).items():
            assert not one.forge.staleness, steps
            if number and morning.forge.get_pull(number).state == "open":
                size = morning.forge.count_lines(morning.forge.get_pull(number))
                assert [one.forge.pull.additions, one.forge.pull.deletions] == list(size.values())


async def test_quiet_tasks_cost_one_request_a_minute_and_an_absent_bridge_one_signal(morning):
    forge = morning.forge
    await morning.pass_minutes(2)
    forge.requests.clear()
    morning.signals = morning.queries = 0
    await morning.pass_minutes(10)
    assert (morning.signals, morning.queries) == (0, 2)
    numbers = [f"/issues/{number}" for number in forge.issues]
    assert sum(one.path.endswith(("/issues", *numbers)) for one in forge.requests) == 10

    for state in ("closed", "open", "closed"):
        forge.set_issue_state(morning.issue_of[None], state)
        await morning.run_runner()
    await morning.run_bridge()
    assert (morning.signals, (await morning.judge())[None]) == (1, State.ISSUE_CLOSED)


async def test_facts_stay_and_are_stale_while_the_forge_or_the_agent_is_silent(morning):
    async def read_staleness():
        return [one.forge.staleness for _, one in sorted((await morning.read()).items(), key=str)]

    morning.forge.end_pull(1, "merged")
    await morning.pass_minutes(1)
    before = await morning.judge()
    morning.forge.intercept = lambda _: Response(503)
    morning.restart()
    await morning.pass_minutes(2)
    assert await read_staleness() == ["", *["Corral cannot read the forge"] * PULLS]
    morning.is_online = False
    await morning.pass_minutes(10)
    assert await read_staleness() == ["", *[forge_facts.SILENT] * PULLS]
    assert (await morning.judge(), before[1], before[2]) == (before, State.MERGED, State.READY)
    morning.forge.intercept = lambda _: None
    morning.is_online = True
    await morning.pass_minutes(3)
    assert set(await read_staleness()) == {""}


async def test_a_pull_request_without_a_record_has_only_its_lifecycle(morning):
    shutil.rmtree(morning.folder)
    morning.restart()
    morning.forge.end_pull(1, "merged")
    await morning.pass_minutes(12)
    judged = await morning.judge()
    assert (judged[1], judged[2]) == (State.MERGED, State.UNCHECKED)
    assert "does not follow" in (await morning.read())[2].forge.staleness


async def test_the_overview_of_pull_requests_has_the_issue_the_size_and_the_lists_words(morning):
    async def describe(follow_up=FollowUp.NONE, **changes):
        entries = await morning.follower.list_pulls("shared", "")
        entry = next(one for one in entries if one.number == 1)
        async with morning.ledger.connection() as connection:
            [task] = (await forge_facts.find_tasks(connection, "scout", [entry.pull])).values()
            [known] = await overview.read_facts(connection, [replace(task, **changes)])
        return reword_entry(entry, follow_up, known).status.strip()

    about = f"(for issue {morning.issue_of[1]}, +1 \N{MINUS SIGN}0)"
    assert await describe() == f"{about} It is ready."
    assert await describe(FollowUp.OPEN) == f"{about} It is being worked on."
    assert (await describe(reason="stopped")).endswith("pull request 1 is unfinished.")


async def test_a_tasks_cost_has_its_pull_requests_follow_up_turns_and_no_others(
    chat, backlog, monkeypatch
):
    def view(task):
        total = TaskCost(task.submission.chat.task, 1_000_000)
        return replace(plain(task), task_cost=total if task.submission.chat.pull else None)

    async def read_cost():
        task = IssueTask.of(await chat.ledger.fetchrow("TABLE bridge_issues"))
        async with chat.ledger.connection() as connection:
            [known] = await overview.read_facts(connection, [task])
        return known.cost.amount

    plain = OneTask.view
    monkeypatch.setattr(OneTask, "view", view)
    runner = Runner(chat)
    runner.scripts = dict.fromkeys(("check", "review", "other"), "task 0 mended")
    backlog.set_processes(3)
    await chat.start(**SETTINGS)
    await backlog.accept(1)
    await chat.wait_for_row("SELECT state = 'ended' FROM bridge_issues")
    await runner.follow(await chat.ledger.fetchval("SELECT event_id FROM bridge_delegations"))
    await runner.settle("check", number=101)
    await runner.settle("review", number=101)
    await runner.settle("merge", EventKind.ENDED, number=101)
    await runner.request()
    await runner.settle("other", number=7)
    assert (runner.events, await read_cost()) == (["check", "review", "other"], 2.5)

    await chat.ledger.execute("UPDATE bridge_task_costs SET issue = NULL WHERE pull IS NOT NULL")
    assert await read_cost() == 0.5
    await chat.ledger.execute("UPDATE bridge_issue_facts SET pull = 'p101'")  # as a report does
    assert await read_cost() == 2.5
