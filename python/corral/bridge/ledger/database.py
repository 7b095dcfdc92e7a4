"""Connect to the bridge's PostgreSQL primary, migrate its schema, and classify its errors."""

import asyncio
import contextlib
import re
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from typing import Any, Final, Self

import asyncpg

from corral.bridge.connection import Connection
from corral.bridge.errors import LedgerError, PooledError
from corral.bridge.ledger.primary import Primary, connect_primary, list_primaries
from corral.bridge.periodic import Pace
from corral.core.errors import ForeignDatabaseError
from corral.core.ids import digest
from corral.core.sqlfiles import load_sql, migrations

PACKAGE: Final = "corral.bridge"
SQL: Final = load_sql(PACKAGE, "sql/history.sql")
KNOWN: Final = migrations(PACKAGE)
MIGRATION_TAG: Final = "corral.bridge.migration"
CONNECT_TIMEOUT_S: Final = 10.0
COMMAND_TIMEOUT_S: Final = 30.0
_CLOSE_TIMEOUT_S: Final = 2.0
# The server disconnects a stalled lock holder after this time, so that others can proceed.
IDLE_IN_TRANSACTION_S: Final = 10
POOL_IDLE_S: Final = 30.0  # each connection holds 3 to 7 MiB in the server

_REFUSED_SETTING: Final = "startup parameter"  # from PgBouncer's error message
_OLDEST: Final = re.compile(r"-- oldest: (\d+)\n")
_CONNECTION_FAULTS: Final = (
    asyncpg.PostgresConnectionError,
    asyncpg.InterfaceError,
    asyncpg.OperatorInterventionError,
    asyncpg.InsufficientResourcesError,
    asyncpg.TransactionRollbackError,
    asyncpg.ReadOnlySQLTransactionError,
    asyncpg.IdleInTransactionSessionTimeoutError,
    asyncpg.InvalidAuthorizationSpecificationError,
    asyncpg.InvalidCatalogNameError,
    asyncpg.PostgresSystemError,
    asyncpg.InternalServerError,
    asyncpg.InternalClientError,
    OSError,
    TimeoutError,
)


@dataclass(frozen=True, slots=True)
class Target:
    """The ledger's address. `pooled`: it is behind a transaction pooler, so sessions are shared."""

    dsn: str
    pooled: bool = False
    application: str = "a2a-bridge"


def _pooled(why: str) -> PooledError:
    return PooledError(
        f"database: the URL points at a transaction pooler: {why}",
        hint="set database_pooled, or connect to PostgreSQL directly or through a session pooler "
        "that forwards connection settings",
    )


@contextlib.contextmanager
def faults_named() -> Iterator[None]:
    """Convert server, network and driver errors into `LedgerError`."""
    try:
        yield
    except _CONNECTION_FAULTS as error:
        if isinstance(error, asyncpg.ProtocolViolationError) and _REFUSED_SETTING in str(error):
            raise _pooled("it rejects session settings") from None
        text = getattr(error, "sqlstate", None) or type(error).__name__
        raise LedgerError(
            f"a request to the ledger's database failed ({text})",
            hint="check that PostgreSQL runs, is writable and has space: a2a-bridge doctor",
        ) from error


def _options(target: Target) -> dict[str, Any]:
    server_settings = {}
    if not target.pooled:  # a transaction pooler rejects session settings
        server_settings = {
            "application_name": target.application,
            "idle_in_transaction_session_timeout": f"{IDLE_IN_TRANSACTION_S}s",
            "jit": "off",
        }
    return {
        "dsn": target.dsn,
        "timeout": CONNECT_TIMEOUT_S,
        "command_timeout": COMMAND_TIMEOUT_S,
        "statement_cache_size": 0 if target.pooled else 200,
        "server_settings": server_settings,
    }


async def connect(target: Target) -> asyncpg.Connection[asyncpg.Record]:
    """Open a connection to the primary. Raises `LedgerError`."""
    with faults_named():
        return await connect_primary(**_options(target))


async def find_primaries(target: Target) -> list[Primary]:
    """Return the servers of a multi-host URL that accept writes. There should be one."""
    with faults_named():
        return await list_primaries(**_options(target))


async def check_sessions(target: Target) -> None:
    """Raise `PooledError` if connections share a server session and `pooled` is not set.

    A session lock would then be shared with other clients, and outlive its holder.
    """
    if target.pooled:
        return
    async with connection(target) as one, connection(target) as other:
        with faults_named():
            first = await one.fetchval(SQL["backend"])
            # An open transaction occupies a pooler's session, so `one` may be given another.
            async with other.transaction():
                second = await other.fetchval(SQL["backend"])
                if second == first or await one.fetchval(SQL["backend"]) != first:
                    raise _pooled("its sessions are shared")


class Ledger:
    """A lazy connection pool: `async with Ledger(target, 8)`.

    Failures raise `LedgerError`. A connection is never reused after an error.
    """

    def __init__(self, target: Target, size: int) -> None:
        self.pooled: Final = target.pooled
        self.pace: Final = Pace()
        self._opening = asyncio.Lock()
        self._pool = asyncpg.create_pool(
            min_size=0,
            max_size=size,
            max_inactive_connection_lifetime=POOL_IDLE_S,
            reset=_keep,
            connect=connect_primary,
            **_options(target),
        )

    async def __aenter__(self) -> Self:
        await self._pool
        return self

    async def __aexit__(self, *_: object) -> None:
        self._pool.terminate()

    @contextlib.asynccontextmanager
    async def connection(self) -> AsyncIterator[asyncpg.Connection[asyncpg.Record]]:
        """Borrow a connection. It is terminated if the block raises."""
        with faults_named():
            borrowed = await self._acquire()
            try:
                yield borrowed
            except BaseException:
                borrowed.terminate()
                raise
            finally:
                await self._pool.release(borrowed, timeout=CONNECT_TIMEOUT_S)

    async def _acquire(self) -> asyncpg.pool.PoolConnectionProxy[asyncpg.Record]:
        """Open one connection at a time. Most callers of a burst then find a free one."""
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            if self._pool.get_idle_size():
                return await self._pool.acquire()
            async with self._opening:
                return await self._pool.acquire()

    async def fetch(self, query: str, *args: Any) -> list[Any]:
        async with self.connection() as borrowed:
            rows: list[Any] = await borrowed.fetch(query, *args)
            return rows

    async def fetchrow(self, query: str, *args: Any) -> Any:
        async with self.connection() as borrowed:
            return await borrowed.fetchrow(query, *args)

    async def fetchval(self, query: str, *args: Any) -> Any:
        async with self.connection() as borrowed:
            return await borrowed.fetchval(query, *args)

    async def execute(self, query: str, *args: Any) -> None:
        async with self.connection() as borrowed:
            await borrowed.execute(query, *args)


async def _keep(connection: Connection) -> None:
    """Skip the pool's reset, which costs a round trip: our statements leave no session state."""


@contextlib.asynccontextmanager
async def connection(
    target: Target,
) -> AsyncIterator[asyncpg.Connection[asyncpg.Record]]:
    """Open a connection outside the pool, and close it when the block ends."""
    opened = await connect(target)
    try:
        yield opened
    finally:
        await close(opened)


async def close(made: asyncpg.Connection[asyncpg.Record]) -> None:
    """Close the connection, or terminate it if the server does not respond."""
    try:
        async with asyncio.timeout(_CLOSE_TIMEOUT_S):
            await made.close()
    except (TimeoutError, *_CONNECTION_FAULTS):
        made.terminate()


async def migrate(connection: asyncpg.Connection[asyncpg.Record]) -> int:
    """Apply the missing migrations and return their number. Safe to run concurrently.

    Raises `ForeignDatabaseError` for an incompatible ledger. A newer but compatible schema is used
    unchanged.
    """
    known = KNOWN
    with faults_named():
        async with connection.transaction():
            await connection.execute(SQL["lock"])
            done = await _applied(connection, known, create=True)
            for number, text in enumerate(known[done:], done + 1):
                await connection.execute(text)
                await connection.execute(
                    SQL["record"], number, digest(MIGRATION_TAG, text), _oldest(text)
                )
    return max(0, len(known) - done)


async def check(connection: asyncpg.Connection[asyncpg.Record]) -> None:
    """Raise `ForeignDatabaseError` unless this release can use the schema without migrating."""
    known = KNOWN
    with faults_named():
        done = await _applied(connection, known, create=False)
    if done < len(known):
        raise ForeignDatabaseError(
            f"the ledger has the schema {done}, this release needs {len(known)}",
            hint="start the bridge once to migrate the schema",
        )


async def _applied(
    connection: asyncpg.Connection[asyncpg.Record], known: list[str], *, create: bool
) -> int:
    """Return the number of applied migrations. Raises `ForeignDatabaseError`."""
    exists = await connection.fetchrow(SQL["exists"])
    if not exists["history"]:
        if exists["ledger"]:
            raise ForeignDatabaseError(
                "the database has tables of the bridge, but no history of its migrations",
                hint="give the bridge a database of its own",
            )
        if create:
            await connection.execute(SQL["create"])
        return 0
    rows = await connection.fetch(SQL["applied"])
    for row, text in zip(rows, known, strict=False):
        if row["digest"] != digest(MIGRATION_TAG, text):
            raise ForeignDatabaseError(
                f"migration {row['number']} of the ledger differs from this release's",
                hint="give the bridge a database of its own, or the release that made this one",
            )
    if len(rows) > len(known) and max(row["oldest"] for row in rows) > len(known):
        raise ForeignDatabaseError(
            f"the ledger has the schema {len(rows)}, too new for this release ({len(known)})",
            hint="run the release that made it, or a later one",
        )
    return len(rows)


def _oldest(text: str) -> int:
    """Return how many migrations a release must know to use the schema after this one."""
    match = _OLDEST.match(text)
    if match is None:
        raise ValueError("a migration of the bridge begins with '-- oldest: N'")
    return int(match[1])
