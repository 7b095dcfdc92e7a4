"""The record of each issue's comment on its forge: a row of `bridge_issue_comments`.

It outlives the issue's tasks, so that a later one edits the same comment. An order is recorded
before it is sent, and until its receipt, what the comment says counts as unknown.
"""

from collections.abc import Mapping
from dataclasses import dataclass, fields, replace
from datetime import timedelta
from typing import Any, Final

from corral.bridge.connection import Connection
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.issue_tasks.issues import IssueTask
from corral.core.sqlfiles import load_sql
from corral.core.wire.issue_comments import Receipt, Verdict

SQL: Final = load_sql("corral.bridge", "sql/issue_comments.sql")
_ALERTS: Final = load_sql("corral.bridge", "sql/alerts.sql")
RETRY_MIN_S: Final = 5
OUTAGE_RETRY_MAX_S: Final = 300
RETRY_MAX_S: Final = 3600


@dataclass(frozen=True, slots=True, kw_only=True)
class CommentRecord:
    """A row of `bridge_issue_comments`. Without `is_watched`, only a sweep finds it."""

    repository: str
    number: int
    ghost: str
    project: str
    key: str
    comment_id: str
    author: str
    version: int
    published: str | None
    tries: int
    is_refused: bool
    is_due: bool
    is_watched: bool

    @classmethod
    def of(cls, row: Mapping[str, Any]) -> CommentRecord:
        return cls(**{column.name: row[column.name] for column in fields(cls)})


async def list_watched(
    connection: Connection, *, is_sweep: bool
) -> tuple[dict[tuple[str, int], CommentRecord], list[IssueTask]]:
    """Return the records that may be behind, by repository and number, and their tasks.

    A sweep returns all whose issue still has a task.
    """
    rows = await connection.fetch(SQL["list_watched"], is_sweep)
    task_ids = [task_id for row in rows for task_id in row["task_ids"]]
    tasks = await connection.fetch(SQL["read_tasks"], task_ids) if rows else []
    records = {(row["repository"], row["number"]): CommentRecord.of(row) for row in rows}
    return records, list(map(IssueTask.of, tasks))


async def begin_order(ledger: Ledger, record: CommentRecord) -> CommentRecord:
    """Commit that the comment may change, and return its record with the order's version."""
    version, tries = await ledger.fetchrow(SQL["begin_order"], record.repository, record.number)
    return replace(record, version=version, tries=tries)


async def skip_order(connection: Connection, record: CommentRecord, digest: str) -> None:
    """Leave the comment as it is until its content changes, because no project writes it."""
    await connection.execute(SQL["skip_order"], *_identify_order(record), digest)


async def record_receipt(
    connection: Connection, record: CommentRecord, digest: str, receipt: Receipt
) -> bool:
    """Store what has become of an order. Return whether the operator must be told.

    A project's refusals are one problem, until the last of those comments is written.
    """
    order = _identify_order(record)
    if receipt.verdict is Verdict.WRITTEN:
        comment = (receipt.comment_id, receipt.author)
        await connection.execute(SQL["record_written"], *order, digest, *comment)
        if record.is_refused:
            await connection.execute(SQL["retry_refused"], record.ghost, record.project)
        return False
    if receipt.verdict is Verdict.DELETED:
        return bool(await connection.fetchval(SQL["record_deleted"], *order))
    is_refused = receipt.verdict is Verdict.REFUSED
    is_known = await connection.fetchval(SQL["has_refusal"], record.ghost, record.project)
    backoff_s = min(RETRY_MIN_S * 2 ** min(record.tries - 1, 10), RETRY_MAX_S)
    if not is_refused:
        backoff_s = max(min(backoff_s, OUTAGE_RETRY_MAX_S), min(receipt.wait_s, RETRY_MAX_S))
    delay = timedelta(seconds=backoff_s)
    is_current = await connection.fetchval(SQL["record_failure"], *order, is_refused, delay)
    return bool(is_current and is_refused and not is_known)


async def add_alert(connection: Connection, name: str, text: str) -> None:
    """Queue one message for the operator. Unlike a fault's alert, none follows at its end."""
    await connection.execute(_ALERTS["add_message"], f"alert-{name}", text)


def _identify_order(record: CommentRecord) -> tuple[str, int, int]:
    return record.repository, record.number, record.version
