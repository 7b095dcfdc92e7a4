"""Fixtures: a bridge ledger on each version of a real PostgreSQL."""

import asyncio
import functools
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import asyncpg
import pytest
import pytest_asyncio

from corral.bridge import service
from corral.bridge.ledger.database import Target, connect
from corral.bridge.ledger.operators import declared
from corral.bridge.ledger.transactions.admission import LedgerAdmission
from corral.local.servers.postgres import PostgresServer, find_postgres
from tests import suites
from tests.contract.bridge.ledger.bridge import Bridge
from tests.contract.bridge.ledger.chat import InProcessBridge
from tests.contract.bridge.ledger.kit import SMALL
from tests.contract.bridge.ledger.warm_pools import WarmPools
from tests.harness import postgres


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """The tests share one event loop, because their connection pools belong to it."""
    here = Path(__file__).parent
    for item in items:
        if here in item.path.parents and pytest_asyncio.is_async_test(item):
            item.add_marker(pytest.mark.asyncio(loop_scope="session"), append=False)


class Servers:
    """Started when they are first asked for, kept for the run."""

    def __init__(self) -> None:
        self._stack = ExitStack()
        self._running: dict[int, PostgresServer] = {}
        self._targets: dict[int, Target] = {}
        self._connections: dict[int, asyncpg.Connection] = {}
        self._runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)

    def server(self, major: int) -> PostgresServer:
        if major not in find_postgres():
            pytest.skip(f"no PostgreSQL {major} on this machine")
        if major not in self._running:
            self._running[major] = self._stack.enter_context(postgres.server(major))
        return self._running[major]

    def empty_target(self, major: int) -> Target:
        if major not in self._targets:
            made = self._runner.run(postgres.create(self.server(major), "ledger"))
            kept = replace(made, application=postgres.KEPT)
            self._connections[major] = self._runner.run(connect(kept))
            self._targets[major] = made
        self._runner.run(postgres.empty_through(self._connections[major]))
        return self._targets[major]

    def close(self) -> None:
        with self._stack, self._runner:
            for connection in self._connections.values():
                self._runner.run(connection.close())


@pytest.fixture(scope="session")
def postgres_servers() -> Iterator[Servers]:
    servers = Servers()
    try:
        yield servers
    finally:
        servers.close()


@pytest.fixture(
    params=suites.mark_servers("target", reversed(postgres.MAJORS)), ids=lambda major: f"pg{major}"
)
def target(request: pytest.FixtureRequest, postgres_servers: Servers) -> Target:
    """An empty ledger in each version of PostgreSQL."""
    return postgres_servers.empty_target(request.param)


@pytest_asyncio.fixture(scope="session", loop_scope="session")
async def warm_pools(postgres_servers: Servers) -> AsyncIterator[WarmPools]:
    pools = WarmPools()
    yield pools
    pools.close()


@pytest_asyncio.fixture(autouse=True, loop_scope="session")
async def _cancel_leftover_tasks() -> AsyncIterator[None]:
    """No task of one test may run during the next."""
    earlier = asyncio.all_tasks()
    yield
    leftovers = asyncio.all_tasks() - earlier - {asyncio.current_task()}
    for task in leftovers:
        task.cancel()
    await asyncio.gather(*leftovers, return_exceptions=True)


@pytest.fixture
def one_target(
    postgres_servers: Servers, warm_pools: WarmPools, monkeypatch: pytest.MonkeyPatch
) -> Target:
    """An empty ledger, in the newest version only."""
    newest = max(set(postgres.MAJORS) & set(find_postgres()), default=postgres.MAJORS[0])
    found = postgres_servers.empty_target(newest)
    make_ledger = functools.partial(warm_pools.make_ledger, found)
    monkeypatch.setattr(service, "Ledger", make_ledger)
    monkeypatch.setattr("tests.contract.bridge.ledger.bridge.Ledger", make_ledger)
    connect_intake = functools.partial(warm_pools.acquire, found)
    monkeypatch.setattr("corral.bridge.ledger.transactions.admission.connect", connect_intake)
    monkeypatch.setattr("corral.bridge.ledger.transactions.admission.close", warm_pools.release)
    for module in (service, declared):
        monkeypatch.setattr(module, "connection", functools.partial(warm_pools.borrow, found))
    return found


@pytest_asyncio.fixture(loop_scope="session")
async def sql(target: Target) -> AsyncIterator[asyncpg.Connection[asyncpg.Record]]:
    """A connection of the test's own."""
    made = await asyncpg.connect(target.dsn)
    try:
        yield made
    finally:
        await made.close()


@pytest_asyncio.fixture(loop_scope="session")
async def admission(target: Target) -> AsyncIterator[LedgerAdmission]:
    made = LedgerAdmission(target, SMALL)
    yield made
    await made.close()


@pytest_asyncio.fixture(loop_scope="session")
async def bridge(one_target):
    async with Bridge(one_target) as running:
        yield running


@pytest_asyncio.fixture(loop_scope="session")
async def chat(one_target):
    async with InProcessBridge(one_target).open() as opened:
        yield opened
