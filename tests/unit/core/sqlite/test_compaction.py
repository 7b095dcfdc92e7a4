"""An idle writer erases deleted rows from its log, and returns their space."""

import asyncio
import contextlib
import sqlite3

import pytest

from corral.core.sqlite import SqliteWriter
from corral.core.sqlite import writer as writer_module
from corral.local.servers.wait import until_async

SCHEMA = {"application_id": 7, "migrations": ["CREATE TABLE t (body BLOB);"]}
SECRET = b"a private reply"
FILL = "INSERT INTO t VALUES (zeroblob(2000000))"
IN_FILE = 1  # values of `PRAGMA temp_store`
IN_MEMORY = 2


def make_like_release_0_2(path):
    with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as conn:
        conn.executescript("PRAGMA auto_vacuum = NONE; VACUUM")


@pytest.mark.suite("ci")
@pytest.mark.parametrize("size", [1, 1_500_000], ids=["small", "large"])
@pytest.mark.parametrize("released", [False, True], ids=["new", "released"])
async def test_deleted_rows_leave_the_disk_without_new_work(tmp_path, monkeypatch, released, size):
    monkeypatch.setattr(writer_module, "COMPACT_INTERVAL_S", 0.05, raising=False)
    path = tmp_path / "db"
    async with SqliteWriter(path, **SCHEMA):
        pass
    if released:
        await asyncio.to_thread(make_like_release_0_2, path)

    def erased():
        # Only the log is read: closing the database file would drop this process's locks.
        return path.stat().st_size < 2_000_000 and not (tmp_path / "db-wal").read_bytes()

    async with SqliteWriter(path, **SCHEMA) as writer:
        rows = [(SECRET * size,), (b"kept",)]
        await writer.submit(
            lambda conn: conn.executemany("INSERT INTO t VALUES (?)", rows).rowcount
        )
        await writer.submit(lambda conn: conn.execute("DELETE FROM t WHERE rowid = 1").rowcount)
        await until_async(lambda: asyncio.to_thread(erased), 20, "the compaction")
        assert await writer.submit(lambda conn: conn.execute("SELECT * FROM t").fetchall()) == [
            rows[1]
        ]
    assert SECRET not in await asyncio.to_thread(path.read_bytes)


@pytest.mark.parametrize("released", [False, True], ids=["new", "released"])
async def test_temporary_data_is_in_memory_until_a_whole_file_is_rewritten(tmp_path, released):
    path = tmp_path / "db"
    async with SqliteWriter(path, **SCHEMA) as writer:
        await writer.submit(lambda conn: conn.execute(FILL).rowcount)
    if released:
        await asyncio.to_thread(make_like_release_0_2, path)
    with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as conn:
        conn.execute("DELETE FROM t")

    async with SqliteWriter(path, temp_in_memory=True, **SCHEMA) as writer:
        (store,) = await writer.submit(lambda conn: conn.execute("PRAGMA temp_store").fetchone())
    assert store == (IN_FILE if released else IN_MEMORY)
