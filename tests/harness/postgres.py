"""PostgreSQL servers for tests: one per version and run, emptied for each test.

`fsync` is off, because these tests kill processes and simulate no power failure.
"""

import contextlib
import shutil
import tempfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import asyncpg

from corral.bridge import crashpoints
from corral.bridge.ledger.database import Target, connection, migrate
from corral.bridge.ledger.worker_lock import SQL as WORK
from corral.local.servers.postgres import PostgresServer, find_postgres
from tests.harness.cluster_template import copy_cluster

# Empty every table of the ledger, except those that the migrations fill. TRUNCATE is slower.
EMPTY = """SET LOCAL session_replication_role = replica; -- no foreign key checks
SELECT setval(seqrelid, seqstart, false) FROM pg_sequence;
DO $$ BEGIN EXECUTE (
    SELECT string_agg(format('DELETE FROM %I', tablename), '; ')
      FROM pg_tables
     WHERE schemaname = current_schema() AND starts_with(tablename, 'bridge_')
       AND tablename NOT IN ('bridge_migrations', 'bridge_intake', 'bridge_access')
); END $$"""
FAST = {"fsync": "off", "full_page_writes": "off"}
MAJORS = (15, 18)
KEPT = "kept-between-tests"  # the application name of connections that `empty` spares


@contextlib.contextmanager
def server(major: int) -> Iterator[PostgresServer]:
    """A running server in a folder that an unprivileged user can reach."""
    folder = Path(tempfile.mkdtemp(prefix="corral-pg-"))
    folder.chmod(0o755)
    try:
        made = PostgresServer(folder / "pg", find_postgres()[major], settings=FAST)
        copy_cluster(made)
        with made:
            yield made
    finally:
        shutil.rmtree(folder, ignore_errors=True)


async def create(server: PostgresServer, name: str) -> Target:
    """A database with the bridge's schema."""
    made = await asyncpg.connect(server.dsn())
    try:
        await made.execute(f'CREATE DATABASE "{name}"')
    finally:
        await made.close()
    target = Target(server.dsn(name))
    async with connection(target) as fresh:
        await migrate(fresh)
    return target


async def hold_lock(database: asyncpg.Connection, statement: str) -> None:
    """Take a lock for the rest of the transaction, past the ledger's idle timeout if need be."""
    await database.execute(statement)
    await database.execute("SET LOCAL idle_in_transaction_session_timeout = 0")


@contextlib.asynccontextmanager
async def no_claims(target: Target) -> AsyncIterator[None]:
    """Hold the claim lock, so that no worker can claim a job. The intake is unaffected."""
    async with connection(target) as made:
        await hold_lock(made, WORK["begin_claim"])
        yield


def intake_first(target: Target, point: str) -> contextlib.AbstractAsyncContextManager[None]:
    """Block claims until the kill, if `point` is in the intake.

    The worker learns of a job before the intake learns of its commit, and the kill must not hit the
    worker during its call.
    """
    return no_claims(target) if point == crashpoints.INTAKE else contextlib.nullcontext()


async def empty(target: Target) -> None:
    async with connection(target) as made:
        await empty_through(made)


async def empty_through(made: asyncpg.Connection) -> None:
    """Terminate the other connections, except those that are kept, and empty the tables."""
    await made.execute(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity"
        " WHERE datname = current_database() AND pid <> pg_backend_pid()"
        " AND (application_name <> $1 OR state <> 'idle')",
        KEPT,
    )
    await made.execute(EMPTY)
