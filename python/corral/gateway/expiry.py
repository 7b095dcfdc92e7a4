"""Time out open tasks and purge finished ones.

| action | when |
| --- | --- |
| fail a task | `task_timeout_s` after its last update, or when its approval request expires |
| cancel a question | `input_timeout_s` after it was asked |
| delete content | `content_kept_s` after the client first read the result |
| delete the task and its ids | `retention_s` after it finished |

The agent receives a cancellation for each task that times out. The task fails when cowboy confirms
it, or after `STOP_WAIT_S`. Time in which the machine sleeps counts only for questions.
"""

import sqlite3
from dataclasses import dataclass
from typing import Final

from corral.core.sqlite import load_sql
from corral.core.system.suspend import Sleep
from corral.core.wire.decisions import CLOSED, EXPIRED
from corral.core.wire.waits import STARTED, STOP_WAIT_S
from corral.gateway import store
from corral.gateway.domain import UNANSWERED, Limits, State

ANSWERS_KEPT_S: Final = 86_400.0  # by then the outbox entries are trimmed
BATCH: Final = 200

SQL: Final = load_sql("corral.gateway", "sql/upkeep.sql")
_CLEAR: Final = ("delete_attachments", "clear_messages", "clear_task")
_DELETE: Final = ("forget_late", "delete_attachments", "forget_messages", "forget_task")
UNASKED: Final = "The question was not answered in time."
DENIED: Final = CLOSED.format(reason=EXPIRED)


@dataclass(frozen=True, slots=True)
class SweepResult:
    """The result of a sweep: ids of timed-out tasks, and counts of purged rows."""

    ended: tuple[str, ...] = ()
    cleared: int = 0
    forgotten: int = 0
    answers: int = 0
    stopping: int = 0  # overdue tasks that wait for cowboy's confirmation
    unconfirmed: int = 0  # of `ended`: an earlier sweep counted them as `stopping`

    def __add__(self, other: SweepResult) -> SweepResult:
        return SweepResult(
            ended=self.ended + other.ended,
            cleared=self.cleared + other.cleared,
            forgotten=self.forgotten + other.forgotten,
            answers=self.answers + other.answers,
            stopping=self.stopping + other.stopping,
            unconfirmed=self.unconfirmed + other.unconfirmed,
        )

    @property
    def timed_out(self) -> int:
        return len(self.ended) + self.stopping - self.unconfirmed

    @property
    def more(self) -> bool:
        """Whether another sweep may find more rows."""
        overdue = len(self.ended) + self.stopping
        return max(overdue, self.cleared, self.forgotten, self.answers) >= BATCH


def sweep(conn: sqlite3.Connection, limits: Limits, now_ms: int) -> SweepResult:
    """Time out and purge at most `BATCH` rows of each kind."""
    expired = SweepResult(_fail_expired_approvals(conn, now_ms))
    expired += _time_out_tasks(conn, limits, now_ms)
    cleared = _purge(conn, "to_clear", _CLEAR, _cutoff_ms(now_ms, limits.content_kept_s))
    forgotten = _purge(conn, "to_forget", _DELETE, _cutoff_ms(now_ms, limits.retention_s))
    values = {"before_ms": _cutoff_ms(now_ms, ANSWERS_KEPT_S), "count": BATCH}
    answers = conn.execute(SQL["forget_answers"], values).rowcount
    return expired + SweepResult(cleared=cleared, forgotten=forgotten, answers=answers)


def discount_sleep(conn: sqlite3.Connection, sleep: Sleep) -> None:
    """Move the clocks of waiting and running tasks past a time in which the machine slept."""
    conn.execute(SQL["discount_sleep"], sleep._asdict())


def _cutoff_ms(now_ms: int, seconds: float) -> int:
    return now_ms - round(seconds * 1000)


def _fail_expired_approvals(conn: sqlite3.Connection, now_ms: int) -> tuple[str, ...]:
    rows = conn.execute(SQL["expired_approvals"], {"now_ms": now_ms, "count": BATCH}).fetchall()
    for (task_id,) in rows:
        store.end_task(conn, store.task_row(conn, task_id), State.FAILED, DENIED, now_ms)
    return tuple(row[0] for row in rows)


def _time_out_tasks(conn: sqlite3.Connection, limits: Limits, now_ms: int) -> SweepResult:
    values = {
        "task_before_ms": _cutoff_ms(now_ms, limits.task_timeout_s),
        "input_before_ms": _cutoff_ms(now_ms, limits.input_timeout_s),
        "stop_before_ms": _cutoff_ms(now_ms, STOP_WAIT_S),
        "count": BATCH,
    }
    overdue = [
        store.task_row(conn, row[0]) for row in conn.execute(SQL["overdue"], values).fetchall()
    ]
    overdue.sort(key=lambda row: row["phase"] == STARTED)  # stopping one must not start the next
    ended = []
    unconfirmed = 0
    for row in overdue:
        if store.request_stop(conn, row, now_ms):
            continue
        ended.append(row["task_id"])
        if row["stop"]:
            unconfirmed += 1
        if row["state"] == State.INPUT_REQUIRED:
            store.end_task(conn, row, State.CANCELED, UNASKED, now_ms)
        else:
            store.end_task(conn, row, State.FAILED, UNANSWERED, now_ms)
    return SweepResult(tuple(ended), stopping=len(overdue) - len(ended), unconfirmed=unconfirmed)


def mark_read(conn: sqlite3.Connection, task_id: str, now_ms: int) -> None:
    """Record when the client first read a task's result."""
    conn.execute(SQL["mark_read"], {"task_id": task_id, "now_ms": now_ms})


def _purge(conn: sqlite3.Connection, query: str, steps: tuple[str, ...], before_ms: int) -> int:
    """Run the statements `steps` for each task that `query` selects. Return their number."""
    values = {"before_ms": before_ms, "count": BATCH}
    rows = [{"task": row[0]} for row in conn.execute(SQL[query], values).fetchall()]
    for name in steps:
        conn.executemany(SQL[name], rows)
    return len(rows)
