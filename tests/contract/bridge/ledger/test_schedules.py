"""Schedules in a real ledger. A test moves `next_at` instead of waiting for it."""

import asyncio
import json
import re
from datetime import timedelta

import pytest

from corral.bridge import ports
from corral.bridge.budgets import Budget, Budgets, Scope
from corral.bridge.config.schedule_settings import ScheduleSettings
from corral.bridge.domain import Limits, Origin, ScheduleLimits
from corral.bridge.incoming import NoticeKind, Redaction, RoomNotice
from corral.bridge.ledger import restores
from corral.bridge.scheduler import admin, doctor
from corral.bridge.scheduler.declared import DeclaredSchedules
from corral.bridge.scheduler.loop import RETENTION, SQL, Scheduler
from corral.bridge.worker.coordinator import HAS_WORK
from corral.core.metrics import Metrics
from corral.core.wire.schedule_requests import SCHEDULE_KEY
from corral.local.servers.wait import until_async, until_true
from tests.contract.bridge.ledger.bridge import Bridge
from tests.contract.bridge.ledger.kit import ALICE, BOB, ROOM, mention
from tests.contract.bridge.ledger.test_unprompted import admit, job

pytestmark = pytest.mark.suite("ci")


async def notices(bridge):
    """Take the texts that wait to be posted."""
    rows = await bridge.pool.fetch(
        "WITH taken AS (UPDATE bridge_room_notices SET done_at = now() WHERE done_at IS NULL "
        "RETURNING seq, body) SELECT body FROM taken WHERE body IS NOT NULL ORDER BY seq"
    )
    return [row["body"] for row in rows]


async def command(bridge, text, name=None, **fields):
    request = mention(name or f"c{bridge._txn}", text=text, **fields)
    place = request.room_id, request.ghost, request.sender
    await bridge.receive(RoomNotice(request.event_id, NoticeKind.SCHEDULE, *place, command=request))
    return "\n".join(await notices(bridge))


async def tick(bridge, **overdue):
    """Run two schedulers at once, after making the active schedules overdue by so much."""
    if overdue:
        await bridge.pool.execute(
            "UPDATE bridge_schedules SET next_at = date_trunc('second', now()) - $1::interval, "
            "wake_at = now() WHERE state = 'active'",
            timedelta(**overdue),
        )
    limits = bridge.policy.limits
    metrics = [await asyncio.to_thread(Metrics, "bridge") for _ in "ab"]
    schedulers = [Scheduler(bridge.pool, limits, own, lambda: None) for own in metrics]
    await asyncio.gather(*(scheduler.tick() for scheduler in schedulers))


async def history(bridge):
    [schedule] = await admin.list_schedules(bridge.pool, ended=True)
    entries = (await admin.read_schedule(bridge.pool, schedule["schedule_id"]))["history"]
    return [(entry["outcome"], entry["instants"]) for entry in reversed(entries)]


@pytest.mark.suite("quick")
async def test_a_reminder_runs_once_and_leaves_no_text(bridge):
    for _ in "ab":  # a redelivery
        await command(bridge, "!schedule in 1h reply sesame", "same")
    await tick(bridge)
    assert await bridge.rows() == []
    await tick(bridge, seconds=1)
    await bridge.quiet()
    await tick(bridge)
    assert (bridge.peers.rooms.said(), await history(bridge)) == (["sesame"], [("answered", 1)])
    assert "sesame" not in str(await bridge.pool.fetch("SELECT * FROM bridge_schedules"))


async def test_a_resting_scheduler_runs_what_another_process_makes_due(bridge, monkeypatch):
    monkeypatch.setattr("corral.bridge.scheduler.loop.UPKEEP_EVERY_S", 3600)
    await command(bridge, "!schedule in 1h reply sesame")
    await bridge.pool.execute("DELETE FROM bridge_workers")
    pace, active = bridge.pool.pace, asyncio.Event()
    active.set()
    metrics = await asyncio.to_thread(Metrics, "bridge")
    scheduler = Scheduler(bridge.pool, bridge.policy.limits, metrics, lambda: None)
    async with asyncio.TaskGroup() as group:
        watch = group.create_task(pace.watch(lambda: bridge.pool.fetchval(HAS_WORK), 0.01))
        await until_true(lambda: pace.is_idle, 60, "an idle ledger")
        loop = group.create_task(scheduler.run(active, active))
        await until_true(lambda: pace._resting, 60, "the scheduler to rest")
        await bridge.pool.execute("UPDATE bridge_schedules SET next_at = now(), wake_at = now()")
        await until_async(bridge.rows, 60, "the run")
        watch.cancel()
        loop.cancel()


async def test_the_confirmation_has_the_rule_in_words_and_the_text(bridge):
    reply = await command(bridge, "!schedule at 9:00 p.m. every weekday water the plants")
    assert "at 21:00 on Monday through Friday, next run" in reply
    assert reply.endswith("\n```\nwater the plants\n```")
    assert "Not scheduled: write the time zone" in await command(bridge, "!schedule at 9am ET go")


@pytest.mark.suite("quick")
async def test_after_downtime_only_the_latest_instant_runs(bridge):
    await command(bridge, "!schedule every 2h reply hello")
    await tick(bridge, hours=6, minutes=10)
    await bridge.quiet()
    assert await history(bridge) == [("missed", 3), ("answered", 1)]
    [notice] = await notices(bridge)
    assert "missed 3 runs" in notice


@pytest.mark.suite("quick")
async def test_a_run_that_was_due_before_a_restore_may_have_run(bridge):
    await command(bridge, "!schedule in 1h pay the invoice")
    await bridge.pool.execute("INSERT INTO bridge_storage (storage_id) VALUES ('the original')")
    await bridge.pool.execute(restores.SQL["detect"])
    await tick(bridge, hours=6)
    [notice] = await notices(bridge)
    assert "may have run" in notice
    assert "missed" not in notice


@pytest.mark.parametrize("age_s", [7_200, 2.0**53])
async def test_a_stale_reminder_is_reported_with_its_text(bridge, age_s):
    await command(bridge, "!schedule in 1m call Ada", age_s=age_s)
    await tick(bridge)
    assert await history(bridge) == [("missed", 1)]
    assert "call Ada" in (await notices(bridge))[0]


@pytest.mark.suite("quick")
async def test_runs_never_overlap(bridge):
    await command(bridge, "!schedule every 1h task inf slow")
    await tick(bridge, seconds=20)
    await tick(bridge, seconds=10)
    await bridge.reaches("awaiting_task")
    bridge.peers.agent.finish()
    await bridge.quiet()
    assert await history(bridge) == [("answered", 1), ("overlap", 1)]


async def test_a_run_waits_for_a_full_queue_and_leaves_room_for_messages(one_target):
    async with Bridge(one_target, limits=Limits(room_queue_capacity=2)) as bridge:
        await bridge.receive(mention("a", text="task inf first"))
        await command(bridge, "!schedule in 1h reply later")
        await tick(bridge, seconds=1)
        assert (await bridge.receive(mention("b", text="reply second"))).accepted == 1
        await bridge.reaches("awaiting_task")
        bridge.peers.agent.finish()
        await bridge.quiet(2)
        await bridge.pool.execute("UPDATE bridge_schedules SET wake_at = now()")
        await tick(bridge)
        await bridge.quiet(3)
        assert bridge.peers.rooms.said() == ["first", "second", "later"]


@pytest.mark.suite("quick")
async def test_repeated_failures_pause_a_schedule_until_its_owner_resumes_it(one_target):
    async with Bridge(
        one_target, limits=Limits(schedules=ScheduleLimits(failures_max=2))
    ) as bridge:
        name = (await command(bridge, "!schedule every 1h fail")).split("`")[1]
        for number in (1, 2, 3):
            await tick(bridge, seconds=100 - 10 * number)
            await bridge.quiet(min(number, 2))
        assert await history(bridge) == [("task_failed", 1)] * 2
        assert "paused after 2 failed runs" in (await notices(bridge))[0]
        findings = await doctor.diagnose_schedules(one_target, ["absent"])
        assert [one.code for one in findings] == ["schedule_not_started", "schedule_paused"]
        assert "Nothing changed" in await command(bridge, f"!schedule resume {name}", sender=BOB)
        assert "next run" in await command(bridge, f"!schedule resume {name}")


@pytest.mark.suite("quick")
async def test_limits_and_ownership(one_target):
    async with Bridge(
        one_target, limits=Limits(schedules=ScheduleLimits(per_user_max=1))
    ) as bridge:
        assert "at least 60 s apart" in await command(bridge, "!schedule every 59s x")
        assert "longer than" in await command(bridge, "!schedule in 1h " + "é" * 3_001)
        name = (await command(bridge, "!schedule every 1m sesame", "first")).split("`")[1]
        assert "the limit" in await command(bridge, "!schedule in 1h x", room="!other")
        assert "sesame" in await command(bridge, "!schedules")
        listed = await command(bridge, "!schedules", sender=BOB)
        assert (name in listed, "sesame" in listed) == (True, False)
        assert "no schedule" in await command(bridge, f"!unschedule {name}", sender=BOB)
        assert "Removed" in await command(bridge, "!unschedule")
        await command(bridge, "!schedule in 1h x", "second")
        await bridge.receive(Redaction("$r", ROOM, ALICE, "$second", 0))
        assert "was removed" in (await notices(bridge))[0]
        assert "no schedules" in await command(bridge, "!schedules")


async def test_a_schedule_follows_a_room_upgrade(bridge):
    await command(bridge, "!schedule in 1h reply moved", thread_root="$old")
    await bridge.receive(RoomNotice("m", NoticeKind.MOVED, "!new", "scout", context_key=ROOM))
    await tick(bridge, seconds=1)
    assert [(row["room_id"], row["thread_root"]) for row in await bridge.rows()] == [("!new", None)]


async def test_declared_schedules_follow_the_settings(bridge):
    active = asyncio.Event()
    active.set()

    async def resolve(*_):
        return ROOM

    async def start(**fields):
        given = {"when": "every 1h", "agent": "scout", "room": "#a:b", "prompt": "x"} | fields
        declared = {"digest": await asyncio.to_thread(ScheduleSettings, **given)} if fields else {}
        await DeclaredSchedules(bridge.pool, declared, "UTC", resolve).run(active)

    await start(prompt="reply old")
    await bridge.pool.execute("UPDATE bridge_schedules SET next_at = next_at - interval '61 min'")
    await start(prompt="reply new", owner=ALICE)  # a restart keeps the instant that is due
    await tick(bridge)
    await bridge.quiet()
    assert bridge.peers.rooms.said() == ["new"]
    assert "only be paused" in await command(bridge, "!unschedule digest")
    await command(bridge, "!schedule pause digest")
    await start(prompt="reply new", owner=ALICE)
    assert [row["state"] for row in await admin.list_schedules(bridge.pool)] == ["paused"]
    await start()
    assert await admin.list_schedules(bridge.pool) == []


@pytest.mark.parametrize("problem", [ports.Forbidden("not_in_room"), ports.Unreachable("timeout")])
async def test_a_declared_schedule_stops_until_its_new_room_is_found(one_target, bridge, problem):
    active, rooms = asyncio.Event(), {"#old:b": ROOM}
    active.set()

    async def resolve(_agent, address, _known):
        return rooms.get(address, problem)

    async def start(room):
        fields = {"when": "every 1h", "agent": "scout", "room": room, "prompt": "reply x"}
        declared = {"digest": await asyncio.to_thread(ScheduleSettings, **fields)}
        schedules = DeclaredSchedules(bridge.pool, declared, "UTC", resolve)
        running = asyncio.create_task(schedules.run(active))
        await schedules.current.wait()
        return [running]

    await asyncio.gather(*await start("#old:b"))
    waiting = await start("#new:b")
    await tick(bridge, seconds=1)
    assert await bridge.rows() == []
    [finding] = await doctor.diagnose_schedules(one_target, ["digest"])
    assert finding.code == "schedule_room"
    rooms["#new:b"] = "!new"
    await asyncio.gather(*waiting)
    await tick(bridge, seconds=1)
    assert [row["room_id"] for row in await bridge.rows()] == ["!new"]


@pytest.mark.suite("quick")
async def test_only_the_operator_undoes_the_operators_pause(bridge):
    name = (await command(bridge, "!schedule every 1h x")).split("`")[1]
    await command(bridge, "!schedule pause")
    await admin.change_schedule(bridge.pool, name, "pause", "root")
    assert "The operator can run" in await command(bridge, "!schedule pause")
    assert "only the operator can resume" in await command(bridge, "!schedule resume")
    assert (await admin.change_schedule(bridge.pool, name, "resume", "root"))["state"] == "active"
    await command(bridge, "!schedule pause")
    assert "Resumed" in await command(bridge, "!schedule resume")


@pytest.mark.parametrize(
    ("budget", "warning"),
    [
        (Budget(runs=100), "run 168 times a day, and your budget allows 80"),
        (Budget(cost=10), "run 168 times a day. If they use up"),
    ],
)
async def test_a_schedule_that_can_use_up_a_budget_gets_a_warning(one_target, budget, warning):
    limits = ScheduleLimits(budgets=Budgets({(Scope.UNPROMPTED, "scout"): budget}, share=0.8))
    async with Bridge(one_target, limits=Limits(schedules=limits)) as bridge:
        assert "Warning" not in await command(bridge, "!schedule every 1h x")
        assert warning in await command(bridge, "!schedule every 10m x")
        assert "Warning" not in await command(bridge, "!schedule every 1h x", sender=BOB)


@pytest.mark.suite("quick")
async def test_an_agent_sees_and_moves_only_the_askers_schedules(bridge):
    own = (await command(bridge, "!schedule in 1h sesame")).split("`")[1]
    others = (await command(bridge, "!schedule in 1h x", sender=BOB)).split("`")[1]
    await command(bridge, "!schedule in 1h x", room="!other")
    moves = [{"move": name, "when": "every day at 9pm"} for name in (own, others)]
    data, contexts = json.dumps({SCHEDULE_KEY: moves}).encode(), []

    async def card(_):
        return ports.Card("scout", "1.0", schedule_context=True)

    async def reply(submission):
        contexts.append(submission.schedule_context)
        return ports.Reply("Sure.", "c", (ports.Artifact("a", "", data=data, structured=True),))

    bridge.peers.agent.card, bridge.peers.agent.send = card, reply
    await bridge.receive(mention("a"))
    await admit(bridge, job("1", "payload", origin=Origin.WEBHOOK, owner=ALICE))
    await bridge.quiet(2)
    seen = [[(one["id"], one["text"]) for one in context["schedules"]] for context in contexts]
    assert seen == [[(own, "sesame")], []]
    moved, foreign, *by_webhook = await notices(bridge)
    assert f"moved schedule `{own}`: at 21:00 every day" in moved
    assert "no such schedule" in foreign
    assert ["only in reply to a person" in text for text in by_webhook] == [True, True]


async def test_only_schedules_that_stopped_a_month_ago_are_purged(bridge):
    names = [(await command(bridge, "!schedule every 1h x")).split("`")[1] for _ in range(4)]
    old, declared, recent, active = names
    for name in (old, declared, recent):
        await command(bridge, f"!schedule pause {name}")
    await bridge.pool.execute(
        "UPDATE bridge_schedules SET stopped_at = stopped_at - interval '31 days', "
        "source = CASE schedule_id WHEN $2 THEN 'config' ELSE source END "
        "WHERE schedule_id IN ($1, $2)",
        *(old, declared),
    )
    await bridge.pool.execute(SQL["purge"], RETENTION)
    kept = await admin.list_schedules(bridge.pool, ended=True)
    assert {row["schedule_id"] for row in kept} == {declared, recent, active}


async def test_an_agent_schedules_only_for_the_person_who_asked(bridge):
    others = (await command(bridge, "!schedule in 1h x", sender=BOB)).split("`")[1]
    wanted = {"when": "every 1h", "prompt": "!mode ```yolo", "room": "!other", "owner": BOB}
    data = json.dumps({SCHEDULE_KEY: [wanted, {"remove": others}, 7]}).encode()

    async def reply(_):
        return ports.Reply("Sure.", "c", (ports.Artifact("a", "", data=data, structured=True),))

    bridge.peers.agent.send = reply
    await bridge.receive(mention("a"))
    await bridge.quiet()
    made, foreign, malformed = await notices(bridge)
    assert bridge.peers.rooms.said() == ["Sure."]
    assert made.endswith("````\n!mode ```yolo\n````")
    assert "no such schedule" in foreign
    assert "not applied" in malformed
    await admit(bridge, job("1", "payload", origin=Origin.WEBHOOK, owner=ALICE))
    await bridge.quiet(2)
    assert "only in reply to a person" in (await notices(bridge))[0]
    stored = await admin.list_schedules(bridge.pool)
    assert sorted((row["owner"], row["room_id"]) for row in stored) == [(ALICE, ROOM), (BOB, ROOM)]


@pytest.mark.suite("quick")
async def test_a_schedule_is_out_of_reach_of_other_rooms_agents_and_unprompted_runs(bridge):
    name = (await command(bridge, "!schedule in 1h x")).split("`")[1]
    requests = [{"remove": name}]

    async def reply(_):
        data = json.dumps({SCHEDULE_KEY: requests}).encode()
        return ports.Reply("Sure.", "c", (ports.Artifact("a", "", data=data, structured=True),))

    bridge.peers.agent.send = reply
    await bridge.receive(mention("a", room="!other"), mention("b", ghost="other"))
    await bridge.quiet(2)
    requests.append({"when": "every 1h", "prompt": "multiply"})
    for origin in (Origin.SCHEDULE, Origin.WEBHOOK, Origin.LATE):
        await admit(bridge, job("1", "x", origin=origin, owner=ALICE))
    await bridge.quiet(5)
    assert "no schedule" in await command(bridge, "!unschedule all", sender=BOB)
    await bridge.pool.execute("UPDATE bridge_schedules SET source = 'config'")
    assert "can only be paused" in await command(bridge, f"!unschedule {name}")
    assert [row["schedule_id"] for row in await admin.list_schedules(bridge.pool)] == [name]


@pytest.mark.suite("quick")
async def test_a_text_with_a_second_time_is_not_stored_and_each_reading_can_be_copied(bridge):
    refusal = await command(bridge, "!schedule quiet daily at 5pm deploy on Friday to staging \n")
    assert refusal.startswith('Not scheduled: the text names a time too, "on Friday".')
    assert "no schedules" in await command(bridge, "!schedules")
    daily, weekly = re.findall(r"```\n(.*)\n```", refusal)
    confirmation = await command(bridge, daily)
    assert confirmation.startswith("Schedule `")
    assert "at 17:00 every day, quiet" in confirmation
    assert confirmation.endswith("\ndeploy on Friday to staging\n```")
    confirmation = await command(bridge, weekly)
    assert "at 17:00 on Friday, quiet" in confirmation
    assert confirmation.endswith("\ndeploy to staging\n```")


async def test_a_confirmation_begins_with_what_may_be_misread(bridge):
    typed = await command(bridge, "!schedule quiet daily at 5:30: deploy to staging on Friday \n")
    assert typed.startswith("It runs at 05:30 in the morning.")
    wanted = {"when": "daily at 5:30", "prompt": "deploy to staging on Friday"}
    data = json.dumps({SCHEDULE_KEY: [wanted]}).encode()

    async def reply(_):
        return ports.Reply("Sure.", "c", (ports.Artifact("a", "", data=data, structured=True),))

    bridge.peers.agent.send = reply
    await bridge.receive(mention("a"))
    await bridge.quiet()
    [proposed] = await notices(bridge)
    assert proposed.startswith('"on Friday" was not read as the time.')
    for text in (typed, proposed):
        assert "05:30 in the morning" in text
        assert "at 05:30 every day" in text
        assert text.endswith("\ndeploy to staging on Friday\n```")
