"""A task's total is charged once, is shown, and stops the work whose budget it uses up."""

import itertools
from dataclasses import replace

import pytest

from corral.bridge import ports
from corral.bridge.budgets import Budgets
from corral.bridge.cli.budgets import _format_row as format_budget
from corral.bridge.intake.commands.retries import GO_ON
from corral.bridge.ledger.operators import listing
from corral.bridge.ledger.queue import dependents, unprompted
from corral.bridge.ledger.queue.unprompted import UnpromptedJob
from corral.bridge.ledger.spending.budgets import list_budgets
from corral.bridge.origins import Origin
from corral.core.clock import wall_ms
from corral.core.diagnosis.listing import Query
from corral.core.failures.kinds import Kind
from corral.core.wire.costs import TaskCost
from corral.core.wire.status_facts import Failure
from corral.core.wire.work import Action
from corral.overview import messages
from tests.contract.bridge.ledger.chat import DIRECT, SCOUT
from tests.contract.bridge.ledger.kit import ALICE, BOB
from tests.contract.bridge.ledger.test_background import stops
from tests.contract.bridge.ledger.test_budgets import ZONE
from tests.harness.bridge.peers import OneTask

__all__ = ["stops"]
pytestmark = pytest.mark.suite("ci")
quick = pytest.mark.suite("quick")
SPENT = "SELECT round(sum(cost)::numeric, 6)::float8 FROM bridge_usage"
RUNNING = "SELECT count(*) = $1 FROM bridge_delegations WHERE state = 'awaiting_task'"
IDLE = "SELECT count(*) = count(terminal_at) FROM bridge_delegations"
STOPPED = "daily budget is used up, so I stopped"
MARKS = ("has_unpriced", "is_guess", "billed_micros")
HOOK_ROOM = "!hooks:example.org"
HOOK_BUDGETS = [
    {"sender_budgets": {"webhook:ci": {"cost": 1}}},
    {"unprompted_budget": {"cost": 1.25}},  # of which its share is 1
]
CURSORS = itertools.count(1)


@pytest.fixture(autouse=True)
def shown(chat, monkeypatch):
    """By the last word of a prompt: the fields that its task shows, and `micros` for its total."""
    fields = {}
    chat.agent.card_answer = ports.Card("agent", "1.0", chat=True)

    def view(task, plain=OneTask.view):
        given = dict(fields.get(task.text.partition("\n")[0].split()[-1], {}))
        if "micros" in given:
            total = TaskCost(task.submission.chat.task, given.pop("micros"))
            marks = {name: given.pop(name) for name in MARKS if name in given}
            given["task_cost"] = replace(total, **marks)
        is_unstarted = task.wait is not None and task.state is ports.TaskState.CANCELED
        return replace(plain(task), is_unstarted=is_unstarted, **given)

    monkeypatch.setattr(OneTask, "view", view)
    return fields


async def start(chat, **settings):
    await chat.start(concurrency=8, room_rate_per_min=0, time_zone=ZONE, **settings)


async def wait_for_spent(chat, amount):
    await chat.wait_for_row(f"SELECT ({SPENT}) = $1", amount)


async def enforce_budgets(chat):
    await chat.bridge._coordinator._enforce_budgets()


async def start_in_rooms(chat, *texts, sender=ALICE):
    rooms = [f"!{text.split()[-1]}:example.org" for text in texts]
    for room, text in zip(rooms, texts, strict=True):
        chat.server.create_room(room, sender, SCOUT)
        await chat.write(f"@scout {text}", sender, room)
    return rooms


async def report_cost(chat, micros, **marks):
    """The first task has cost this much in all, outside its turn."""
    job = await chat.ledger.fetchrow("SELECT * FROM bridge_delegations ORDER BY seq")
    cursor = next(CURSORS)
    late = ports.LateTask(cursor, f"r{cursor}", job["context_id"], job["task_id"], "", True, ALICE)
    chat.agent.late.put_nowait(replace(late, cost_report=TaskCost(job["job_id"], micros, **marks)))
    await chat.wait_for_row("SELECT cursor = $1 FROM bridge_late_cursors", cursor)


@quick
async def test_six_running_tasks_all_stop_at_the_agents_budget(chat, shown):
    await start(chat, agent_budget={"cost": 1})
    rooms = await start_in_rooms(chat, *(f"task inf t{number}" for number in range(6)))
    await chat.wait_for_row(RUNNING, 6)
    shown["t0"] = {"micros": 600_000}
    await wait_for_spent(chat, 0.6)
    assert not chat.agent.cancels
    shown["t1"] = {"micros": 400_000, "actions": "Finished: ran `make`."}
    for room in rooms:
        assert "!retry" in (await chat.wait_for_post(STOPPED, room))["content"]["body"]
    assert len(chat.agent.cancels) == 6
    assert chat.find_posts("ran `make`", rooms[1])
    for table in ("bridge_stopped_tasks", "bridge_failed_runs"):  # so pull requests stay followed
        assert not await chat.ledger.fetchval(f"SELECT count(*) FROM {table}")


@pytest.mark.parametrize(
    "last",
    [pytest.param({"micros": 3_000_000, "billed_micros": 3_000_000}, marks=quick), {"cost": 3}],
)
async def test_a_slow_stop_is_charged_its_last_cost(chat, shown, last):
    await start(chat, scout={"daily_cost_max": 3}, retry_max_s=0.02, claim_interval_s=0.05)
    (room,) = await start_in_rooms(chat, "task inf a")
    shown["a"] = {"micros": 1_000_000} if "micros" in last else {"cost": 1}
    await wait_for_spent(chat, 1)
    shown["a"]["cost_pending"] = True
    await chat.write("@scout !stop", room=room)
    await chat.wait_for_post("may still run", room)
    await chat.wait_for_row(IDLE)
    shown["a"] = last
    await chat.wait_for_row("SELECT count(cancel_due_at) = 0 FROM bridge_delegations")
    assert await chat.ledger.fetchval(f"{SPENT} WHERE payer = $1 AND NOT unprompted", ALICE) == 3
    assert await chat.ledger.fetchval("SELECT sum(cost) FROM bridge_task_costs") == 3
    outcome = "agent_budget_exhausted" if "micros" in last else "answered"
    assert await chat.ask("task 0 b", room=DIRECT) == outcome


@quick
async def test_the_daily_limit_covers_only_billed_calls(chat, shown):
    await start(chat, scout={"daily_cost_max": 100})
    await start_in_rooms(chat, "task inf a")
    shown["a"] = {"micros": 250_000_000, "billed_micros": 99_000_000}
    await wait_for_spent(chat, 250)
    assert await chat.ask("task 0 b", room=DIRECT) == "answered"
    assert not chat.agent.cancels
    shown["a"] = {"micros": 251_000_000, "billed_micros": 100_000_000}
    await chat.wait_for_post(STOPPED, "!a:example.org")
    assert await chat.ask("task 0 b", room=DIRECT) == "agent_budget_exhausted"
    await start(chat, scout={"daily_cost_max": 100}, agent_budget={"cost": 300})
    assert await chat.ask("task 0 b", room=DIRECT) == "agent_budget_exhausted"


async def test_the_daily_limit_covers_only_todays_part_of_a_task(chat, shown):
    shown["a"] = {"micros": 90_000_000, "billed_micros": 90_000_000}
    await start(chat, scout={"daily_cost_max": 100})
    assert await chat.ask("task 0 a", room=DIRECT) == "answered"
    for table in ("bridge_usage", "bridge_counted_costs"):
        await chat.ledger.execute(f"UPDATE {table} SET starts_at = starts_at - interval '2 days'")
    await report_cost(chat, 189_000_000, billed_micros=189_000_000)
    assert await chat.ask("task 0 b", room=DIRECT) == "answered"
    await report_cost(chat, 190_000_000, billed_micros=190_000_000)
    assert await chat.ask("task 0 b", room=DIRECT) == "agent_budget_exhausted"


async def test_false_is_no_limit_in_a_budget(chat):
    await start(chat, scout={"budget": {"cost": False, "runs": False}})
    assert await chat.ask("task 0 a", room=DIRECT) == "answered"


async def test_a_stopped_task_can_be_retried_once_its_budget_allows_that(chat, shown):
    shown["a"] = {"micros": 1_000_000}
    await start(chat, sender_budgets={ALICE: {"cost": 1}})
    await start_in_rooms(chat, "task inf b", sender=BOB)
    assert await chat.ask("task inf a", room=DIRECT) == "run_failed"
    assert await chat.ask("!retry", room=DIRECT) == "sender_budget_exhausted"
    await start(chat, sender_budgets={ALICE: {"cost": 2}})
    shown["a"] = {"micros": 1_300_000}
    await chat.write("!retry", room=DIRECT)
    await wait_for_spent(chat, 1.3)
    assert len(chat.agent.cancels) == 1


@pytest.mark.parametrize("budget", [{"runs": 2}, {"run_time_s": 50}])
async def test_other_limits_stop_no_running_task(chat, shown, budget):
    await start(chat, agent_budget=budget)
    await start_in_rooms(chat, "task inf a")
    await chat.wait_for_row(RUNNING, 1)  # so that it is task-1
    await start_in_rooms(chat, "queued 0 b")
    await chat.wait_for_row("SELECT true FROM bridge_delegations WHERE wait_cause = 'busy'")
    await chat.ledger.execute(
        "UPDATE bridge_delegations SET running_since = running_since - interval '60 s'"
    )
    if "run_time_s" in budget:
        await chat.wait_for_post("has used up its daily budget", "!b:example.org")
    await start_in_rooms(chat, "reply c")
    await chat.wait_for_post("has used up its daily budget", "!c:example.org")
    assert chat.agent.cancels == (["task-2"] if "run_time_s" in budget else [])


@quick
async def test_a_task_in_the_agents_queue_does_not_start_after_its_budget(chat, shown):
    await start(chat, agent_budget={"cost": 1})
    [room] = await start_in_rooms(chat, "queued 0 b")
    await chat.wait_for_row(RUNNING, 1)
    shown["a"] = {"cost": 1.0}  # as from a gateway of release 0.10
    await chat.ask("task 0 a", room=DIRECT)
    notice = await chat.wait_for_post("has used up its daily budget", room)
    assert "The budget resets on" in notice["content"]["body"]
    assert chat.agent.cancels == ["task-1"]


async def test_a_run_that_a_budget_stops_is_no_failure_of_its_schedule(chat, shown):
    shown["a"] = {"micros": 1_000_000}
    await start(chat, agent_budget={"cost": 1})
    await run_schedule(chat, "task inf a")
    await chat.wait_for_post(STOPPED, DIRECT)
    await chat.wait_for_row("SELECT last_reason FROM bridge_schedules")
    assert await chat.ledger.fetchval("SELECT failures FROM bridge_schedules") == 0


async def run_schedule(chat, text):
    await chat.write(f"!schedule every 1h {text}", room=DIRECT)
    await chat.wait_for_row("SELECT count(*) FROM bridge_schedules")
    await chat.ledger.execute("UPDATE bridge_schedules SET next_at = now(), wake_at = now()")


@quick
@pytest.mark.parametrize(
    ("micros", "budget"),
    [(1_000_000, "this agent's daily budget"), (800_000, "share of the daily budget")],
)
async def test_the_unprompted_budget_stops_a_schedule_and_no_request(chat, shown, micros, budget):
    await start(chat, unprompted_budget={"cost": 1})
    shown["b"] = {"micros": 5_000_000}
    await start_in_rooms(chat, "task inf b")
    await wait_for_spent(chat, 5)
    shown["a"] = {"micros": 700_000}
    await run_schedule(chat, "task inf a")
    await wait_for_spent(chat, 5.7)
    await enforce_budgets(chat)
    assert not await chat.ledger.fetchval("SELECT count(budget_stop) FROM bridge_delegations")
    shown["a"] = {"micros": micros}
    await chat.wait_for_post(f"{budget} is used up, so I stopped", DIRECT)
    assert chat.agent.cancels == ["task-2"]


@quick
async def test_the_unprompted_budget_stops_only_the_background_work_of_a_schedule(chat, stops):
    chat.agent.card_answer = replace(chat.agent.card_answer, chat=True)
    await start(chat, unprompted_budget={"cost": 1})
    await run_schedule(chat, "task 0 a")
    await chat.wait_for_row("SELECT terminal_at FROM bridge_delegations")
    await report_cost(chat, 1_000_000)
    await chat.wait_for_post("A daily budget is used up", DIRECT)
    assert stops == [("scout", Action.STOP_TASK)]


async def run_webhook(chat, text):
    chat.server.create_room(HOOK_ROOM, ALICE, SCOUT)
    job = UnpromptedJob(
        origin=Origin.WEBHOOK, name="ci", key="1", room_id=HOOK_ROOM, ghost="scout", prompt=text
    )
    async with unprompted.open_locked(chat.ledger) as connection:
        await unprompted.admit(connection, [job], chat.bridge.settings.limits, has_lock=True)


@pytest.mark.parametrize("budget", HOOK_BUDGETS)
async def test_a_budget_stops_a_webhooks_run(chat, shown, budget):
    shown["a"] = {"micros": 1_000_000}
    await start(chat, **budget)
    await run_webhook(chat, "task inf a")
    await chat.wait_for_post("is used up, so I stopped", HOOK_ROOM)


@pytest.mark.parametrize("budget", HOOK_BUDGETS)
async def test_a_webhook_pays_for_its_background_work(chat, shown, stops, budget):
    chat.agent.card_answer = replace(chat.agent.card_answer, chat=True)
    shown["a"] = {"micros": 600_000}
    await start(chat, **budget)
    await run_webhook(chat, "task 0 a")
    await chat.wait_for_row("SELECT terminal_at FROM bridge_delegations")
    await report_cost(chat, 1_000_000)
    assert await chat.ledger.fetchval(f"{SPENT} WHERE payer = 'webhook:ci'") == 1
    await chat.wait_for_post("A daily budget is used up", HOOK_ROOM)
    assert stops == [("scout", Action.STOP_TASK)]


async def test_a_requests_own_turn_is_spared_after_its_job_is_purged(chat, shown):
    shown["a"] = {"micros": 100_000}
    await start(chat, unprompted_budget={"cost": 1})
    await chat.ask("task 0 a", room=DIRECT)
    await report_cost(chat, 2_000_000)
    await chat.ledger.execute("DELETE FROM bridge_delegations")
    await enforce_budgets(chat)
    assert await chat.ledger.fetchval("SELECT background_at FROM bridge_task_costs")


async def test_a_job_that_waited_for_an_offline_agent_is_checked_again(chat, shown):
    await start(chat, agent_budget={"cost": 1})
    [room] = await start_in_rooms(chat, "offline 9999 b")
    await chat.wait_for_row("SELECT never_left > 0 FROM bridge_delegations")
    shown["a"] = {"micros": 1_000_000}
    await chat.ask("task 0 a", room=DIRECT)
    await chat.wait_for_post("has used up its daily budget", room)


@quick
async def test_a_total_is_charged_once_whoever_repeats_it(chat, shown):
    await start(chat)
    shown["a"] = {"micros": 300_000, "cost": 0.3}
    await chat.ask("fail a", room=DIRECT)
    shown["a"] = {"micros": 500_000, "cost": 0.5}
    await chat.ask("!retry", room=DIRECT)
    assert await chat.ledger.fetchval(SPENT) == 0.5
    for micros in (800_000, 800_000, 600_000):
        await report_cost(chat, micros)
    assert await chat.ledger.fetchval(SPENT) == 0.8
    assert await chat.ledger.fetchval("SELECT count(*) FROM bridge_delegations") == 2


async def test_what_was_charged_without_a_total_is_not_charged_again(chat, shown):
    await start(chat)
    shown["a"] = {"cost": 0.3}  # the same statement as in release 0.10
    await chat.ask("fail a", room=DIRECT)
    shown["a"] = {"micros": 500_000}
    await chat.ask("!retry", room=DIRECT)
    assert await chat.ledger.fetchval(SPENT) == 0.5


async def test_background_work_stops_at_a_cost_budget_only_and_can_be_retried(chat, stops):
    chat.agent.card_answer = replace(chat.agent.card_answer, chat=True)
    await start(chat, agent_budget={"cost": 1}, unprompted_budget={"cost": 0.1})
    await chat.ask("task 0 a", room=DIRECT)
    await report_cost(chat, 500_000)
    assert not await chat.ledger.fetchval("SELECT count(first_job) FROM bridge_room_notices")
    await report_cost(chat, 1_000_000)
    notice = await chat.wait_for_post("Ended: the goal", DIRECT)
    assert "!retry" in notice["content"]["body"]
    await chat.wait_for_row(IDLE)
    await start(chat)
    await chat.ask("!retry", room=DIRECT)
    first, retry = chat.agent.sends
    assert (retry.text, retry.chat.task) == (GO_ON, first.chat.task)
    assert retry.context_id == "context-1"
    assert stops == [("scout", Action.STOP)]


@quick
async def test_only_a_persons_retry_continues_a_task_at_its_cap(chat, shown):
    await start(chat)
    await chat.write("task inf a", room=DIRECT)
    await chat.wait_for_row(RUNNING, 1)
    await chat.write("reply go on", room=DIRECT)
    failure = Failure(kind=Kind.TASK_CAP, safe_stop_ms=wall_ms())
    state = ports.TaskState.FAILED
    shown["a"] = {"state": state, "notice": "agent_error", "text": "Capped.", "failure": failure}
    assert "!retry" in (await chat.wait_for_post("Capped.", DIRECT))["content"]["body"]
    await chat.wait_for_post(dependents.NOT_RUN, DIRECT)
    assert chat.prompts == ["task inf a"]
    assert not await chat.ledger.fetchval("SELECT count(*) FROM bridge_failed_runs")

    shown["a"] = {"state": ports.TaskState.COMPLETED, "text": "Done."}
    await chat.write("!retry", room=DIRECT)
    await chat.wait_for(lambda: len(chat.prompts) == 3, "the retry and the message behind it")
    first, retry, behind = (sent.chat for sent in chat.agent.sends)
    assert (retry.task, bool(retry.grant)) == (first.task, True)
    assert not first.grant
    assert not behind.grant


@pytest.mark.parametrize(
    ("micros", "has_unpriced", "text", "metric"),
    [
        (1_200_000, False, "$1.20", True),
        (1_200_000, False, "$1.20, a guess", True),
        (0, True, "unknown", False),
        (30, True, "at least $0.0001", True),
    ],
)
async def test_every_place_shows_the_same_cost(chat, shown, micros, has_unpriced, text, metric):
    await start(chat)
    is_guess = "guess" in text
    shown["a"] = {"micros": micros, "has_unpriced": has_unpriced, "is_guess": is_guess}
    await chat.write("task inf a", room=DIRECT)
    await chat.wait_for_row("SELECT cost_task FROM bridge_delegations")
    await chat.write("!status", room=DIRECT)
    await chat.wait_for_post(f"cost so far: {text})", DIRECT)

    found = await listing.list_requests(chat.ledger, Query(wall_ms()))
    [row] = found["ledgers"][listing.LEDGER]["rows"]
    message = messages._describe_row(listing.LEDGER, row, wall_ms())
    assert message["cost"] == (None if has_unpriced else micros / 1e6)
    _, line = messages.format_page({"messages": [message], "cursor": None})
    assert f"  {text}  " in line

    counts = chat.bridge._coordinator._counts
    await counts.refresh(chat.ledger)
    [costs] = counts._cost.collect()
    [unpriced] = counts._unpriced.collect()
    assert [sample.value for sample in costs.samples] == [micros / 1e6] * metric
    assert [sample.value for sample in unpriced.samples] == [has_unpriced]
    [guessed] = counts._guessed.collect()
    assert [sample.value for sample in guessed.samples] == [is_guess]
    for row in await list_budgets(chat.ledger, Budgets()):
        assert ("(a guess)" in format_budget(row)) == is_guess
