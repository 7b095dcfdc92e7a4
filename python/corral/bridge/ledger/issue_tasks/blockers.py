"""Store an issue task's wait for its blockers, and read what other agents have done for an issue.

A blocked task is a waiting row whose `own_wait` is `BLOCKER`. The scheduler passes it over, and its
`due_at` is the next look at the forge. A change needs the intake lock, unless the task is running.
"""

from collections.abc import Sequence
from datetime import timedelta
from typing import Final

from corral.bridge.connection import Connection
from corral.bridge.ledger.issue_tasks.issues import IssueTask, IssueTaskState
from corral.core.sqlfiles import load_sql
from corral.core.wire.issues import Entry, Result

SQL: Final = load_sql("corral.bridge", "sql/blockers.sql")
# With the most tasks that may wait, a look is due every seven minutes.
LOOK_INTERVAL = timedelta(minutes=2)
LOOK_INTERVAL_PER_TASK: Final = timedelta(seconds=1.5)


async def record(connection: Connection, task: IssueTask, found: Entry | Result) -> IssueTask:
    """Make a task wait for the blockers that were found, unless it is to start anyway.

    A running one does so once its job has ended.
    """
    count = await connection.fetchval(SQL["count_blocked"], task.ghost)
    interval = LOOK_INTERVAL + count * LOOK_INTERVAL_PER_TASK
    values = (found.blockers, found.is_in_cycle, interval, task.state)
    row = await connection.fetchrow(SQL["record"], task.task_id, *values)
    return IssueTask.of(row) if row else task


async def release(connection: Connection, task: IssueTask) -> None:
    await connection.execute(SQL["release"], task.task_id)


def may_override(task: IssueTask, sender: str) -> bool:
    """Whether this person's `anyway` applies to an open task."""
    return task.owner == sender and task.state == IssueTaskState.WAITING and not task.paused_at


async def override(connection: Connection, task: IssueTask, instructions: str) -> None:
    """Let a waiting task start whatever blocks it, and whoever else does its issue."""
    await connection.execute(SQL["override"], task.task_id, instructions)
    await release(connection, task)


async def has_rival(connection: Connection, task: IssueTask) -> bool:
    """Whether a task must not start, because another agent has its issue by now."""
    return task.heeds_others and bool(await connection.fetchval(SQL["has_rival"], task.task_id))


async def list_other_pulls(
    connection: Connection, ghost: str, repository: str, numbers: Sequence[int]
) -> dict[int, tuple[int, ...]]:
    """Return the pull requests of other agents' tasks by their issue. They may have ended."""
    rows = await connection.fetch(SQL["list_other_pulls"], ghost, repository, numbers)
    return {row["number"]: tuple(row["pulls"]) for row in rows}
