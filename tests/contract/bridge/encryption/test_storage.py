"""The event queue and the key store on a real PostgreSQL."""

import asyncio
import contextlib
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest
from vodozemac import Account, GroupSession, InboundGroupSession

from corral.bridge.encryption import inbound, protocol
from corral.bridge.encryption.device import DeviceOwner
from corral.bridge.encryption.event_queue import EventQueue, QueueFullError, QueueOptions
from corral.bridge.encryption.inbound import Failure
from corral.bridge.encryption.metrics import EncryptionMetrics
from corral.bridge.encryption.service import ROOM_KEY_RETENTION
from corral.bridge.encryption.store import SQL, FencedError, KeyStore
from corral.bridge.encryption.to_device import OlmSender
from corral.bridge.encryption.trust import DeviceTrust
from corral.bridge.ledger.database import Ledger
from corral.core.metrics import Metrics
from corral.local.servers import wait
from corral.local.servers.postgres import find_postgres
from tests.harness import postgres


@pytest.fixture(scope="module")
def target():
    with postgres.server(min(find_postgres())) as running:
        with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
            created = runner.run(postgres.create(running, "keys"))
        yield created


@pytest.fixture
async def ledger(target):
    await postgres.empty(target)
    async with Ledger(target, 4) as made:
        yield made


def event(name, room="!a", kind="m.room.encrypted", **content):
    ids = {"event_id": name, "room_id": room, "sender": "@alice:x"}
    return ids | {"type": kind, "content": content or {"inner": "m.room.message"}}


class Queue(EventQueue):
    """Decrypts every event except those in `keyless`."""

    def __init__(self, ledger, *keyless, capacity=10, receiving_s=0):
        options = QueueOptions(capacity, 600, lambda *_: False, lambda: receiving_s)
        super().__init__(ledger, options, self.decrypt, EncryptionMetrics(Metrics("test")))
        self.keyless, self.admitted = set(keyless), []

    async def decrypt(self, one):
        if one["event_id"] in self.keyless:
            return Failure.NO_KEY
        return one | {"type": one["content"]["inner"]}

    async def drain_until(self, last):
        async def admit(_txn_id, events):
            self.admitted += [one["event_id"] for one in events]

        async def finished():
            return (
                await self._ledger.fetchval(SQL["event"], last) != "waiting" and not self._draining
            )

        task = asyncio.create_task(self.run(admit))
        await wait.until_async(finished, 30, last)
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task
        return self.admitted


async def test_an_event_without_its_key_holds_up_only_its_own_room(ledger):
    queue = Queue(ledger, "$1")
    await queue.store([event("$1"), event("$2"), event("$3", "!b")])
    reaction, plain = event("$4", kind="m.reaction"), event("$5", "!c", "m.room.message")
    assert await queue.split([reaction, plain, None]) == ([plain, None], [reaction])
    await queue.store([reaction])
    assert await queue.drain_until("$3") == ["$3"]
    queue.keyless.clear()
    await queue.store([event("$3", "!b")])  # a retried transaction
    assert await queue.drain_until("$4") == ["$3", "$1", "$2", "$4"]


@pytest.mark.suite("quick")
async def test_an_event_without_its_key_holds_up_no_other_sender(ledger):
    queue = Queue(ledger, "$1")
    await queue.store([event("$1"), event("$2"), event("$3") | {"sender": "@bob:x"}])
    assert await queue.drain_until("$3") == ["$3"]


async def test_downtime_does_not_count_as_waiting_for_a_key(ledger):
    await Queue(ledger).store([event("$1"), event("$2", "!b")])
    await ledger.execute("UPDATE bridge_encrypted_events SET received_at = now() - '1d'::interval")
    assert await Queue(ledger, "$1", receiving_s=599).drain_until("$2") == ["$2"]
    await Queue(ledger, "$1", receiving_s=600).drain_until("$1")
    assert await ledger.fetchval(SQL["event"], "$1") == "undecryptable"


async def test_an_internal_error_in_decryption_does_not_block_the_room(ledger):
    queue = Queue(ledger)
    await queue.store([event("$1", unexpected=True), event("$2")])
    await queue.drain_until("$2")
    assert await ledger.fetchval(SQL["event"], "$1") == "undecryptable"


async def test_a_full_queue_refuses_until_it_has_drained(ledger):
    queue = Queue(ledger, capacity=2)
    await queue.store([event("$1")])
    await queue.store([event("$2")])
    with pytest.raises(QueueFullError, match="BRIDGE_ENCRYPTION_QUEUE_CAPACITY"):
        await queue.store([event("$3")])
    await queue.drain_until("$2")
    await queue.store([event("$3")])
    assert await queue.drain_until("$3") == ["$1", "$2", "$3"]


@pytest.mark.suite("quick")
async def test_only_a_real_redaction_in_the_same_room_removes_an_event(ledger):
    queue = Queue(ledger)
    await queue.store([event("$1"), event("$2")])
    await queue.store([event("$3", inner="m.room.redaction", redacts="$2")])
    await queue.store([event("$4", "!b", "m.room.redaction", redacts="$2")])
    await queue.store([event("$5", kind="m.room.redaction", redacts="$1")])
    assert sorted(await queue.drain_until("$5")) == ["$2", "$4", "$5"]


@pytest.mark.suite("quick")
async def test_a_new_owner_fences_the_previous_one(ledger):
    store = KeyStore(ledger, "secret")
    first, second = [await store.take_ownership("@echo:x") for _ in range(2)]
    async with store.lock_device(second, owner=True) as (_, state):
        state.sync_position = "new"
    with pytest.raises(FencedError):
        async with store.lock_device(first, owner=True) as (_, state):
            state.sync_position = "old"
    assert (await store.load_device("@echo:x")).sync_position == "new"


@pytest.mark.suite("quick")
async def test_an_empty_sync_writes_only_a_new_position_and_still_notices_the_fence(ledger):
    store, client = KeyStore(ledger, "secret"), AsyncMock()
    owner = DeviceOwner(client, store, register=Mock(), keys_arrived=Mock(), session_broken=Mock())
    owner._state = await store.take_ownership("@echo:x")
    await owner._generate_keys(50, fallback=True)
    toast = await ledger.fetchval(
        "SELECT reltoastrelid::regclass::text FROM pg_class WHERE relname = 'bridge_devices'"
    )

    async def sync(position):
        counts = {protocol.ONE_TIME_KEY: 50}
        client.sync.return_value = {"next_batch": position, "device_one_time_keys_count": counts}
        await owner._receive_keys()
        return await ledger.fetchrow(
            f"SELECT d.xmin, d.xmax, sync_position, chunk_id FROM bridge_devices AS d, {toast}"
        )

    first = await sync("s1")
    assert await sync("s1") == first
    moved = await sync("s2")
    assert (moved["sync_position"], moved["chunk_id"]) == ("s2", first["chunk_id"])
    await store.take_ownership("@echo:x")
    with pytest.raises(FencedError):
        await sync("s2")


@pytest.mark.suite("quick")
async def test_an_olm_session_that_was_rolled_back_never_sends_again(ledger):
    store, client = KeyStore(ledger, "secret"), AsyncMock()
    state = await store.take_ownership("@echo:x")
    alice = protocol.Identity("@alice:x", "A", Account(), Account(), Account())
    alice.account.generate_fallback_key()
    offer = {alice.device: alice.unpublished_keys()["fallback_keys"]}
    client.claim_keys.return_value = {"one_time_keys": protocol.by_device(offer)}
    sender, sessions = OlmSender(client, store), []

    async def send():
        await sender.send(state, {alice.device: {"type": "m.dummy", "content": {}}})
        content = client.send_to_devices.call_args.args[0][alice.device]
        message = protocol.OlmEvent(alice, {"sender": "@echo:x", "content": content})
        sessions.append(message.decrypt(sessions)[0])  # fails for a used ratchet position

    await send()
    backup = await ledger.fetchrow("SELECT session, send_token FROM bridge_olm_sessions")
    await send()
    await ledger.execute("UPDATE bridge_olm_sessions SET session = $1, send_token = $2", *backup)
    await send()
    assert sessions[0] is sessions[1] is not sessions[2]


async def test_purging_keeps_the_most_recently_used_room_keys(ledger):
    store = KeyStore(ledger, "secret")
    sessions = [InboundGroupSession(GroupSession().session_key) for _ in range(3)]
    keys = [protocol.RoomKey("!a", "@alice:x", "c", "e", session) for session in sessions]
    for key in keys:
        await store.save_room_key(key)
    await store.use_index(keys[0], 0, "$1")
    await ledger.execute(SQL["purge_room_keys"], ROOM_KEY_RETENTION, 2)
    kept = [await store.room_key("!a", one.session_id, "@alice:x") for one in sessions]
    assert list(map(bool, kept)) == [True, False, True]


@pytest.mark.suite("quick")
async def test_a_deleted_device_is_known_by_its_attached_keys_and_a_changed_one_is_refused(ledger):
    first, other = (
        protocol.Identity("@a:x", "D", *(Account() for _ in range(3))) for _ in range(2)
    )
    trust, client = DeviceTrust(ledger), AsyncMock()
    client.query_keys.return_value = {}
    assert await trust.check_sender(client, "@a:x") == {}
    session, device = InboundGroupSession(GroupSession().session_key), first.device
    key = protocol.RoomKey("!a", "@a:x", device.curve25519, device.ed25519, session)
    await KeyStore(ledger, "secret").save_room_key(replace(key, device_keys=first.device_keys()))
    assert await trust.check_sender(client, "@a:x") == {device: None}
    client.query_keys.return_value = {"device_keys": {"@a:x": {"D": other.device_keys()}}}
    assert await trust.check_sender(client, "@a:x") == {}


@pytest.mark.suite("quick")
async def test_only_its_sender_uses_a_room_key_and_each_message_once(ledger):
    store, session = KeyStore(ledger, "secret"), GroupSession()
    device = protocol.Identity("@alice:x", "A", Account(), Account(), Account()).device
    origin = device.user_id, device.curve25519, device.ed25519
    await store.save_room_key(
        protocol.RoomKey("!a", *origin, InboundGroupSession(session.session_key))
    )
    first = event("$1") | {"content": protocol.encrypt_event(device, session, "!a", "m.x", {})}

    async def decrypt(one, *devices):
        return await inbound.decrypt(store, AsyncMock(return_value=set(devices)), one)

    assert await decrypt(first) is Failure.UNKNOWN_DEVICE
    assert await decrypt(first | {"sender": "@bob:x"}, device) is Failure.NO_KEY
    assert (await decrypt(first, device))["type"] == "m.x"
    assert await decrypt(first | {"event_id": "$2"}, device) is Failure.REPLAYED
