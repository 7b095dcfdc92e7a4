"""Turn an agent's late output into tasks of their own, and list them for a client's cursor.

Such a task has the client and context of the task that it follows. In place of a client's message
it has a hidden one, whose id is cowboy's turn id. That deduplicates the output, names the user who
may answer a question, and is the target of a cancellation.

A label's event follows no task, and so has no client. It is listed to each that asks for those.
"""

import sqlite3
from enum import StrEnum
from typing import Final

from corral.core.sqlite import SqliteReader, load_sql
from corral.core.wire import costs, pulls, run_facts, status_facts
from corral.gateway import domain, store
from corral.gateway.domain import Answer, LateTask, State
from corral.gateway.store import Caller

SQL: Final = load_sql("corral.gateway", "sql/late.sql")
CHANNEL_KEPT_MS: Final = 90 * 86_400_000  # a pull request can be silent for longer than tasks last


class Result(StrEnum):
    CREATED = "created"
    REPEATED = "repeated"
    SKIPPED = "skipped"  # it follows no stored task, so it has no client


def apply_answer(conn: sqlite3.Connection, answer: Answer, now_ms: int) -> Result:
    """Create the task of a late outbox entry, or apply the withdrawal of its question."""
    task_id = domain.late_task_id(answer.agent, answer.entry_key)
    existing = _find_task(conn, answer.agent, task_id)
    followed = _find_task(conn, answer.agent, answer.task_id)
    if answer.state is State.WORKING:  # a withdrawal, which never creates a task
        if existing is not None:
            store.apply_to_task(conn, existing, answer, now_ms)
        return Result.REPEATED
    if existing is not None:
        return Result.REPEATED
    facts = run_facts.read(status_facts.decode(answer.facts).carried)  # an event has its own route
    if facts.pull_event:
        followed = _follow_channel(conn, answer, followed, now_ms)
    elif facts.label_event:
        followed = _fetch_row(conn, "no_task", agent=answer.agent)
    if followed is None:
        return Result.SKIPPED
    row = store.create_late_task(conn, task_id, followed, answer, now_ms)
    values = {
        "task": row["id"],
        "follows_task": followed["task_id"],
        "now_ms": now_ms,
        "follows_message": followed["first_message"] or "",
        "after_reply": followed["state"] in domain.ENDED,
    }
    conn.execute(SQL["insert"], values)
    store.apply_to_task(conn, row, answer, now_ms)
    return Result.CREATED


def _follow_channel(
    conn: sqlite3.Connection, event: Answer, followed: sqlite3.Row | None, now_ms: int
) -> sqlite3.Row | None:
    """Return what a pull request's event follows, and keep its client for later events."""
    if followed is None:
        followed = _fetch_row(conn, "channel", agent=event.agent, channel=event.channel)
    if followed is not None:
        conn.execute(SQL["forget_channels"], {"before_ms": now_ms - CHANNEL_KEPT_MS})
        channel = followed["channel"] or followed["context_id"]
        conn.execute(SQL["keep_channel"], dict(followed, channel=channel, now_ms=now_ms))
    return followed


def _find_task(conn: sqlite3.Connection, agent: str, task_id: str) -> sqlite3.Row | None:
    return _fetch_row(conn, "followed", agent=agent, task_id=task_id)


def _fetch_row(conn: sqlite3.Connection, name: str, **values: str) -> sqlite3.Row | None:
    cursor = conn.cursor()
    cursor.row_factory = sqlite3.Row
    cursor.execute(SQL[name], values)
    row: sqlite3.Row | None = cursor.fetchone()
    return row


async def list_tasks(
    reader: SqliteReader, caller: Caller, after: int, count: int, *, with_labels: bool = False
) -> list[LateTask]:
    """List the client's late tasks past a sequence number, oldest first."""
    values = {"client": caller.client, "agent": caller.agent, "after": after, "count": count}
    values |= {"with_labels": with_labels, "text_max_chars": pulls.NOTICE_MAX_CHARS}
    rows = await reader.fetch(SQL["list"], values)
    return [_parse_row(row) for row in rows]


def _parse_row(row: sqlite3.Row) -> LateTask:
    return LateTask(
        sequence=row["sequence"],
        task_id=row["task_id"],
        context_id=row["context_id"],
        state=State(row["state"]),
        changed_at_ms=row["changed_at_ms"],
        follows_task=row["follows_task"],
        follows_message=row["follows_message"],
        after_reply=bool(row["after_reply"]),
        user=row["user"],
        facts=status_facts.decode(row["facts"]).carried,
        text=row["text"],
        task_cost=costs.decode(row["task_cost"]),
    )
