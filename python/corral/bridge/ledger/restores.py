"""When the ledger was last restored or took an account back. It lacks what happened meanwhile."""

from datetime import datetime
from typing import Final

from corral.bridge.connection import Connection
from corral.bridge.domain import CATCH_UP_MAX_S
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/restores.sql")


async def is_job_restored(job_id: str, database: Connection) -> bool:
    return bool(await database.fetchval(SQL["is_job_earlier"], job_id))


async def is_job_near_restore(job_id: str, database: Connection) -> bool:
    """Whether the job was restored, or may be a request that was found again afterwards."""
    return bool(await database.fetchval(SQL["is_job_near"], job_id, CATCH_UP_MAX_S))


async def precedes_restore(instant: datetime, database: Connection) -> bool:
    return bool(await database.fetchval(SQL["is_earlier"], instant))


async def precedes_take_back(job_id: str, user_id: str, database: Connection) -> bool:
    return bool(await database.fetchval(SQL["precedes_take_back"], job_id, user_id))
