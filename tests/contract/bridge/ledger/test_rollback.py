"""The newest release's own code finishes open work of every kind that is newer than it.

A kind is one test with `@kind`. It leaves work with the current code, awaits `roll_back`, and
checks what the release has done. Each migration since the release must be named by one.
"""

import asyncio
import json
import os
import sys
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from corral.bridge import ports
from corral.bridge.intake.notices import room_notices
from corral.bridge.worker.job import cancellations
from corral.core.wire import issues as wire
from corral.core.wire.costs import TaskCost
from corral.core.wire.status_facts import Failure
from corral.runner.network.counting.files import JOURNAL_SUFFIX, Entry, encode_entry
from corral.runner.network.counting.usage import Usage
from corral.runner.spending.rates import Basis, Price
from corral.runner.spending.tally import Tally, Terms
from tests.contract.bridge.ledger.chat import DIRECT
from tests.contract.bridge.ledger.issue_night import OPEN
from tests.contract.bridge.ledger.test_absent_agents import SETTLED
from tests.contract.bridge.ledger.test_issue_pauses import WAITS, pause, totals
from tests.contract.bridge.ledger.test_issue_tasks import FOREVER, SETTINGS, backlog
from tests.contract.compat.releases import MIGRATIONS, NEWEST, extract_release, install_release
from tests.harness.bridge.peers import OneTask
from tests.lint.repository import ROOT

__all__ = ["backlog", "totals"]  # fixtures

DRIVER = ROOT / "tests/contract/compat/released_driver.py"
COVERED = set()


def kind(*migrations):
    """Mark a test as that of a kind of open work, which these migrations have introduced."""
    COVERED.update(migrations)
    return pytest.mark.timeout(300)


@pytest.mark.suite("quick")
def test_every_new_migration_has_its_kind():
    new = set()
    for service, count in MIGRATIONS.items():
        files = sorted(ROOT.glob(f"python/corral/{service}/sql/migrations/*.sql"))
        new.update(f"{service}/{file.stem.partition('_')[2]}" for file in files[count:])
    assert new == COVERED, f"add a test with @kind to {Path(__file__).name}"


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    folder = tmp_path_factory.mktemp("release")
    install_release(NEWEST, folder)
    extract_release(NEWEST, folder, "tests")
    return folder


@pytest.fixture
def roll_back(chat, backlog, one_target, release, tmp_path):
    """Run the release until nothing is open, and check that the current code then repeats nothing.

    Files in `tmp_path` are the runner's counts of model calls.
    """

    async def run():
        await chat.stop()
        env = os.environ | {"PYTHONPATH": f"{release / 'python'}:{release}"}
        argv = (sys.executable, "-P", DRIVER, one_target.dsn, tmp_path)
        process = await asyncio.create_subprocess_exec(*argv, cwd=release, env=env)
        assert await process.wait() == 0
        numbers = backlog.numbers
        posts = backlog.list_posts()
        await chat.start(**SETTINGS)
        await backlog.see_started(*numbers)
        assert backlog.list_posts() == posts
        assert not await chat.ledger.fetch(OPEN)
        return SimpleNamespace(**json.loads((tmp_path / "seen.json").read_text()))

    return run


def count_posts(seen, words):
    return sum(words in " ".join(post.split()) for post in seen.posts)


def list_started(seen):
    return sorted(start["issue"] for start in seen.starts)


@kind("bridge/hand_overs")
async def test_a_task_and_a_command_with_the_time_of_their_hand_over(chat, backlog, roll_back):
    async def never_respond(sent):
        assert wire.decode_query(sent.text)
        await asyncio.Event().wait()

    await chat.start(**SETTINGS)
    await chat.stop()
    await backlog.accept(1, handed_over_s=1_000_000_000)
    await chat.ledger.execute("UPDATE bridge_issues SET due_at = now() + interval '1 hour'")
    chat.agent.send = never_respond
    await chat.start(**SETTINGS)
    await chat.write("!issue 2", room=DIRECT)
    await chat.ledger.execute("UPDATE bridge_room_notices SET command_age_s = 5")
    seen = await roll_back()
    assert list_started(seen) == [1, 2]
    assert count_posts(seen, "Issue 1: result") == count_posts(seen, "Issue 2: result") == 1


@kind("bridge/paused_issues")
async def test_an_issue_task_that_a_budget_has_paused(chat, backlog, totals, roll_back):
    await pause(chat, backlog, totals)
    seen = await roll_back()
    assert seen.starts == [{"issue": 1, "context_id": backlog.sent[0].context_id}]
    assert count_posts(seen, "Your issue task has ended.") == 1


@kind("bridge/queue_pauses")
async def test_issue_tasks_whose_queue_is_paused(chat, backlog, roll_back):
    backlog.scripts = dict.fromkeys((1, 2), wire.Obstacle.NO_FORGE)
    backlog.set_processes(1)
    await chat.start(**SETTINGS)
    await backlog.accept(1, 2)
    await chat.wait_for_post("Your issue tasks", DIRECT)
    seen = await roll_back()
    assert list_started(seen) == [1, 2]
    assert count_posts(seen, "All 2 issue tasks have ended") == 1


@kind("bridge/drops")
async def test_a_drop_that_waits_for_its_agent(chat, backlog, roll_back):
    async def never_respond(_sent):
        await asyncio.Event().wait()

    await chat.start(**SETTINGS)
    await backlog.accept(1)
    await backlog.settle()
    chat.agent.send = never_respond
    await chat.write("!drop 1", room=DIRECT)
    await chat.wait_for_row("SELECT task_ids FROM bridge_drops")
    seen = await roll_back()
    assert count_posts(seen, "Its clone may still exist.") == 1


@kind("bridge/issue_comments")
async def test_a_task_whose_comment_is_not_written(chat, backlog, roll_back):
    chat.agent.card_answer = ports.Unreachable("offline")
    await chat.start(**SETTINGS)
    await backlog.accept(1, has_comments=True)
    await chat.wait_for_row("SELECT tries > 0 FROM bridge_issue_comments")
    assert list_started(await roll_back()) == [1]
    assert await chat.ledger.fetchval("SELECT published IS NULL FROM bridge_issue_comments")


@kind("bridge/pull_checks")
async def test_a_summary_that_waits_for_the_forge(chat, backlog, roll_back):
    async def lose_task(_agent, _task_id):
        return ports.TaskGone("a2a_task_not_found")

    backlog.scripts[1] = FOREVER
    backlog.is_searching = False
    chat.agent.get = lose_task
    await chat.start(**SETTINGS)
    await backlog.accept(1)
    await chat.wait_for_row("SELECT pull_check = 'due' FROM bridge_issues")
    seen = await roll_back()
    assert not seen.starts
    assert count_posts(seen, "its outcome is unknown") == 1


@kind("bridge/task_terms")
async def test_a_waiting_task_with_a_model(chat, backlog, roll_back):
    chat.agent.card_answer = ports.Unreachable("offline")
    await chat.start(**SETTINGS)
    await backlog.accept(1, model=wire.Model("small", "Small"))
    assert list_started(await roll_back()) == [1]


@kind("bridge/issue_outcomes")
async def test_a_waiting_task_with_an_outcome(chat, backlog, roll_back):
    chat.agent.card_answer = ports.Unreachable("offline")
    await chat.start(**SETTINGS)
    await backlog.accept(1)
    await chat.ledger.execute("UPDATE bridge_issues SET outcome = 'asks', outcome_line = 'Which?'")
    assert list_started(await roll_back()) == [1]


@kind("bridge/blockers")
async def test_a_task_that_waits_for_a_blocker(chat, backlog, roll_back):
    chat.agent.card_answer = ports.Unreachable("offline")
    await chat.start(**SETTINGS)
    await backlog.accept(1)
    await chat.ledger.execute("UPDATE bridge_issues SET own_wait = 'blocker', blockers = '{14}'")
    assert list_started(await roll_back()) == [1]


@kind("bridge/issue_facts", "bridge/counted_pulls")
async def test_a_waiting_task_with_the_forges_facts(chat, backlog, roll_back):
    chat.agent.card_answer = ports.Unreachable("offline")
    await chat.start(**SETTINGS)
    await backlog.accept(1)
    await chat.ledger.execute(
        "INSERT INTO bridge_issue_facts SELECT task_id, 'p' FROM bridge_issues"
    )
    await chat.ledger.execute(
        "INSERT INTO bridge_counted_pulls VALUES ('r', 9, 'scout', '', true, false, 1)"
    )
    assert list_started(await roll_back()) == [1]


@kind("bridge/issue_lists", "bridge/pushing_replies", "bridge/last_replies")
async def test_a_waiting_task_with_a_title(chat, backlog, roll_back):
    chat.agent.card_answer = ports.Unreachable("offline")
    await chat.start(**SETTINGS)
    await backlog.accept(1)
    await chat.ledger.execute("UPDATE bridge_issues SET title = 'Tax', reply_reason = 'stopped'")
    assert list_started(await roll_back()) == [1]


@kind("bridge/backlogs")
async def test_a_waiting_task_that_a_summary_has_listed(chat, backlog, roll_back):
    chat.agent.card_answer = ports.Unreachable("offline")
    await chat.start(**SETTINGS)
    await backlog.accept(1)
    await chat.ledger.execute("UPDATE bridge_issues SET summaries = 1, idle_since = now()")
    seen = await roll_back()
    assert list_started(seen) == [1]
    assert count_posts(seen, "Your issue task has ended.") == 1


@kind("bridge/counted_costs")
async def test_a_guessed_cost_that_has_reached_the_daily_limit(
    chat, backlog, roll_back, monkeypatch
):
    def view(task, plain=OneTask.view):
        name = task.submission.chat.task
        cost = TaskCost(name, 100_000_000, is_guess=True, billed_micros=100_000_000)
        return replace(plain(task), task_cost=cost)

    monkeypatch.setattr(OneTask, "view", view)
    backlog.scripts[1] = FOREVER
    await chat.start(**SETTINGS, scout={"daily_cost_max": 100})
    await backlog.accept(1)
    await chat.wait_for_row(WAITS)
    seen = await roll_back()
    assert list_started(seen) == [1]
    assert count_posts(seen, "Your issue task has ended. Cost: $100.00.") == 1


@kind()
async def test_a_count_under_the_default_cap_with_guesses(roll_back, tmp_path, blockbuster):
    blockbuster.deactivate()  # the runner has no threads for its file I/O

    async def guess(usage):
        return Price(usage.output_tokens, Basis.GUESS)

    entries = [
        Entry("stated", True, Usage(model="new", output_tokens=100, stated_micros=100)),
        Entry("cut off", False, Usage(model="new", output_tokens=20, fee_micros=5)),
    ]
    journal = tmp_path / f"task{JOURNAL_SUFFIX}"
    journal.write_bytes(b"".join(map(encode_entry, entries)))
    tally = Tally(tmp_path / "task", guess, Terms(25_000_000, is_billed=True))
    await tally.update()
    assert (tally.total.micros, tally.total.is_guess) == (120, True)
    with journal.open("ab") as file:
        file.write(encode_entry(Entry("unpriced", True, Usage(model="new", output_tokens=3))))
    assert (await roll_back()).totals == {"task": 123}


@kind()
@pytest.mark.parametrize("is_confirmed", [False, True])
async def test_a_stop_whose_confirmation_is_not_posted(chat, roll_back, monkeypatch, is_confirmed):
    stopping = ports.TaskView("task-1", "c", ports.TaskState.CANCELED, cost_pending=True)
    stopped = replace(stopping, cost_pending=False, failure=Failure(pushes="It has pushed."))

    async def get(_agent, _task_id):
        return ports.Task(stopped if is_confirmed else stopping)

    async def cancel(_agent, _task_id):
        chat.agent.get = get
        return ports.Canceled(stopping)

    async def post_nothing(_notices):
        pass

    chat.agent.cancel = cancel
    monkeypatch.setattr(room_notices.RoomNotices, "_deliver_due", post_nothing)
    await chat.start(**SETTINGS)
    asked = await chat.write(FOREVER, room=DIRECT)
    await chat.wait_for(lambda: chat.prompts, "the request")
    await chat.write("!stop", room=DIRECT)
    assert await chat.outcome(asked) == "task_canceled"
    assert await chat.wait_for_row(SETTLED if is_confirmed else f"SELECT NOT ({SETTLED})")
    seen = await roll_back()
    assert count_posts(seen, f"{cancellations.CONFIRMED} It has pushed.") == is_confirmed
