"""Settle the issue tasks that have no open job, and tell their owners. Needs the intake lock.

Each notice is committed with the change that it reports, and its id is derived from that.
"""

from datetime import timedelta
from typing import Any, Final

from corral.bridge.connection import Connection
from corral.bridge.domain import RETRYABLE, Reason
from corral.bridge.issues import pauses
from corral.bridge.issues.blocker_watch import announce_wait
from corral.bridge.issues.chat_notices import add_notice, group_by_chat
from corral.bridge.ledger.issue_tasks import issue_texts, issues, pause_texts, pull_checks
from corral.bridge.ledger.issue_tasks.issue_runs import (
    BUDGET,
    OBSTACLE_PREFIX,
    PASSING_OBSTACLES,
    ROLLED_BACK,
    SQL,
)
from corral.bridge.ledger.issue_tasks.issues import Ending, IssueTask
from corral.bridge.ledger.issue_tasks.queue_pauses import Setback
from corral.core import codec
from corral.core.failures.kinds import Kind
from corral.core.wire.issues import PauseCause

WAIT_MAX: Final = timedelta(days=7)
BUDGET_RETRY: Final = timedelta(seconds=30)


async def settle_tasks(connection: Connection, ghost: str, time_zone: str = "UTC") -> None:
    await pauses.lift_ended(connection, ghost)  # a setback after that begins a new pause
    for row in await connection.fetch(SQL["list_finished"], ghost):
        await _settle_task(connection, row)
    expired = await connection.fetch(SQL["list_expired"], ghost, WAIT_MAX)
    task_ids = [row["task_id"] for row in expired]
    ended = await issues.end_waiting(connection, task_ids, Ending.EXPIRED)
    for tasks in group_by_chat(ended):
        text = issue_texts.format_expired(tasks)
        await add_notice(connection, tasks, f"expired {tasks[0].task_id}", text)
    await pauses.lift_ended(connection, ghost)
    await pauses.announce(connection, ghost, time_zone)
    await pull_checks.mark_due(connection, ghost)


async def _settle_task(connection: Connection, row: Any) -> None:
    task = IssueTask.of(row)
    code = row["error_code"] or ""
    obstacle = None
    if code.startswith(OBSTACLE_PREFIX) or code == ROLLED_BACK:
        obstacle = code.removeprefix(OBSTACLE_PREFIX)
    reason = _choose_reason(row, obstacle)
    if obstacle in PASSING_OBSTACLES and not row["is_stopped"]:
        setback = _read_setback(row, obstacle)
        if setback is None or await pauses.absorb_setback(connection, task, setback):
            await connection.execute(SQL["wait_again"], task.task_id, obstacle)
            if obstacle == BUDGET and not task.is_paused:  # a paused task has had its notice
                await wait_for_budget(connection, task)
            if task.own_wait == issues.BLOCKER:
                await announce_wait(connection, [task], "start")
            return
        reason = Ending.KEPT_FAILING
        text = pause_texts.format_own_failure(task, setback)
        await add_notice(connection, [task], f"{reason} {task.task_id}", text)
    may_be_retried = bool(row["retryable"]) or reason in (*RETRYABLE, Ending.STOPPED)
    await connection.execute(SQL["end"], task.task_id, reason, obstacle, may_be_retried)
    await connection.execute(SQL["offer_clone"], task.ghost)


def _read_setback(row: Any, obstacle: str | None) -> Setback | None:
    """Return None after a budget, and after an older bridge has dropped the job."""
    if obstacle is not None and obstacle in PauseCause:  # an older bridge has ended the job
        return Setback(cause=PauseCause(obstacle))
    if row["error_code"] != OBSTACLE_PREFIX + ROLLED_BACK:
        return None
    return codec.convert_or_none(codec.parse(row["setback"]), Setback)


def _choose_reason(row: Any, obstacle: str | None) -> str:
    """A task that has finished all the same does not count as stopped."""
    if row["job_reason"] == Reason.ANSWERED:
        return obstacle or Reason.ANSWERED
    if row["is_stopped"]:
        return Ending.STOPPED
    if row["failure_kind"] in (Kind.TASK_CAP, Kind.BUDGET):
        return str(row["failure_kind"])
    # Only an older bridge purges the job of a task that has not ended.
    return str(row["job_reason"] or Reason.TASK_LOST)


async def wait_for_budget(connection: Connection, task: IssueTask, note: str = "") -> None:
    """Let the task and its like wait. Until the next summary, that gets one notice."""
    await connection.execute(SQL["hold_back"], task.task_id, BUDGET_RETRY)
    first = await connection.fetchval(SQL["first_of_backlog"], task.ghost, task.room_id, task.owner)
    await add_notice(connection, [task], f"{BUDGET} {first}", issue_texts.format_budget_wait(note))
