"""A service does not put a new database in the place of a lost one."""

import asyncio

import pytest

from corral.core.errors import StorageError
from corral.core.sqlite.loss import check_not_lost
from corral.gateway.service import Gateway


async def test_an_emptied_database_is_refused_until_its_mark_is_removed(tmp_path):
    path = tmp_path / "gateway.db"
    async with Gateway(path):
        pass
    await asyncio.to_thread(path.write_bytes, b"")
    with pytest.raises(StorageError, match=r"is empty.* move \.gateway\.db\.created"):
        await Gateway(path).__aenter__()
    await asyncio.to_thread((tmp_path / ".gateway.db.created").unlink)
    async with Gateway(path):
        pass


def test_a_log_without_its_database_is_refused(tmp_path):
    check_not_lost(tmp_path / "ledger.db")
    (tmp_path / "ledger.db-wal").write_bytes(b"commits")
    with pytest.raises(StorageError, match=r"is missing.* move ledger\.db-wal"):
        check_not_lost(tmp_path / "ledger.db")
