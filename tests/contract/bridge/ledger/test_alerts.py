"""A fault reaches the operator once, and the heartbeat shows only that alerts can arrive."""

import pytest
from aiohttp import web

from corral.bridge.faults import SQL
from corral.bridge.intake import room_notices
from corral.bridge.webhooks import server as webhook_server
from tests.contract.bridge.ledger.chat import DIRECT, SCOUT
from tests.contract.bridge.ledger.kit import ALICE, BOB
from tests.contract.bridge.ledger.stub_homeserver import refuse
from tests.harness.bridge.webhook_sender import sign, write_secret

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


async def test_an_unknown_outcome_and_a_spent_budget_are_faults(chat):
    await chat.start(operator=DIRECT, agent_budget={"runs": 1})
    assert await chat.ask("@scout lost secret") == "call_uncertain"
    await chat.wait_for_post("corral dismiss", DIRECT)
    await chat.wait_for_post("is used up", DIRECT)
    assert chat.find_posts("secret", DIRECT) == []


async def test_an_alert_outlasts_refusals_and_a_long_outage(chat, monkeypatch):
    monkeypatch.setattr(room_notices, "RETRY_S", 0.0)
    monkeypatch.setattr(room_notices, "INTERVAL_S", 0.02)
    monkeypatch.setattr(room_notices, "DELIVERY_BUDGET_S", 0.0)
    failures = [refuse(403, "M_FORBIDDEN"), refuse(502, "")]

    def fail():
        if len(failures) == 1:
            chat.server.responses.clear()
        return failures.pop()

    chat.server.responses["/send/"] = fail
    await report(chat, "disk")
    await start(chat, DIRECT)
    await chat.wait_for_post("Fault: disk", DIRECT)
    assert not failures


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
