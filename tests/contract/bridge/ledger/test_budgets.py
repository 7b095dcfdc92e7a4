"""Daily budgets are checked at admission for every origin, and refusals get one notice."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from corral.bridge import ports
from corral.bridge.budgets import ANY, Budget, Budgets, Scope, load_zone
from corral.bridge.domain import Limits, Origin
from corral.bridge.incoming import Refusal
from corral.bridge.ledger.spending.budgets import list_budgets
from corral.local.servers.wait import until_async
from tests.contract.bridge.ledger.bridge import PATIENCE_S, Bridge
from tests.contract.bridge.ledger.kit import ALICE, BOB, mention
from tests.contract.bridge.ledger.test_unprompted import admit, job
from tests.harness.bridge.peers import OneTask

# A zone where it is about noon, so that no test sees a reset.
ZONE = str(load_zone(f"Etc/GMT{datetime.now(UTC).hour - 12:+d}"))


def limited(target, scope, name="scout", **budget):
    return Bridge(target, limits=Limits(budgets=Budgets({(scope, name): Budget(**budget)}, ZONE)))


async def used(bridge):
    async with bridge.pool.connection() as connection:
        accounts = await list_budgets(connection, bridge.policy.limits.budgets)
    return {(account["scope"], account["name"]): account["used"] for account in accounts}


async def reasons(bridge, count):
    return [reason for _, reason in await bridge.quiet(count)]


@pytest.mark.suite("quick")
async def test_an_agents_runs_are_limited_across_origins_and_restarts(one_target):
    async with limited(one_target, Scope.AGENT, runs=2) as bridge:
        await admit(bridge, job("1", "reply hook"))
        await bridge.receive(mention("a", text="reply a"), mention("b", text="reply b"))
        assert await reasons(bridge, 3) == ["answered", "answered", "agent_budget_exhausted"]
        await bridge.pool.execute("DELETE FROM bridge_delegations")
    async with limited(one_target, Scope.AGENT, runs=2) as bridge:
        await bridge.receive(mention("c", text="reply c", ghost="other"))
        await bridge.receive(mention("d", sender=BOB))
        await admit(bridge, job("2", origin=Origin.SCHEDULE))
        assert await reasons(bridge, 3) == ["answered", *["agent_budget_exhausted"] * 2]
        await bridge.pool.execute("UPDATE bridge_usage SET starts_at = starts_at - interval '1 d'")
        await bridge.receive(mention("e", text="reply e"))
        assert (await reasons(bridge, 4))[3] == "answered"


@pytest.mark.suite("quick")
async def test_a_sender_pays_for_their_schedules_and_a_webhook_for_itself(one_target):
    async with limited(one_target, Scope.SENDER, ANY, runs=1) as bridge:
        await admit(bridge, job("1", "reply 1", owner=ALICE), job("2", owner=ALICE))
        await admit(bridge, job("3", "reply 3", origin=Origin.SCHEDULE, owner=ALICE))
        await bridge.receive(mention("a"), mention("b", text="reply b", sender=BOB))
        refused = "sender_budget_exhausted"
        assert await reasons(bridge, 5) == ["answered", refused, "answered", refused, "answered"]


@pytest.mark.suite("quick")
async def test_the_unprompted_budget_posts_one_notice_and_spares_people_and_reports(one_target):
    async with limited(one_target, Scope.UNPROMPTED, runs=0) as bridge:
        await admit(bridge, job("1"), job("2"))
        await admit(bridge, job("3"))
        submission = ports.Submission("scout", "m", "c", None, "task 0 built", ALICE)
        task = await bridge.peers.agent.send(submission)
        await admit(bridge, job("t", origin=Origin.LATE, task_id=task.view.task_id))
        await bridge.receive(mention("a", text="reply a"))
        await bridge.quiet(5)
        said = sorted(bridge.peers.rooms.said())
        assert said == ["NOTICE unprompted_budget_exhausted", "a", "built"]


@pytest.mark.suite("quick")
async def test_one_owner_or_webhook_leaves_a_share_for_the_others(one_target):
    budgets = Budgets({(Scope.UNPROMPTED, "scout"): Budget(runs=10)}, ZONE, share=0.8)
    async with Bridge(one_target, limits=Limits(budgets=budgets)) as bridge:
        checks = [job(str(n), "reply ok", origin=Origin.SCHEDULE, owner=ALICE) for n in range(10)]
        await admit(bridge, *checks, job("b", "reply ok", origin=Origin.SCHEDULE, owner=BOB))
        await admit(bridge, job("1", "reply ok"), job("2"))
        assert await reasons(bridge, 13) == [
            *["answered"] * 8,
            *["share_budget_exhausted"] * 2,
            *["answered"] * 2,
            "unprompted_budget_exhausted",
        ]
        assert (await used(bridge))["share", f"scout {ALICE}"]["runs"] == 8


@pytest.mark.suite("quick")
async def test_a_waiting_message_is_refused_once_the_budget_is_used_up(one_target, monkeypatch):
    monkeypatch.setattr(
        OneTask, "view", lambda task, view=OneTask.view: replace(view(task), cost=1)
    )
    async with limited(one_target, Scope.SENDER, ALICE, cost=1) as bridge:
        senders = {"a": ALICE, "b": ALICE, "c": ALICE, "d": BOB}
        await bridge.receive(*(mention(n, text=f"task 0 {n}", sender=senders[n]) for n in senders))
        await bridge.quiet(4)
        assert sorted(bridge.peers.rooms.said()) == ["NOTICE sender_budget_exhausted", "a", "d"]


async def test_a_job_that_never_reaches_its_agent_costs_nothing(one_target):
    async with limited(one_target, Scope.AGENT, runs=1) as bridge:
        await bridge.receive(mention("a", text="down 99"))
        assert await reasons(bridge, 1) == ["agent_unreachable"]
        assert (await used(bridge))["agent", "scout"] == {"runs": 0, "run_time_s": 0, "cost": 0}


async def test_run_time_counts_while_a_task_runs_but_not_while_it_asks(one_target):
    async with limited(one_target, Scope.AGENT, run_time_s=100) as bridge:
        back = "UPDATE bridge_delegations SET running_since = running_since - interval '200 s'"
        await bridge.receive(mention("a", text="ask done"))
        await bridge.reaches("awaiting_input")
        await bridge.pool.execute(back)
        await bridge.answer()
        await bridge.quiet()
        assert (await bridge.receive(mention("b", text="task inf b"))).accepted == 1
        await bridge.reaches("awaiting_task")
        await bridge.pool.execute(back)
        assert (await bridge.receive(mention("c"))).denied == 1
        bridge.peers.agent.finish()
        await bridge.quiet(3)
        assert 200 < (await used(bridge))["agent", "scout"]["run_time_s"] < 300


async def test_a_tasks_cost_counts_once_and_an_answer_needs_no_budget(one_target, monkeypatch):
    def view(task, plain=OneTask.view):
        shown = plain(task)
        object.__setattr__(shown, "cost", 0.4 + 0.3 * task.answers)
        return shown

    async def is_charged():
        return (await used(bridge))["agent", "scout"]["cost"] == 0.4

    monkeypatch.setattr(OneTask, "view", view)
    async with limited(one_target, Scope.AGENT, cost=0.4) as bridge:
        await bridge.receive(mention("a", text="ask done"))
        await until_async(is_charged, PATIENCE_S, "the first turn's cost")
        await bridge.answer()
        await bridge.quiet()
        await bridge.receive(mention("b"))
        assert await reasons(bridge, 2) == ["answered", "agent_budget_exhausted"]
        assert (await used(bridge))["sender", ALICE]["cost"] == 0.7


@pytest.mark.suite("quick")
async def test_each_sender_gets_one_rate_limit_notice_per_window(bridge):
    async def refuse(*names, sender=ALICE):
        requests = (mention(name, sender=sender) for name in names)
        await bridge.receive(*(Refusal(request, "sender_rate_limited") for request in requests))
        await bridge.quiet()
        return len(bridge.peers.rooms.said())

    assert [await refuse("a", "b"), await refuse("c"), await refuse("d", sender=BOB)] == [1, 1, 2]
    await bridge.pool.execute("UPDATE bridge_notice_windows SET ends_at = now()")
    assert await refuse("e", "f") == 3


@pytest.mark.parametrize(
    ("zone", "instant", "hours", "reset"),
    [
        ("UTC", "2026-03-29T23:59Z", 24, "2026-03-30 at 00:00"),
        ("Europe/Berlin", "2026-03-28T23:30Z", 23, "2026-03-30 at 00:00"),
        ("Europe/Berlin", "2026-10-25T22:30Z", 25, "2026-10-26 at 00:00"),
        ("America/Havana", "2026-03-07T17:00Z", 24, "2026-03-08 at 01:00"),  # it skips midnight
    ],
)
def test_a_day_ends_at_local_midnight(zone, instant, hours, reset):
    budgets, now = Budgets(time_zone=zone), datetime.fromisoformat(instant)
    start, end = budgets.day_of(now)
    assert end - start == timedelta(hours=hours)
    assert budgets.describe_reset(now) == f"The budget resets on {reset} ({zone})."
