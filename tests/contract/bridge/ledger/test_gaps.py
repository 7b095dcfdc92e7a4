"""A room that an account cannot read holds up no other, keeps its order, and is reported."""

import asyncio
from functools import partial
from itertools import count

import pytest
from aiohttp import web

from corral.bridge.account import doctor, gaps, timeline
from corral.bridge.intake.notices import room_notices
from corral.local.servers.wait import until_async
from tests.contract.bridge.ledger import test_accounts
from tests.contract.bridge.ledger.chat import DIRECT, PATIENCE_S, SCOUT
from tests.contract.bridge.ledger.kit import ALICE, ROOM
from tests.contract.bridge.ledger.stub_homeserver import SYNC_EVENTS, refuse
from tests.harness.postgres import hold_lock

secret, start, ask = test_accounts.secret, test_accounts.start, test_accounts.ask

MESSAGES = f"{ROOM}/messages"
NO_GAP = "SELECT count(*) = 0 FROM bridge_sync_gaps"
GAP_ENDS_AT = "SELECT until::int >= $1 FROM bridge_sync_gaps"
TOKENS = map(str, count(1000))
FAILURES = {
    "500": lambda: refuse(500, "M_UNKNOWN"),
    "400": lambda: refuse(400, "M_UNKNOWN"),
    "403": lambda: refuse(403, "M_FORBIDDEN"),
    "429": lambda: refuse(429, "M_LIMIT_EXCEEDED"),
    "html": lambda: web.Response(text="<html>"),
    "no chunk": lambda: web.json_response({}),
    "no events": lambda: web.json_response({"chunk": [None, 7]}),
    "bad token": lambda: web.json_response({"chunk": [], "end": 7}),
    "circle": lambda: web.json_response({"chunk": [{"event_id": next(TOKENS)}], "end": "999"}),
    "endless": lambda: web.json_response({"chunk": [], "end": next(TOKENS)}),
    "same page": lambda: web.json_response({"chunk": [{"event_id": "$a"}], "end": "999"}),
    "same events": lambda: web.json_response({"chunk": [{"event_id": "$a"}], "end": next(TOKENS)}),
}
QUICK = pytest.mark.suite("quick")


async def open_gap(chat, respond=FAILURES["500"], path=MESSAGES):
    chat.server.responses[path] = respond
    for body in ("@scout reply first", *["chatter"] * SYNC_EVENTS):
        chat.add_message(body)
    await chat.wait_for_row("SELECT true FROM bridge_sync_gaps WHERE room_id = $1", ROOM)


async def write_in_both_rooms(chat):
    chat.add_message("@scout reply second")
    chat.add_message("reply elsewhere", room=DIRECT)
    await chat.wait_for_post("elsewhere", DIRECT)
    await chat.wait_for_row("SELECT count(*) = count(terminal_at) FROM bridge_delegations")
    assert chat.prompts == ["reply elsewhere"]


async def assert_catches_up(chat):
    chat.server.responses.clear()
    await ask(chat, "third")
    assert chat.prompts[1:] == ["reply first", "reply second", "reply third"]
    await chat.wait_for_row(NO_GAP)


@pytest.mark.parametrize("failure", [pytest.param("500", marks=QUICK), *list(FAILURES)[1:]])
async def test_only_the_failing_room_waits_and_the_alert_names_it(
    chat, start, monkeypatch, failure
):
    monkeypatch.setattr(timeline, "IDLE_PAGES_MAX", 3)
    await start(operator=ALICE)
    await open_gap(chat, FAILURES[failure])
    await write_in_both_rooms(chat)
    await chat.wait_for_post(f"cannot catch up in {ROOM}", DIRECT)
    await chat.stop()
    chat.server.responses.clear()
    await start()
    await assert_catches_up(chat)


@pytest.mark.parametrize("path", [MESSAGES, f"{ROOM}/joined_members"])
async def test_a_request_that_hangs_holds_up_only_its_room(chat, start, monkeypatch, path):
    monkeypatch.setattr(doctor, "GAP_PATIENCE_S", 0.0)
    released = asyncio.Event()

    async def hang():
        await released.wait()
        return refuse(504, "")

    await start(operator=DIRECT)
    await open_gap(chat, hang, path)
    await write_in_both_rooms(chat)
    await chat.wait_for_post(f"{ROOM} (no response yet)", DIRECT)
    released.set()
    await assert_catches_up(chat)
    await chat.wait_for_post(f"Resolved: account scout in {ROOM}", DIRECT)


async def test_a_room_that_is_always_slow_keeps_its_order(chat, start, monkeypatch):
    monkeypatch.setattr(gaps, "ROOM_WAIT_S", 0.0)
    await start()
    prompts = [f"reply {number}" for number in range(15)]
    for prompt in prompts:
        chat.add_message(f"@scout {prompt}")
        synced = "SELECT position::int >= $1 FROM bridge_accounts"
        await chat.wait_for_row(synced, len(chat.server.events))
    await ask(chat, "last")
    assert chat.prompts == [*prompts, "reply last"]
    await chat.wait_for_row(NO_GAP)


@pytest.mark.parametrize("failure", ["500", "429", "html", "hang"])
async def test_the_alert_arrives_in_the_room_that_has_the_gap(chat, start, monkeypatch, failure):
    monkeypatch.setattr(doctor, "GAP_PATIENCE_S", 0.0)
    monkeypatch.setattr(room_notices, "SEARCH_TIMEOUT_S", 0.1)
    await start(operator=ROOM)
    await open_gap(chat, FAILURES.get(failure, asyncio.Event().wait))
    assert await chat.wait_for_post(f"cannot catch up in {ROOM}")


async def test_a_broken_room_does_not_hide_the_operators_chat(chat, start):
    chat.server.create_room("!a:example.org", ALICE, SCOUT)
    chat.server.responses["!a:example.org"] = FAILURES["500"]
    await start(operator=ALICE)
    await open_gap(chat)
    assert await chat.wait_for_post("cannot catch up", DIRECT)


@QUICK
async def test_counter_paging_runs_no_history_and_skips_no_event_of_a_stored_gap(chat, start):
    chat.server.has_counter_paging = True
    chat.add_message("@scout reply old")
    chat.add_message("elsewhere", room=DIRECT)
    await start()
    await open_gap(chat)
    chat.add_message("@scout reply last")
    await chat.wait_for_row(GAP_ENDS_AT, len(chat.server.events))
    await chat.stop()
    chat.server.responses.clear()
    await start()
    await ask(chat, "newest")
    assert chat.prompts == ["reply first", "reply last", "reply newest"]


@QUICK
async def test_what_is_synced_during_a_slow_admission_needs_no_paging(chat, start, monkeypatch):
    monkeypatch.setattr(gaps, "ROOM_WAIT_S", 0.0)
    await start()
    chat.server.responses[MESSAGES] = FAILURES["500"]
    async with chat.ledger.connection() as database, database.transaction():
        await hold_lock(database, "LOCK bridge_appservice_transactions IN EXCLUSIVE MODE")
        for word in "abc":
            chat.add_message(f"@scout reply {word}")
            ends = partial(database.fetchval, GAP_ENDS_AT, len(chat.server.events))
            await until_async(ends, PATIENCE_S, "the gap's end")
    await chat.wait_for(lambda: chat.prompts[2:], "three requests")
    assert chat.prompts == ["reply a", "reply b", "reply c"]


@pytest.mark.parametrize("has_counter_paging", [False, True])
async def test_a_restore_concerns_exactly_the_messages_before_it(chat, start, has_counter_paging):
    chat.server.has_counter_paging = has_counter_paging
    await start()
    await open_gap(chat)
    await chat.stop()
    chat.add_message("@scout reply before")
    chat.server.account_data[SCOUT, "corral.sync.batches"] = {"batches": 99}
    await start()
    chat.add_message("@scout reply after")
    await chat.wait_for_row(GAP_ENDS_AT, len(chat.server.events))
    chat.server.responses.clear()
    await chat.wait_for_post("may have run")
    await ask(chat, "newest")
    assert chat.prompts == ["reply after", "reply newest"]
    reasons = await chat.ledger.fetchval(
        "SELECT array_agg(reason ORDER BY seq) FROM bridge_delegations"
    )
    assert reasons == ["may_have_run"] * 2 + ["answered"] * 2


async def test_removing_the_agent_gives_up_the_gap(chat, start):
    await start()
    await open_gap(chat)
    chat.server.set_member(ROOM, SCOUT, "leave", ALICE)
    await chat.wait_for_row(NO_GAP)
    assert chat.prompts == []


async def test_a_gap_outlasts_a_forgotten_position(chat, start):
    await start()
    await open_gap(chat)
    await write_in_both_rooms(chat)
    await chat.stop()
    await chat.ledger.execute("UPDATE bridge_accounts SET position = 'forgotten'")
    await chat.ledger.execute("UPDATE bridge_sync_gaps SET since = 'gone', until = 'forgotten'")
    await start()
    await assert_catches_up(chat)


@QUICK
async def test_a_gap_that_was_filled_after_a_backup_does_not_run_again(chat, start):
    await start()
    await open_gap(chat)
    await chat.stop()
    backup = await chat.ledger.fetchrow("SELECT position, batches FROM bridge_accounts")
    gap = await chat.ledger.fetchrow("SELECT * FROM bridge_sync_gaps")
    chat.server.responses.clear()
    await start()
    await chat.wait_for_post("first")
    announced = SCOUT, "corral.sync.batches"
    await chat.wait_for(lambda: chat.server.account_data.get(announced), "the announcement")
    await chat.stop()
    await chat.ledger.execute(
        "TRUNCATE bridge_delegations, bridge_seen, bridge_appservice_transactions,"
        " bridge_sync_gaps CASCADE"
    )
    await chat.ledger.execute("UPDATE bridge_accounts SET position = $1, batches = $2", *backup)
    await chat.ledger.execute("INSERT INTO bridge_sync_gaps VALUES ($1,$2,$3,$4,$5,$6,$7,$8)", *gap)
    await start()
    await ask(chat, "newest")
    assert chat.prompts == ["reply first", "reply newest"]


@QUICK
async def test_a_stalled_sync_alerts_and_stops_the_heartbeat(chat, start):
    await start()
    await chat.stop()
    await chat.ledger.execute("UPDATE bridge_accounts SET synced_at = now() - interval '3 min'")
    chat.server.responses["/sync"] = FAILURES["500"]
    await start(operator=DIRECT, heartbeat_url=f"{chat.url}/heartbeat")
    await chat.wait_for_post("has not synced for 3 minutes", DIRECT)
    assert chat.server.count_requests("/heartbeat") == 0
    chat.server.responses.clear()
    await chat.wait_for(lambda: chat.server.count_requests("/heartbeat"), "a heartbeat")
