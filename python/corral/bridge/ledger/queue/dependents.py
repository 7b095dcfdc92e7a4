"""Requeue or end the messages that were queued behind unfinished work. See sql/dependents.sql."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from corral.bridge import ids
from corral.bridge.connection import Connection
from corral.bridge.domain import RETRYABLE
from corral.bridge.incoming import Mention, NoticeKind, pack_attachments
from corral.bridge.ledger.queue import kinds, unprompted
from corral.core.sqlfiles import load_sql
from corral.core.text import storable

SQL: Final = load_sql("corral.bridge", "sql/dependents.sql")
_MARK_WITHDRAWN: Final = load_sql("corral.bridge", "sql/conversations.sql")["mark_withdrawn"]
NOT_RUN: Final = (
    "I did not run your waiting messages, because the request before them has not finished. "
    "A `!retry` of that request runs them after it."
)


async def defer_delayed(connection: Connection, ages_s: Mapping[str, float]) -> None:
    """Defer the new jobs that an outage has kept from being queued before a failure's notice."""
    for job_id, age_s in ages_s.items():
        await connection.execute(SQL["defer_delayed"], job_id, age_s)


async def has_decided(connection: Connection) -> bool:
    """Whether `settle_messages` has anything to do. Call it outside a transaction."""
    return bool(await connection.fetch(SQL["list_decided"], None, RETRYABLE))


async def settle_messages(connection: Connection, failed_id: str | None = None) -> None:
    """Requeue or end those whose wait is over. Needs the failed job's lock, or the intake lock."""
    unsent: dict[str, list[Any]] = {}
    for row in await connection.fetch(SQL["list_decided"], failed_id, RETRYABLE):
        if row["may_run"]:
            await connection.execute(SQL["requeue"], row["job_id"])
        else:
            unsent.setdefault(row["queued_behind"], []).append(row)
    for rows in unsent.values():
        await _withdraw_messages(connection, rows)


async def _withdraw_messages(connection: Connection, rows: Sequence[Any]) -> None:
    first = rows[0]
    kind = NoticeKind.WITHDRAWN
    notice_id = ids.room_notice(kind, first["job_id"], first["ghost"])
    text = NOT_RUN if first["may_follow"] else None
    job_ids = [row["job_id"] for row in rows]
    await connection.execute(SQL["withdraw"], job_ids, notice_id, kind, text)
    await connection.execute(_MARK_WITHDRAWN, notice_id, job_ids)


async def repeat_messages(connection: Connection, retry_id: str, unsent: Sequence[Mention]) -> None:
    """Queue the messages that did not run behind the new retry of their request."""
    for message in unsent:
        job_id = ids.automatic_retry(message.retry_of or "")
        is_queued = await connection.fetchval(
            SQL["repeat"],
            message.retry_of,
            job_id,
            ids.message(job_id),
            retry_id,
            storable(message.prompt),
            pack_attachments(message.attachments),
            message.retry_events or None,
        )
        if is_queued:
            await kinds.store_summary(connection, job_id, message.summary)
            await unprompted.lock_intake(connection)  # so that admission counts the jobs again
