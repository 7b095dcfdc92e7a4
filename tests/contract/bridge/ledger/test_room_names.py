"""An idle bridge reads no room that it need not. A name is read when a listing asks for it."""

import asyncio

import pytest

from corral.bridge import service
from corral.bridge.ledger.operators import listing, room_names
from corral.bridge.matrix.addresses import resolve_room
from corral.bridge.matrix.directory import RoomDirectory
from corral.bridge.ports import Unreachable
from corral.bridge.scheduler.admin import list_schedules
from corral.core.clock import wall_ms
from corral.core.diagnosis.listing import Query
from tests.contract.bridge.ledger.chat import DIRECT, PATIENCE_S, SCOUT
from tests.contract.bridge.ledger.kit import ALICE, BOB, ROOM
from tests.contract.bridge.ledger.stub_homeserver import refuse

pytestmark = pytest.mark.suite("ci")
NAME = "m.room.name"


@pytest.fixture(autouse=True)
def _patient_listing(monkeypatch):
    monkeypatch.setattr(room_names, "REFRESH_WAIT_S", PATIENCE_S)


async def list_names(chat):
    found = await listing.list_requests(
        chat.ledger, Query(wall_ms()), chat.bridge.settings.local_url
    )
    return {row["room"]: row["room_name"] for row in found["ledgers"][listing.LEDGER]["rows"]}


@pytest.mark.suite("ci")
async def test_a_name_is_read_when_it_is_listed_and_again_after_a_rename(chat):
    chat.server.set_state(ROOM, NAME, name="Shop")
    await chat.start()
    await chat.ask("@scout reply a")
    await chat.ask("reply b", room=DIRECT)
    assert chat.server.count_requests(NAME) == 0
    for _ in "ab":
        assert await list_names(chat) == {ROOM: "Shop", DIRECT: "Direct chat"}
        assert chat.server.count_requests(NAME) == 2
    for name, shown in (("Store\0\x1b", "Store\ufffd\ufffd"), ("", None)):
        await chat.deliver(chat.server.set_state(ROOM, NAME, name=name))
        assert (await list_names(chat))[ROOM] == shown


async def test_a_schedule_has_the_alias_of_a_room_without_a_name(chat):
    chat.server.set_state(ROOM, "m.room.canonical_alias", alias="#shop:example.org")
    await chat.start()
    await chat.write("@scout !schedule in 1h reply a")
    [row] = await list_schedules(chat.ledger, bridge_url=chat.bridge.settings.local_url)
    assert row["room_name"] == "#shop:example.org"


async def test_an_outage_leaves_the_stored_names(chat, monkeypatch):
    chat.server.set_state(ROOM, NAME, name="Shop")
    await chat.start()
    await chat.ask("@scout reply a")
    assert await list_names(chat) == {ROOM: "Shop"}
    await chat.start()
    await chat.ask("reply b", room=DIRECT)
    stored = {ROOM: "Shop", DIRECT: None}

    chat.server.responses[NAME] = lambda: refuse(502, "M_UNKNOWN")
    assert await list_names(chat) == stored

    released = asyncio.Event()

    async def hang():
        await released.wait()
        return refuse(502, "M_UNKNOWN")

    chat.server.responses[NAME] = hang
    monkeypatch.setattr(room_names, "REFRESH_WAIT_S", 0.05)
    assert await list_names(chat) == stored
    released.set()

    await chat.stop()
    assert await list_names(chat) == stored


async def test_a_known_direct_chat_is_confirmed_without_a_search(chat):
    await chat.start()
    async with service.open_rooms(chat.bridge.settings) as client:
        directory = RoomDirectory(client)
        assert await resolve_room(client, directory, "scout", ALICE, DIRECT) == DIRECT
        assert chat.server.count_requests("joined_rooms") == 0
        assert await resolve_room(client, directory, "scout", ALICE, ROOM) == DIRECT
        missing = await resolve_room(client, directory, "scout", BOB, DIRECT)
    assert missing.code == "no_direct_chat"


async def test_a_declared_schedule_takes_the_oldest_direct_chat_and_stays_there(chat):
    async def start():
        digest = {"when": "every 1h", "agent": "scout", "room": ALICE, "prompt": "reply x"}
        await chat.stop()
        await chat.ledger.execute("UPDATE bridge_schedules SET address = NULL")
        await chat.start(schedules={"digest": digest})
        return await chat.wait_for_row("SELECT room_id FROM bridge_schedules WHERE address > ''")

    newer = "!a:example.org"
    chat.server.create_room(newer, ALICE, SCOUT)
    assert await start() == DIRECT
    chat.server.create_room("!0:example.org", ALICE, SCOUT)
    assert await start() == DIRECT
    await chat.ledger.execute("UPDATE bridge_schedules SET room_id = $1", newer)  # as 0.9 chose
    assert await start() == newer


@pytest.mark.parametrize("known", ["", DIRECT])
async def test_a_failed_request_does_not_select_another_direct_chat(chat, known):
    chat.server.create_room("!z:example.org", ALICE, SCOUT)
    await chat.start()
    async with service.open_rooms(chat.bridge.settings) as client:
        directory = RoomDirectory(client)
        await directory.get(DIRECT)
        chat.server.responses[f"{DIRECT}/joined_members"] = lambda: refuse(502, "M_UNKNOWN")
        assert isinstance(await resolve_room(client, directory, "scout", ALICE, known), Unreachable)


async def test_the_endpoint_reveals_nothing_and_reads_no_other_room(chat):
    chat.server.set_state(ROOM, NAME, name="Shop")
    await chat.start()
    await chat.ask("@scout reply a")
    url = chat.bridge.settings.local_url + room_names.REFRESH_PATH

    async def post(body):
        async with chat.http.post(url, json=body) as response:
            return response.status, await response.json()

    for body in (None, {"ids": 1}, {"ids": [ROOM, None, 1, {}, "\0", "\ud800"]}):
        assert await post(body) == (200, {})
    status, _ = await post({"ids": ["x" * 200] * 1000})
    assert status == 413
    assert chat.server.count_requests(NAME) == 0
    job_id = await chat.ledger.fetchval("SELECT job_id FROM bridge_delegations")
    assert await post({"ids": [job_id]}) == (200, {})
    assert chat.server.count_requests(NAME) == 1
