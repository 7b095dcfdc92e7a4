"""What was written while an account's bridge was down, or before its ledger was restored."""

import asyncio
import contextlib
import sqlite3

import asyncpg
import pytest

from corral.bridge.domain import Reason
from corral.bridge.matrix.messages import NOTICES
from corral.local.stack.bridge import BRIDGE, SYNAPSE
from tests.harness.bridge.account_stack import ALICE, account_stack
from tests.harness.bridge.encrypted_stack import GHOST
from tests.harness.bridge.nio_person import ok

TOO_OLD = NOTICES[Reason.MESSAGE_TOO_OLD].partition(".")[0]
JOBS = "SELECT array_agg(event_id ORDER BY seq) FROM bridge_delegations"
BACKLOG = 1_500
DAY_MS = 86_400_000


async def copy_database(stack, source, target):
    admin = await asyncpg.connect(stack.postgres.dsn())
    try:
        await admin.execute(f"DROP DATABASE IF EXISTS {target} WITH (FORCE)")
        await admin.execute(f"CREATE DATABASE {target} TEMPLATE {source}")
    finally:
        await admin.close()


def age_events(stack, age_ms):
    """Synapse computes an event's age from a field that no signature covers."""
    path = stack.homeserver.directory / "synapse.db"
    with contextlib.closing(sqlite3.connect(path)) as database, database:
        database.execute(
            "UPDATE event_json SET json = "
            "json_set(json, '$.unsigned.age_ts', json_extract(json, '$.unsigned.age_ts') - ?)",
            [age_ms],
        )


@pytest.mark.timeout(600)
async def test_a_backlog_is_recorded_in_order_and_its_refusals_share_one_notice():
    limits = {"sender_rate_per_min": 0.01, "sender_burst": 5, "welcome": False}
    async with account_stack(**limits) as stack, stack.sender(ALICE) as alice:
        await stack.start(BRIDGE)
        room = await stack.accept_chat(alice)
        async with stack.down():
            sent = [await alice.say(room, f"message {number}") for number in range(BACKLOG)]
        for count in range(100, BACKLOG + 1, 100):  # a slow machine need only make progress
            await stack.until("SELECT count(*) >= $1 FROM bridge_delegations", count)
        await alice.sees(room, GHOST, f"{BACKLOG - 5:,} messages in this room were not run")
        await stack.idle()
        await alice.sync(0)
        assert await stack.value(JOBS) == sent
        assert stack.agent.prompts == [f"message {number}" for number in range(5)]
        assert len(alice.messages(room, GHOST)) == 6


async def test_after_a_day_the_older_messages_get_one_notice_and_the_rest_run():
    async with account_stack(welcome=False) as stack, stack.sender(ALICE) as alice:
        await stack.start(BRIDGE)
        room = await stack.accept_chat(alice)
        async with stack.down():
            sent = []
            for texts, age_ms in ((["stale"] * 30, DAY_MS // 12), (["fresh"], DAY_MS * 23 // 24)):
                sent += [await alice.say(room, text) for text in texts]
                await stack.supervisor.stop(SYNAPSE)
                await asyncio.to_thread(age_events, stack, age_ms)
                await stack.start(SYNAPSE)
            await stack.value(
                "UPDATE bridge_accounts SET synced_at = synced_at - interval '25 hours',"
                " first_sync_at = first_sync_at - interval '25 hours'"
            )
            assert "1500 minutes" in (await stack.findings())["sync_stalled"]["text"]
        await alice.sees(room, GHOST, "fresh")
        notice = await alice.sees(room, GHOST, "30 messages in this room were not run")
        assert TOO_OLD in notice["content"]["body"]
        assert await stack.value(JOBS) == sent
        assert stack.agent.prompts == ["fresh"]
        assert "sync_stalled" not in await stack.findings()


async def test_a_position_that_the_homeserver_has_forgotten_loses_and_repeats_nothing():
    async with account_stack(welcome=False) as stack, stack.sender(ALICE) as alice:
        await stack.start(BRIDGE)
        room = await stack.accept_chat(alice)
        await alice.ask(room)
        await stack.idle()
        async with stack.down():
            await stack.value("UPDATE bridge_accounts SET position = 'forgotten'")
            await alice.say(room, "during the outage")
            for number in range(30):
                await alice.send(room, {"number": number}, "org.example.filler")
        await alice.sees(room, GHOST, "during the outage")
        assert len(stack.agent.prompts) == 2


@pytest.mark.parametrize("credential", ["password", "token"])
async def test_nothing_from_before_a_restore_runs_again(credential):
    async with account_stack(welcome=False) as stack, stack.sender(ALICE) as alice:
        if credential == "token":
            stack.use_token(stack.bot.token)
        await stack.start(BRIDGE)
        rooms = [await stack.accept_chat(alice), await alice.room(GHOST)]
        await alice.ask(rooms[0])
        await stack.idle()
        async with stack.down():
            await copy_database(stack, "bridge", "backup")
        for room in rooms * 2:
            alice.client.invalidate_outbound_session(room)
            await alice.ask(room)
        await stack.idle()
        async with stack.down():
            await copy_database(stack, "backup", "bridge")
            for room in rooms * 2:
                await alice.say(room, "pay the invoice")
        for room in rooms:
            notice = await alice.sees(room, GHOST, "2 messages in this room may have run")
            assert "not run" not in notice["content"]["body"]
        assert len(stack.agent.prompts) == 5
        if credential == "token":  # its device stays, so the client has no reason for a new key
            alice.client.invalidate_outbound_session(rooms[0])
        for room in rooms:
            await alice.sync(0)
            await alice.ask(room)
        assert len(ok(await alice.client.joined_rooms()).rooms) == 2
        assert list(alice.client.invited_rooms) == []
