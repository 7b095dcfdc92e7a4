"""A fault reaches the operator once, and the heartbeat shows only that alerts can arrive."""

import asyncio
import re
from itertools import cycle

import pytest
from aiohttp import web

from corral.bridge.alerts import operator_room, outages, probes, rules
from corral.bridge.diagnosis.faults import SQL, check_health
from corral.bridge.doctor.status import read_status
from corral.bridge.intake.notices import room_notices
from corral.bridge.webhooks import server as webhook_server
from corral.core.diagnosis.findings import fault
from corral.overview.lines import format_status
from tests.contract.bridge.ledger.chat import DIRECT, SCOUT
from tests.contract.bridge.ledger.kit import ALICE, BOB
from tests.contract.bridge.ledger.stub_homeserver import refuse
from tests.harness.bridge.webhook_sender import sign, write_secret
from tests.harness.postgres import hold_lock

pytestmark = pytest.mark.suite("quick")


async def start(chat, operator):
    await chat.start(operator=operator, heartbeat_url=f"{chat.url}/heartbeat")


async def report(chat, *faults):
    await chat.ledger.execute(SQL["report"], "host", faults, faults, faults)


async def test_the_operator_is_told_in_private_when_a_fault_begins_and_ends(chat):
    chat.server.create_room("!a-group:example.org", ALICE, BOB, SCOUT)
    chat.server.create_room("!bob:example.org", BOB, SCOUT)
    await report(chat, "disk")
    await start(chat, ALICE)
    alert = await chat.wait_for_post("Fault: disk", DIRECT)
    assert alert["content"]["m.mentions"] == {"user_ids": [ALICE]}
    await report(chat)
    await chat.wait_for_post("Resolved: disk", DIRECT)
    assert len(chat.find_posts("disk", DIRECT)) == 2
    await chat.wait_for(lambda: chat.server.count_requests("/heartbeat"), "a heartbeat")


@pytest.mark.suite("ci")
async def test_a_long_time_between_alerts_does_not_slow_the_checks(chat, monkeypatch):
    results = iter([[]] * 3)
    faults = [fault("disk use", "disk_filler_stopped", "work was stopped", "add space")]
    monkeypatch.setattr(probes, "_check_secret_files", lambda _: next(results, faults))
    monkeypatch.setattr(rules, "INTERVAL_MAX_S", 0.05)
    await chat.start(operator=DIRECT, alert_after_s=3600)
    await chat.wait_for_row("SELECT true FROM bridge_alerts WHERE code = 'disk_filler_stopped'")


async def test_an_unknown_outcome_and_a_spent_budget_are_faults(chat):
    await chat.start(operator=DIRECT, agent_budget={"runs": 1})
    assert await chat.ask("@scout lost secret") == "call_uncertain"
    await chat.wait_for_post("corral dismiss", DIRECT)
    await chat.wait_for_post("is used up", DIRECT)
    assert chat.find_posts("secret", DIRECT) == []


async def test_the_alert_and_the_status_name_the_same_step_for_an_unknown_outcome(chat):
    await chat.start(operator=DIRECT)
    await chat.ask("@scout lost x")
    job_id = await chat.ledger.fetchval("SELECT job_id FROM bridge_delegations")
    findings, counts = await read_status(chat.bridge.settings)
    status = {"checks": [finding.as_dict() for finding in findings], **counts}
    lines = [line for line in format_status("a2a-bridge", status) if "ambiguous" in line.text]
    (hint,) = {line.hint for line in lines if line.hint}
    assert hint.endswith(f"corral dismiss {job_id}")
    await chat.wait_for_post(hint, DIRECT)


async def test_an_alert_outlasts_refusals_and_a_long_outage_which_stops_the_heartbeat(
    chat, monkeypatch
):
    monkeypatch.setattr(room_notices, "RETRY_S", 0.0)
    monkeypatch.setattr(room_notices, "INTERVAL_S", 0.02)
    monkeypatch.setattr(room_notices, "DELIVERY_BUDGET_S", 0.0)
    failures = cycle([(502, ""), (403, "M_FORBIDDEN")])
    chat.server.responses["/send/"] = lambda: refuse(*next(failures))
    await chat.ledger.execute(operator_room.SQL["add_message"], "alert-1", "Fault: disk")
    await chat.ledger.execute("UPDATE bridge_room_notices SET created_at = now() - interval '3 m'")
    await start(chat, DIRECT)
    for _ in range(2):  # each check stores the room before it decides on a heartbeat
        await chat.wait_for_row("DELETE FROM bridge_operator_rooms RETURNING true")
    await chat.wait_for(lambda: chat.server.count_requests("/send/") >= 2, "both failures")
    assert chat.server.count_requests("/heartbeat") == 0
    chat.server.responses.clear()
    await chat.wait_for_post("Fault: disk", DIRECT)


async def test_there_is_no_heartbeat_while_the_operator_has_not_joined(chat):
    chat.server.create_room("!alerts:example.org", SCOUT)
    chat.server.set_state("!alerts:example.org", "m.room.name", name="Corral alerts")
    created = {"room_id": "!alerts:example.org"}
    chat.server.responses["/createRoom"] = lambda: web.json_response(created)
    await report(chat, "disk")
    await start(chat, BOB)
    await chat.wait_for_post("Fault: disk", "!alerts:example.org")
    await chat.wait_for(lambda: chat.server.count_requests("m.room.name"), "the next check")
    assert chat.server.count_requests("/heartbeat") == 0


async def test_an_unchanged_room_is_not_written_and_a_heartbeat_needs_a_write(chat):
    store = operator_room.SQL["store_room"]
    version = "SELECT xmin, xmax, room_id, problem FROM bridge_operator_rooms"
    for route in (("scout", DIRECT, None), (None, None, "not_joined"), ("scout", DIRECT, None)):
        await chat.ledger.execute(store, DIRECT, *route)
        row = await chat.ledger.fetchrow(version)
        assert (row["room_id"], row["problem"]) == (DIRECT, route[2])
        await chat.ledger.execute(store, DIRECT, *route)
        assert await chat.ledger.fetchrow(version) == row
    await start(chat, DIRECT)
    await chat.wait_for(lambda: chat.server.count_requests("/heartbeat"), "a heartbeat")
    assert await chat.ledger.fetchrow(version) != row


async def test_a_failing_agent_and_a_lost_webhook_delivery_are_faults(chat, tmp_path, monkeypatch):
    monkeypatch.setattr(webhook_server, "REPORT_EVERY_S", 0.02)
    hook = {"agent": "scout", "room": BOB, "prompt": "x", "auth": "bearer"}
    hook |= {"secret_file": write_secret(tmp_path)}
    await chat.start(operator=DIRECT, webhooks={"ci": hook})
    assert await chat.call_hook("ci", b"{}", sign("bearer", b"")) == 503  # Bob has no chat
    for _ in range(3):
        await chat.ask("@scout fail")
    await chat.wait_for_post("Fault: agent scout", DIRECT)
    await chat.wait_for_post("Fault: webhook ci", DIRECT)


async def test_the_doctors_checks_of_the_ledger_homeserver_and_neighbours_alert(
    chat, tmp_path, monkeypatch
):
    await asyncio.to_thread((tmp_path / "scout").mkdir)
    await asyncio.to_thread((tmp_path / "scout" / "sources.json").touch)
    monkeypatch.setenv("COWBOY_CONFIG_DIR", str(tmp_path))
    monkeypatch.setenv("COWBOY_RUNTIME_DIR", str(tmp_path))
    chat.server.responses["/ping"] = lambda: refuse(502, "M_BAD_STATUS")
    hook = {"agent": "scout", "room": DIRECT, "prompt": "x", "auth": "bearer"}
    hook |= {"secret_file": str(tmp_path / "gone")}
    await chat.start(operator=DIRECT, room_queue_capacity=1, webhooks={"ci": hook})
    await chat.write("@scout ask")
    for subject in ("delivery", "queue", "webhook ci", "agent scout: its cowboy daemon"):
        await chat.wait_for_post(f"Fault: {subject}", DIRECT)
    chat.server.responses.clear()
    await chat.wait_for_post("Resolved: delivery", DIRECT)


async def test_a_stalled_database_is_reported_afterwards_with_the_times(chat, monkeypatch):
    await start(chat, DIRECT)
    await chat.wait_for_row("SELECT checked_at FROM bridge_last_check")
    async with chat.ledger.connection() as database, database.transaction():
        await hold_lock(database, "LOCK bridge_last_check")
        began = await database.fetchval("SELECT checked_at FROM bridge_last_check")
        await database.execute("SELECT pg_sleep(0.2)")
        monkeypatch.setattr(outages, "STALL_MIN_S", 0.0)
    alert = await chat.wait_for_post("Past fault: database", DIRECT)
    times = rf"between {began:%F %T} UTC and [-\d]+ [:\d]+ UTC"
    assert re.search(times, alert["content"]["body"])
    async with chat.ledger.connection() as database:
        found = await check_health(database, chat.bridge.settings)
    assert "database_outage" in [finding.code for finding in found]


@pytest.mark.suite("ci")
@pytest.mark.parametrize(("gap_s", "alerts"), [(75, 1), (5, 0), (None, 0)])
async def test_a_start_reports_the_outage_unless_it_was_brief_or_ordered(chat, gap_s, alerts):
    killed = "INSERT INTO bridge_last_check (checked_at) VALUES (now() - $1 * interval '1 s')"
    await chat.ledger.execute(killed, gap_s)
    await report(chat, "disk")
    await start(chat, DIRECT)
    await chat.wait_for_post("Fault: disk", DIRECT)
    assert len(chat.find_posts("it or its database was down between", DIRECT)) == alerts
    await chat.stop()
    assert await chat.ledger.fetchval("SELECT checked_at FROM bridge_last_check") is None
