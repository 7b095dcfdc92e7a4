"""What is known about the pull request of an issue task that has ended without naming one."""

from enum import StrEnum
from typing import Final

from corral.bridge.connection import Connection
from corral.bridge.domain import CATCH_UP_MAX_S, Reason
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.issue_tasks.issues import IssueTask
from corral.core.sqlfiles import load_sql
from corral.core.wire.issues import Result

SQL: Final = load_sql("corral.bridge", "sql/pull_checks.sql")
# With these, the runner's result has not reached the bridge.
UNKNOWN_OUTCOMES: Final = (
    Reason.TASK_INTERRUPTED,
    Reason.TASK_LOST,
    Reason.TASK_TIMEOUT,
    Reason.TASK_UNREACHABLE,
    Reason.CALL_ABANDONED,
    Reason.CALL_UNCERTAIN,
    Reason.RESULT_TOO_LARGE,
    Reason.MAY_HAVE_RUN,
)


class PullCheck(StrEnum):
    """A task's `pull_check`. It has none if its result has said all."""

    DUE = "due"
    FOUND = "found"
    NONE = "none"  # the forge has no pull request of the task
    FAILED = "failed"  # the agent or the forge did not respond


def is_pull_unknown(task: IssueTask) -> bool:
    """Whether an ended task names no pull request, and may have one all the same."""
    if task.pull_number:
        return False
    if task.pull_check is None:  # release 0.11 makes no check
        return task.reason in UNKNOWN_OUTCOMES
    return task.pull_check != PullCheck.NONE


async def mark_due(connection: Connection, ghost: str) -> None:
    """Hold back the summary of the agent's tasks that need a check.

    An `!issue` that is found again after a restore may have run before, so its tasks count too.
    """
    await connection.execute(SQL["mark_due"], ghost, UNKNOWN_OUTCOMES, CATCH_UP_MAX_S)


async def list_due(ledger: Ledger) -> list[IssueTask]:
    return list(map(IssueTask.of, await ledger.fetch(SQL["list_due"])))


async def record(ledger: Ledger, task: IssueTask, result: Result | None) -> None:
    """Store what the forge has said, or with None that it has not."""
    if result is None:
        await ledger.execute(SQL["record"], task.task_id, PullCheck.FAILED, None, None)
    elif result.pull_number:
        pull = (result.pull_number, result.pull_url)
        await ledger.execute(SQL["record"], task.task_id, PullCheck.FOUND, *pull)
    else:
        await ledger.execute(SQL["record"], task.task_id, PullCheck.NONE, None, None)
