"""When a commit fails, the bridge sends no HTTP 2xx, and moves no sync position or cursor."""

from functools import partial

import pytest

from corral.bridge import ports
from corral.bridge.encryption import event_queue, protocol
from corral.bridge.intake import catchup
from corral.bridge.scheduler import loop
from tests.contract.bridge.ledger import test_device_trust
from tests.contract.bridge.ledger.kit import ALICE, ROOM
from tests.contract.bridge.ledger.stub_homeserver import SYNC_EVENTS, refuse
from tests.contract.bridge.ledger.test_accounts import secret, start
from tests.contract.bridge.ledger.test_device_trust import Phone
from tests.contract.bridge.ledger.test_timed_retries import ACTIVE, DUE
from tests.contract.bridge.ledger.test_webhooks import listening
from tests.harness.failing_commits import fail_postgres_commits

__all__ = ["secret", "start"]  # fixtures

pytestmark = pytest.mark.suite("quick")

POSITION = "SELECT position::int FROM bridge_accounts"
JOBS = "bridge_delegations"


@pytest.fixture
def fail_commits(one_target, monkeypatch):
    monkeypatch.setattr(event_queue, "POLL_S", 0.05)
    monkeypatch.setattr(catchup, "RETRY_S", 0.05)
    monkeypatch.setattr(loop, "INTERVAL_S", 0.05)
    return partial(fail_postgres_commits, one_target)


async def deliver_after_failure(chat, event, failure):
    async with failure:
        for _ in range(2):  # the repetition must not pass for a replay
            await chat.deliver(event, 503)
    return await chat.deliver(event)


async def test_a_transaction_gets_503(chat, fail_commits):
    await chat.start(sender_rate_per_min=1, sender_burst=2)
    request = await deliver_after_failure(
        chat, chat.add_message("@scout task inf x"), fail_commits(JOBS)
    )
    await chat.wait_for(lambda: chat.prompts, "the call")
    controls = fail_commits("bridge_delegation_controls")
    await deliver_after_failure(chat, chat.add_message("!cancel"), controls)
    assert await chat.outcome(request) == "task_canceled"
    assert chat.prompts == ["task inf x"]


async def test_a_webhook_delivery_gets_503(one_target, fail_commits):
    async with listening(one_target) as sender:
        for table in (JOBS, "bridge_webhook_deliveries"):
            async with fail_commits(table):
                assert await sender.send(delivery_id="a") == (503, "unavailable")
        assert await sender.send(delivery_id="a") == (202, "accepted")
        assert len(await sender.prompts()) == 1


async def test_a_ghosts_key_and_encrypted_event_are_kept_at_each_step(chat, fail_commits):
    alice = Phone(chat, ALICE)
    await test_device_trust.start(chat)
    async with fail_commits("bridge_room_keys") as wait_for_failure:
        ciphertext = alice.encrypt("@scout reply kept")
        key_position = len(chat.server.events)
        await wait_for_failure()
        stored = await chat.ledger.fetchval("SELECT sync_position FROM bridge_devices")
        assert int(stored or 0) < key_position
    await chat.wait_for_row("SELECT count(*) FROM bridge_room_keys")
    event = chat.server.add(ROOM, ALICE, protocol.ENCRYPTED, ciphertext)
    async with fail_commits("bridge_encrypted_events"):
        for _ in range(2):
            await chat.deliver(event, 503)
    async with fail_commits(JOBS) as wait_for_failure:
        await chat.deliver(event)
        await wait_for_failure()
    assert await chat.outcome(event["event_id"]) == "answered"


async def test_an_accounts_position_stays_before_a_key(chat, start, fail_commits):
    alice = Phone(chat, ALICE)
    await start(encryption=True, encryption_key="k" * 32)
    async with fail_commits("bridge_room_keys") as wait_for_failure:
        position = len(chat.server.events)
        alice.encrypt("shares a key")
        await wait_for_failure()
        assert await chat.ledger.fetchval(POSITION) <= position
    await chat.wait_for_row("SELECT count(*) FROM bridge_room_keys")


async def test_an_account_passes_a_message_only_with_its_job_or_a_gap(chat, start, fail_commits):
    await start()
    chat.server.responses["/messages"] = lambda: refuse(500, "M_UNKNOWN")
    async with fail_commits("bridge_sync_gaps") as wait_for_failure:
        position = len(chat.server.events)
        for body in ("@scout reply kept", *["chatter"] * SYNC_EVENTS):
            chat.add_message(body)
        await wait_for_failure()
        assert await chat.ledger.fetchval(POSITION) <= position
    gaps = "SELECT count(*) FROM bridge_sync_gaps"
    await chat.wait_for_row(gaps)
    async with fail_commits(JOBS) as wait_for_failure:
        chat.server.responses.clear()
        await wait_for_failure()
        assert await chat.ledger.fetchval(gaps)
    await chat.wait_for_post("kept")
    assert chat.prompts == ["reply kept"]


async def test_catch_up_keeps_a_missed_event(chat, fail_commits):
    await chat.start(catch_up_interval_s=0.05)
    async with fail_commits(JOBS) as wait_for_failure:
        chat.add_message("@scout reply missed")
        await wait_for_failure()
    await chat.wait_for_post("missed")
    assert chat.prompts == ["reply missed"]


async def test_the_cursor_stays_before_late_output(chat, fail_commits):
    await chat.start()
    await chat.ask("@scout reply x")
    task = ports.LateTask(7, "late", "context-1", "", "", False, ALICE)
    moved = "SELECT count(*) FROM bridge_late_cursors WHERE cursor = 7"
    async with fail_commits(JOBS) as wait_for_failure:
        chat.agent.late.put_nowait(task)
        await wait_for_failure()
        assert not await chat.ledger.fetchval(moved)
    chat.agent.late.put_nowait(task)
    await chat.wait_for_row(moved)
    assert await chat.ledger.fetchval("SELECT count(*) FROM bridge_delegations") == 2


@pytest.mark.parametrize("command", ["!schedule in 2h fail x", "!retry in 2h"])
async def test_a_schedule_stays_due(chat, fail_commits, command):
    await chat.start()
    await chat.ask("@scout fail x")
    await chat.write(command)
    async with fail_commits(JOBS) as wait_for_failure:
        await chat.ledger.execute(DUE)
        await wait_for_failure()
    await chat.wait_for_row(f"SELECT ({ACTIVE}) = 0")
    await chat.wait_for(lambda: len(chat.prompts) == 2, "the run")
