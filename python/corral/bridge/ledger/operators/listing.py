"""List jobs and waiting issue tasks as requests, for `corral messages`."""

from datetime import UTC, datetime, timedelta
from typing import Any, Final

from corral.bridge.errors import WaitingTaskError
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.issue_tasks.issue_texts import describe_wait
from corral.bridge.ledger.issue_tasks.issues import IssueTask
from corral.bridge.ledger.operators.room_names import add_room_names
from corral.core.diagnosis.listing import (
    FAILURE_SHOWN_MS,
    OVERDUE_MS,
    ROW_MAX,
    STALLED_MS,
    Query,
    State,
)
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/listing.sql")
LEDGER: Final = "a2a-bridge"
BACKLOG: Final = f"{LEDGER} issues"  # a ledger of its own, because its rows have other positions
EPOCH: Final = datetime.fromtimestamp(0, UTC)
MILLISECOND: Final = timedelta(milliseconds=1)


def _find_span(query: Query) -> tuple[datetime, datetime]:
    since = EPOCH + query.since_ms * MILLISECOND
    until = datetime.max.replace(tzinfo=UTC)
    if query.until_ms != ROW_MAX:
        until = EPOCH + (query.until_ms + 1) * MILLISECOND
    return since, until


def list_values(query: Query) -> tuple[object, ...]:
    """Return the parameters of the statement `matching`."""
    return (
        query.state,
        query.origin,
        query.sender,
        query.room,
        query.agent,
        query.attention,
        query.only_open,
        *_find_span(query),
        query.held,
        FAILURE_SHOWN_MS * MILLISECOND,
        STALLED_MS * MILLISECOND,
        OVERDUE_MS * MILLISECOND,
        query.blocked,
        query.dismissed,
    )


async def list_requests(
    ledger: Ledger, query: Query, bridge_url: str | None = None
) -> dict[str, Any]:
    """Answer `query`. `task_ids` has each agent's newest task, by which a gateway knows us."""
    values = list_values(query)

    async def fetch(name: str, *more: object) -> list[dict[str, Any]]:
        statement = "\n".join((SQL["matching"], SQL[name]))
        return [dict(row) for row in await ledger.fetch(statement, *values, *more)]

    async def name_rooms(rows: list[dict[str, Any]]) -> object:
        return await add_room_names(ledger, rows, bridge_url, id_key="id", room_key="room")

    listing: dict[str, Any] = {}
    if query.attention:
        totals = await fetch("total")
        listing = totals[0]
    if query.bucket_ms:
        listing["buckets"] = await fetch("buckets", query.bucket_ms * MILLISECOND)
    else:
        rows = await fetch("page", query.before.get(LEDGER, ROW_MAX), query.limit)
        listing["rows"] = await name_rooms(rows)
    ledgers = {LEDGER: listing}
    if waiting := await _list_waiting_tasks(ledger, query):
        ledgers[BACKLOG] = {"rows": await name_rooms(waiting)}
    task_ids = [row["task_id"] for row in await ledger.fetch(SQL["newest_tasks"])]
    return {"ledgers": ledgers, "task_ids": task_ids}


async def _list_waiting_tasks(ledger: Ledger, query: Query) -> list[dict[str, Any]]:
    """Such a task needs no attention, and the buckets count it once it has a job."""
    if query.attention or query.bucket_ms:
        return []
    if query.state not in (None, State.QUEUED) or query.origin not in (None, "issue"):
        return []
    filters = (query.sender, query.room, query.agent, *_find_span(query))
    before = query.before.get(BACKLOG, ROW_MAX)
    rows = await ledger.fetch(SQL["waiting_tasks"], *filters, before, query.limit)
    return [dict(row) for row in rows]


async def explain_waiting_task(ledger: Ledger, any_id: str) -> WaitingTaskError | None:
    """Explain why an issue task has no open job, if it waits."""
    row = await ledger.fetchrow(SQL["find_waiting_task"], any_id)
    if row is None:
        return None
    task = IssueTask.of(row)
    wait = describe_wait(task, datetime.now(UTC))
    if task.is_paused:
        wait = f"is {wait}"
    return WaitingTaskError(
        f"{task.ghost}'s task for issue {task.number} {wait}",
        hint=f"it starts by itself; {task.owner} can end it with !stop all",
    )
