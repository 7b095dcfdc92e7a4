"""The ledger's record of the users that `create-users` made, and of removed agents' notices."""

from collections.abc import Iterable
from typing import Final

from corral.bridge.ledger.database import Target, connection, faults_named
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/declared.sql")


async def read_users(target: Target) -> dict[str, bool]:
    """Return, for each user who was ever declared, whether `create-users` made the account."""
    async with connection(target) as database:
        with faults_named():
            rows = await database.fetch(SQL["list_users"])
    return {row["user_id"]: row["created"] for row in rows}


async def record_user(target: Target, user_id: str, *, created: bool) -> None:
    async with connection(target) as database:
        with faults_named():
            await database.execute(SQL["record_user"], user_id, created)


async def purge_removal_notices(target: Target, agents: Iterable[str]) -> None:
    """Let these configured agents' rooms be told again, should the agents be removed again."""
    async with connection(target) as database:
        with faults_named():
            await database.execute(SQL["purge_removal_notices"], list(agents))
