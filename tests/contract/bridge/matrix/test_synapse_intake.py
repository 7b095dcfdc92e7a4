"""Intake and the ledger against a real Synapse that retries, reuses ids and drops events."""

import asyncio

import pytest

from corral.bridge.appservice.registration import build_document
from corral.bridge.domain import Limits
from corral.bridge.incoming import Committed, Conflict, Replay
from corral.bridge.intake.catchup import CatchUp, Options
from corral.bridge.ledger.database import connection
from corral.bridge.ledger.transactions.admission import LedgerAdmission
from corral.bridge.matrix.client import MatrixRooms
from corral.bridge.ports import Joined
from corral.core.errors import StorageError
from corral.local.servers import synapse, wait
from corral.local.servers.matrix_client import Person
from tests.harness.bridge.homeserver import (
    OPEN_REGISTRATION,
    SERVER_NAME,
    Endpoint,
    Holding,
    Recording,
    client_options,
    delivered,
    passed_on,
    registration,
    restart_delivered,
)

pytestmark = pytest.mark.usefixtures("ledger")

SCOUT = f"@scout:{SERVER_NAME}"
TIMEOUT_S = 60.0


class Mentions:
    """Alice's mentions in one room, and the jobs that they become."""

    def __init__(self, alice, room_id, target):
        self.alice, self.room_id, self.target, self.sent = alice, room_id, target, []

    async def mention(self):
        self.sent.append(await self.alice.say(self.room_id, "look", mention=[SCOUT]))
        return self.sent[-1]

    async def jobs(self):
        query = "SELECT event_id FROM bridge_delegations WHERE room_id = $1 ORDER BY seq"
        async with connection(self.target) as database:
            return [row["event_id"] for row in await database.fetch(query, self.room_id)]

    async def expect_jobs(self, unless=lambda: False):
        """Each mention becomes one job, in order."""

        async def admitted():
            return unless() or len(await self.jobs()) >= len(self.sent)

        await wait.until_async(admitted, TIMEOUT_S, f"{len(self.sent)} jobs")
        assert unless() or await self.jobs() == self.sent


@pytest.fixture
def chat(alice, room_id, target):
    return Mentions(alice, room_id, target)


async def reuse_transaction_id(homeserver, admission, chat):
    """Restart Synapse, and mention the agent until an id comes with different events."""
    await delivered(homeserver)
    await chat.mention()
    await chat.expect_jobs()
    mentions_max = max(int(txn.txn_id) for txn in admission.received) + 5
    await restart_delivered(homeserver)
    while len(dict(pairs := {(txn.txn_id, txn.events) for txn in admission.received})) == len(
        pairs
    ):
        assert len(chat.sent) < mentions_max, "the ids did not restart"
        await chat.mention()
        await chat.expect_jobs(unless=lambda: Conflict() in admission.results)


async def test_a_lost_response_makes_no_second_job(homeserver, endpoint, chat):
    async with endpoint.serving():
        for lost in (2, 0):
            await delivered(homeserver)
            endpoint.lose = lost
            await chat.mention()
            await chat.expect_jobs()
    assert Replay(exact=False) in endpoint.admission.results
    for txn_id in {txn.txn_id for txn in endpoint.admission.received}:
        attempts = [txn for txn in endpoint.admission.received if txn.txn_id == txn_id]
        assert len({txn.events for txn in attempts}) == 1
        assert len({txn.body_digest for txn in attempts}) == len(attempts)


async def test_reused_ids_lose_nothing_with_epochs(homeserver, endpoint, chat):
    async with endpoint.serving():
        await reuse_transaction_id(homeserver, endpoint.admission, chat)
        await chat.expect_jobs()
    assert any(isinstance(item, Committed) and item.epoch for item in endpoint.admission.results)


async def test_a_rejected_id_blocks_delivery_until_epochs_are_on(
    homeserver, endpoint, chat, ledger
):
    admission = endpoint.admission
    strict = admission.ledger = LedgerAdmission(chat.target, Limits())
    async with endpoint.serving():
        await reuse_transaction_id(homeserver, admission, chat)
        await wait.until_true(lambda: Conflict() in admission.results, TIMEOUT_S, "the conflict")
        admission.ledger = ledger
        await chat.expect_jobs()
    await strict.close()


async def test_a_failed_transaction_is_retried(homeserver, endpoint, chat):
    async with endpoint.serving():
        await delivered(homeserver)
        endpoint.admission.fail = [StorageError("no disk"), ValueError("a bug")]
        await chat.mention()
        await chat.expect_jobs()
    assert endpoint.admission.fail == []


async def test_a_backlog_arrives_in_order_with_its_invitation(endpoint, chat):
    for _ in range(20):
        await chat.mention()
    async with endpoint.serving():
        await chat.expect_jobs()
    assert all(path.startswith("/_matrix/app/v1/transactions/") for path in endpoint.paths)
    invite = next(invite for invite in endpoint.invites if invite.room_id == chat.room_id)
    assert (invite.sender, invite.ghost) == (chat.alice.user_id, "scout")


async def test_catch_up_admits_what_a_killed_homeserver_dropped(
    homeserver, endpoint, chat, rooms, ledger
):
    """Events that wait behind a transaction are only in Synapse's memory."""
    held = endpoint.admission = Holding(ledger)
    held.go.set()
    async with endpoint.serving():
        await delivered(homeserver)
        await chat.mention()
        await chat.expect_jobs()
        await delivered(homeserver)
        held.go.clear()
        held.arrived.clear()
        await chat.mention()
        await asyncio.wait_for(held.arrived.wait(), TIMEOUT_S)
        await passed_on(homeserver, await chat.mention())
        lost = chat.sent.pop()
        homeserver.kill()
        held.go.set()
        homeserver.start()
        await chat.mention()
        await chat.expect_jobs()
        options, admit = Options(1, 900, frozenset([SCOUT])), endpoint.intake.catch_up
        catch_up = CatchUp(rooms, ["scout"], options, admit=admit, invited=lambda _: None)
        endpoint.intake.heard = catch_up.record_delivered
        assert await catch_up.sync_once()
        assert await chat.jobs() == chat.sent, "a transaction could still have brought it"
        for _ in range(3):
            assert await catch_up.sync_once()
            assert await chat.jobs() == [*chat.sent, lost]


async def test_on_postgresql_ids_continue_after_a_restart(
    tmp_path, synapse_python, ledger_server, target, seed
):
    ledger = LedgerAdmission(target, Limits())
    endpoint = Endpoint(Recording(ledger))
    async with connection(target) as database:
        await database.execute(f"CREATE DATABASE synapse_{seed} ENCODING 'UTF8' TEMPLATE template0")
    address = {"host": str(ledger_server.socket_dir), "user": "corral", "dbname": f"synapse_{seed}"}
    options = synapse.Options(
        registrations=[build_document(registration(endpoint.port))],
        database={"name": "psycopg2", "args": {**address, "cp_min": 1, "cp_max": 5}},
        overrides=OPEN_REGISTRATION,
    )
    with synapse.Synapse(tmp_path / "synapse", options, synapse_python) as server:
        async with (
            Person(server.url, "alice") as alice,
            MatrixRooms(client_options(server, endpoint.port)) as rooms,
            endpoint.serving(),
        ):
            await alice.register()
            chat = Mentions(alice, await alice.create_room(invite=[SCOUT]), target)
            assert await rooms.join("scout", chat.room_id) == Joined()
            await chat.mention()
            await chat.expect_jobs()
            before = {txn.txn_id for txn in endpoint.admission.received}
            server.kill()
            server.start()
            await chat.mention()
            await chat.expect_jobs()
    await ledger.close()
    after = {txn.txn_id for txn in endpoint.admission.received} - before
    assert max(map(int, before)) < min(map(int, after))
