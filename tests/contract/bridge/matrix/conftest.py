"""Fixtures: a real Synapse and its users."""

from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from corral.bridge.appservice.registration import build_document
from corral.bridge.domain import Limits
from corral.bridge.ledger.database import Target
from corral.bridge.ledger.transactions.admission import LedgerAdmission
from corral.bridge.matrix.client import MatrixRooms
from corral.bridge.ports import Joined
from corral.local.servers.matrix_client import Person
from corral.local.servers.ports import free_port
from corral.local.servers.postgres import PostgresServer, find_postgres
from corral.local.servers.synapse import Options, Synapse, find_python
from tests.harness import postgres
from tests.harness.bridge.homeserver import (
    OPEN_REGISTRATION,
    Endpoint,
    client_options,
    ready_to_start,
    registration,
)


@pytest.fixture(scope="session")
def synapse_python() -> Path:
    ready_to_start()
    return find_python()


@pytest.fixture(scope="session")
def appservice_port() -> int:
    return free_port()


@pytest.fixture
def endpoint(appservice_port: int) -> Endpoint:
    return Endpoint(port=appservice_port)


@pytest.fixture(scope="session")
def ledger_server() -> Iterator[PostgresServer]:
    with postgres.server(max(find_postgres())) as running:
        yield running


@pytest.fixture
async def target(ledger_server: PostgresServer, seed: int) -> Target:
    """A ledger of the test's own."""
    return await postgres.create(ledger_server, f"ledger_{seed}")


@pytest.fixture
async def ledger(target: Target, endpoint: Endpoint) -> AsyncIterator[LedgerAdmission]:
    """Admits what `endpoint` receives, with `txn_conflict = epoch`."""
    admission = LedgerAdmission(target, Limits(), epochs=True)
    endpoint.admission.ledger = admission
    yield admission
    await admission.close()


@pytest.fixture(scope="session")
def shared_homeserver(
    tmp_path_factory: pytest.TempPathFactory, synapse_python: Path, appservice_port: int
) -> Iterator[Synapse]:
    """Shared, on SQLite. It may deliver events of earlier tests, so check only your own rooms."""
    options = Options(
        registrations=[build_document(registration(appservice_port))], overrides=OPEN_REGISTRATION
    )
    with Synapse(tmp_path_factory.mktemp("synapse"), options, synapse_python) as running:
        yield running


@pytest.fixture
def homeserver(shared_homeserver: Synapse) -> Synapse:
    """Restarted if an earlier test stopped it."""
    if not shared_homeserver.running:
        shared_homeserver.start()
    return shared_homeserver


@pytest.fixture
async def alice(homeserver: Synapse, seed: int) -> AsyncIterator[Person]:
    async with Person(homeserver.url, f"alice-{seed}") as person:
        await person.register()
        yield person


@pytest.fixture
async def rooms(homeserver: Synapse, endpoint: Endpoint) -> AsyncIterator[MatrixRooms]:
    async with MatrixRooms(client_options(homeserver, endpoint.port)) as client:
        yield client


@pytest.fixture
async def room_id(alice: Person, rooms: MatrixRooms) -> str:
    """A room of alice's, with the ghost of `scout` in it."""
    room_id = await alice.create_room("tests", invite=[rooms.user_id("scout")])
    assert await rooms.join("scout", room_id) == Joined()
    return room_id
