"""List jobs and issue tasks as requests, for `corral messages`."""

from datetime import UTC, datetime, timedelta
from typing import Any, Final

from corral.bridge.errors import WaitingTaskError
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.issue_tasks.issues import IssueTaskState
from corral.bridge.ledger.operators import issue_rows
from corral.bridge.ledger.operators.issue_rows import JudgedTask
from corral.bridge.ledger.operators.room_names import add_room_names
from corral.core.diagnosis.listing import (
    FAILURE_SHOWN_MS,
    OVERDUE_MS,
    ROW_MAX,
    STALLED_MS,
    IssueStatus,
    Query,
    format_issue_status,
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
        query.search,
        query.number,
    )


async def list_requests(
    ledger: Ledger, query: Query, bridge_url: str | None = None, time_zone: str = "UTC"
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
    if tasks := await _list_tasks(ledger, query, time_zone):
        page = [row for row in tasks if row["position"] < query.before.get(BACKLOG, ROW_MAX)]
        ledgers[BACKLOG] = {"rows": await name_rooms(page[: query.limit]), "total": len(tasks)}
    task_ids = [row["task_id"] for row in await ledger.fetch(SQL["newest_tasks"])]
    return {"ledgers": ledgers, "task_ids": task_ids}


async def _list_tasks(ledger: Ledger, query: Query, time_zone: str) -> list[dict[str, Any]]:
    """Return all issue tasks that match. The buckets count their jobs instead."""
    if query.bucket_ms or query.origin not in (None, "issue"):
        return []
    tasks = await issue_rows.judge_tasks(ledger, time_zone)
    if not tasks:
        return []
    any_job = Query(query.now_ms, held=query.held, blocked=query.blocked, dismissed=query.dismissed)
    jobs = await ledger.fetch(f"{SQL['matching']}\n{SQL['starts']}", *list_values(any_job))
    starts = {job["issue"]: dict(job) for job in jobs}
    rows = (issue_rows.build_row(one, starts.get(one.facts.task.task_id), query) for one in tasks)
    return [row for row in rows if issue_rows.is_match(row, query)]


async def read_issue_status(ledger: Ledger, task_id: str, time_zone: str) -> IssueStatus | None:
    judged = await _judge_task(ledger, task_id, time_zone)
    return issue_rows.describe_status(judged) if judged else None


async def _judge_task(ledger: Ledger, task_id: str, time_zone: str) -> JudgedTask | None:
    tasks = await issue_rows.judge_tasks(ledger, time_zone)
    return next((one for one in tasks if one.facts.task.task_id == task_id), None)


async def explain_jobless_task(
    ledger: Ledger, any_id: str, time_zone: str = "UTC"
) -> WaitingTaskError | None:
    """Explain an issue task that waits, or of which the ledger has no job."""
    task_id = await ledger.fetchval(SQL["find_jobless_task"], any_id)
    judged = task_id and await _judge_task(ledger, task_id, time_zone)
    if not judged:
        return None
    task = judged.facts.task
    name = f"{task.ghost}'s task for issue {task.number}"
    issue = issue_rows.describe_status(judged)
    if task.state != IssueTaskState.WAITING:
        return WaitingTaskError(f"{name} has no job: {format_issue_status(issue)}")
    verb = "is " if task.is_paused else ""
    outlook = issue["remedy"] or "It starts by itself."
    hint = f"{outlook} {task.owner} can end it with !stop all"
    return WaitingTaskError(f"{name} {verb}{issue['text']}", hint=hint)
