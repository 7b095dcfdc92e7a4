"""Find the conversations that may have background work, and queue the notices that end it."""

from collections.abc import Callable
from typing import Final, NamedTuple

from corral.bridge import ids
from corral.bridge.connection import Connection
from corral.bridge.domain import Reason
from corral.bridge.incoming import NoticeKind
from corral.bridge.ledger.database import Ledger
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/background.sql")

AccessCheck = Callable[[str, str, str], Reason | None]  # sender, room and agent


class Conversation(NamedTuple):
    """`key` has no branch, so those that `!new` has ended share it with their successor."""

    ghost: str
    context_id: str
    key: str
    is_isolated: bool = False  # a schedule's or webhook's own, which no message continues
    had_guest: bool = False  # somebody has entered its direct chat since it began
    is_issue_task: bool = False


class Owner(NamedTuple):
    """Whose work a notice ends, and where it says so. Without a `context_key`, in all the room."""

    room_id: str
    ghost: str
    sender: str
    thread_root: str | None = None
    context_key: str | None = None
    task: str | None = None  # the one that a `!retry` continues, if a budget ends the work


async def list_conversations(ledger: Ledger, room_id: str) -> list[Conversation]:
    return [Conversation(*row) for row in await ledger.fetch(SQL["conversations"], room_id)]


async def queue_stop(kind: NoticeKind, cause: str, owner: Owner, connection: Connection) -> None:
    """Queue a notice that ends work, once for each `cause`."""
    notice_id = ids.room_notice(kind, cause, owner.ghost)
    await connection.execute(SQL["queue_stop"], notice_id, kind.value, *owner)


async def count_turns(ghost: str, owner: str, count: int, connection: Connection) -> None:
    """Charge the turns that an agent has started by itself to the budgets."""
    await connection.execute(SQL["count_turns"], ghost, owner, count)


async def stop_without_access(ledger: Ledger, refusal: AccessCheck) -> None:
    """End the work of everybody whom the settings no longer allow."""
    async with ledger.connection() as connection:
        for row in await connection.fetch(SQL["owners"]):
            owner = Owner(row["room_id"], row["ghost"], row["sender"])
            if refusal(owner.sender, owner.room_id, owner.ghost):
                await queue_stop(NoticeKind.ACCESS_LOST, str(row["seq"]), owner, connection)
