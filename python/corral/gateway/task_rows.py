"""Read a task's row, change its state with a guard, and convert it to a `Task`."""

import sqlite3
from collections.abc import Mapping
from typing import Any, Final

from corral.core.errors import GuardError
from corral.core.sqlite import load_sql
from corral.core.wire import costs
from corral.core.wire.waits import NOT_STARTED_OUTCOME, STARTED, Stopped
from corral.gateway.domain import Message, State, Task
from corral.gateway.errors import TaskNotFoundError

SQL: Final = load_sql("corral.gateway", "sql/tasks.sql")


def fetch_all(conn: sqlite3.Connection, name: str, values: Mapping[str, Any]) -> list[sqlite3.Row]:
    cursor = conn.cursor()
    cursor.row_factory = sqlite3.Row
    return cursor.execute(SQL[name], values).fetchall()


def fetch_one(conn: sqlite3.Connection, name: str, values: Mapping[str, Any]) -> sqlite3.Row | None:
    rows = fetch_all(conn, name, values)
    return rows[0] if rows else None


def task_row(conn: sqlite3.Connection, task_id: str) -> sqlite3.Row:
    """Return a task's row. Raises `TaskNotFoundError`."""
    row = fetch_one(conn, "task", {"task_id": task_id})
    if row is None:
        raise TaskNotFoundError("no such task", ids={"task_id": task_id})
    return row


def transition(
    conn: sqlite3.Connection,
    row: sqlite3.Row,
    to: State,
    text: str,
    now_ms: int,
    notice: str = "",
    *,
    phase: str = "",
) -> None:
    values = {
        "task": row["id"],
        "from": row["state"],
        "generation": row["generation"],
        "to": to.value,
        "text": text,
        "notice": notice,
        "phase": str(phase),
        "now_ms": now_ms,
    }
    if conn.execute(SQL["move"], values).rowcount != 1:
        raise GuardError(f"the task was not {row['state']} any more", ids=error_ids(row))


def task_from_rows(row: sqlite3.Row, messages: list[sqlite3.Row]) -> Task:
    stopped = None
    if row["stop"] in {STARTED, NOT_STARTED_OUTCOME}:
        stopped = Stopped(started=row["stop"] == STARTED, actions=row["actions"])
    return Task(
        task_id=row["task_id"],
        agent=row["agent"],
        client=row["client"],
        context_id=row["context_id"],
        state=State(row["state"]),
        generation=row["generation"],
        text=row["text"],
        created_at_ms=row["created_at_ms"],
        changed_at_ms=row["changed_at_ms"],
        messages=() if row["cleared"] else tuple(Message(**message) for message in messages),
        read=row["read_at_ms"] is not None,
        channel=row["channel"],
        partial=row["partial"],
        approval=row["approval"],
        notice=row["notice"],
        cost_micros=row["cost_micros"],
        cost_pending=bool(row["cost_pending"]),
        phase=row["phase"],
        facts=row["facts"],
        stopped=stopped,
        task_cost=costs.decode(row["task_cost"]),
    )


def error_ids(row: sqlite3.Row) -> dict[str, str]:
    return {"task_id": row["task_id"], "agent": row["agent"]}
