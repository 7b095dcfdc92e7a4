"""Doctor finds each fault injected into a real deployment, and passes once it is repaired."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest
from aiohttp import web

from corral.bridge.doctor.collect import diagnose
from corral.bridge.domain import Limits
from corral.bridge.incoming import Conflict
from corral.bridge.ledger.database import Target, connection
from corral.bridge.ledger.transactions.admission import LedgerAdmission
from corral.bridge.ledger.worker_lock import Session
from corral.bridge.settings import BridgeSettings
from corral.core.diagnosis.findings import Level
from corral.core.settings import load
from corral.local.agents.a2a_echo import EchoAgent
from corral.local.servers import wait
from corral.local.servers.matrix_client import Person
from corral.local.servers.ports import LOOPBACK, free_port
from corral.local.servers.postgres import PostgresServer
from corral.local.servers.synapse import Synapse
from tests.contract.bridge.ledger.kit import incoming, mention
from tests.harness.bridge.homeserver import AGENTS, Endpoint, Holding, held_back, registration

TIMEOUT_S = 60.0


@pytest.fixture
async def agent() -> AsyncIterator[str]:
    port = free_port()
    url = f"http://{LOOPBACK}:{port}/"
    runner = web.AppRunner(EchoAgent(url).application(), access_log=None)
    await runner.setup()
    await web.TCPSite(runner, LOOPBACK, port).start()
    yield url
    await runner.cleanup()


@pytest.fixture
def settings(homeserver: Synapse, endpoint: Endpoint, target: Target, agent: str) -> dict[str, Any]:
    """Settings with which nothing is wrong, while the endpoint and a worker are there."""
    ours = registration(endpoint.port)
    return {
        "homeserver_url": homeserver.url,
        "server_name": ours.server_name,
        "sender_localpart": ours.sender_localpart,
        "appservice_id": ours.id,
        "as_token": ours.as_token,
        "hs_token": ours.hs_token,
        "listen_port": endpoint.port,
        "database": target.dsn,
        "agents": {key: {"url": agent, "localpart": local} for local, key in AGENTS.items()},
    }


@pytest.fixture
async def worker(target: Target) -> AsyncIterator[Session]:
    session = Session(target, lambda _: None)
    running = asyncio.create_task(session.run())
    await asyncio.wait_for(session.alive.wait(), TIMEOUT_S)
    yield session
    running.cancel()
    await asyncio.wait({running})


async def problems(settings: dict[str, Any], *rooms: str, **more: Any) -> set[str]:
    findings = await diagnose(load(BridgeSettings, **{**settings, **more}), rooms)
    return {finding.code for finding in findings if finding.level is not Level.OK}


@pytest.mark.usefixtures("worker")
async def test_homeserver_and_room_faults(
    settings: dict[str, Any], endpoint: Endpoint, alice: Person, room_id: str, agent: str
) -> None:
    assert await problems(settings) == {"bridge_unreachable"}
    endpoint.hs_token = "another"
    async with endpoint.serving():
        assert await problems(settings) == {"hs_token_wrong"}
    endpoint.hs_token = settings["hs_token"]
    async with endpoint.serving():
        assert await problems(settings, as_token="x" * 20) == {"as_token_wrong"}
        assert await problems(settings, homeserver_url="http://127.0.0.1:9") == {
            "homeserver_unreachable"
        }
        assert await problems(settings, sender_localpart="someone") == {"registration_differs"}
        assert await problems(settings, appservice_id="other") == {"registration_differs"}
        foreign = {**settings["agents"], "third": {"url": agent, "localpart": "not-registered"}}
        assert await problems(settings, agents=foreign) == {"ghost_not_ours"}
        elsewhere = await alice.create_room()
        assert await problems(settings, elsewhere) == {"ghost_not_in_room"}
        # In this room there is one of the two.
        assert await problems(settings, room_id) == {"ghost_not_in_room"}
        only = {"scout": settings["agents"]["scout"]}
        assert await problems(settings, room_id, agents=only) == set()
        levels = await alice.state(room_id, "m.room.power_levels")
        path = f"/rooms/{room_id}/state/m.room.power_levels/"
        await alice.call("PUT", path, levels | {"events_default": 50})
        assert await problems(settings, room_id, agents=only) == {"ghost_may_not_speak"}
        wrong_version = {"scout": {**settings["agents"]["scout"], "protocol": "0.3"}}
        assert await problems(settings, agents=wrong_version)
        gone = {"scout": {"url": "http://127.0.0.1:9/"}}
        assert await problems(settings, agents=gone) == {"a2a_connect"}
        assert await problems(settings) == set()


@pytest.mark.usefixtures("worker")
async def test_a_bridge_that_takes_a_backlog_is_not_called_unreachable(
    settings: dict[str, Any],
    homeserver: Synapse,
    endpoint: Endpoint,
    ledger: LedgerAdmission,
    alice: Person,
    room_id: str,
) -> None:
    await held_back(homeserver, await alice.say(room_id, "while the bridge is away"))
    held = endpoint.admission = Holding(ledger=ledger)
    async with endpoint.serving():
        try:
            await asyncio.wait_for(held.arrived.wait(), TIMEOUT_S)
            assert await problems(settings) == set()
        finally:
            held.go.set()


async def test_ledger_faults(
    settings: dict[str, Any], endpoint: Endpoint, target: Target, ledger_server: PostgresServer
) -> None:
    admission = LedgerAdmission(target, Limits())
    async with endpoint.serving():
        assert await problems(settings) == {"worker_dead"}
        session = Session(target, lambda _: None)
        running = asyncio.create_task(session.run())
        await asyncio.wait_for(session.alive.wait(), TIMEOUT_S)
        assert await problems(settings) == set()

        await admission.admit(incoming("1", mention("a", room="!nowhere", ghost="scout")))
        full = {"global_queue_capacity": 1, "room_queue_capacity": 1}
        assert await problems(settings, **full) == {"queue_full", "ghost_not_in_room"}
        async with connection(target) as database:
            await database.execute(
                "UPDATE bridge_delegations SET due_at = due_at - interval '5 min'"
            )
        assert await problems(settings) == {"jobs_waiting", "ghost_not_in_room"}
        async with connection(target) as database:
            await database.execute("TRUNCATE bridge_delegations CASCADE")

        other = incoming("1", mention("b", room="!nowhere", ghost="scout"))
        assert await admission.admit(other) == Conflict()
        assert await problems(settings) == {"txn_id_wedge"}
        await admission.admit(incoming("2"))
        assert await problems(settings) == set()

        name = target.dsn.split("/")[3].partition("?")[0]
        async with connection(Target(ledger_server.dsn())) as database:
            await database.execute(
                f'ALTER DATABASE "{name}" SET default_transaction_read_only = on'
            )
        assert await problems(settings) == {"database_read_only"}
        async with connection(Target(ledger_server.dsn())) as database:
            await database.execute(f'ALTER DATABASE "{name}" RESET default_transaction_read_only')
        assert await problems(settings, database=ledger_server.dsn("template1")) == {"schema_wrong"}
        gone = ledger_server.dsn("missing")
        assert await problems(settings, database=gone) == {"database_unreachable"}

        running.cancel()
        await asyncio.wait({running})

        async def dead() -> bool:
            return await problems(settings) == {"worker_dead"}

        await wait.until_async(dead, TIMEOUT_S, "the end of the session")
    await admission.close()
