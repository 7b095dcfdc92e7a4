"""Settle the issue tasks that have no open job, and tell their owners. Needs the intake lock.

Each notice is committed with the change that it reports, and its id is derived from that.
"""

from collections import defaultdict
from collections.abc import Sequence
from datetime import timedelta
from typing import Any, Final

from corral.bridge import ids
from corral.bridge.connection import Connection
from corral.bridge.domain import RETRYABLE, Reason
from corral.bridge.incoming import NoticeKind
from corral.bridge.ledger.issue_tasks import issue_texts, issues, pull_checks
from corral.bridge.ledger.issue_tasks.issue_runs import OBSTACLE_PREFIX, PASSING_OBSTACLES, SQL
from corral.bridge.ledger.issue_tasks.issues import Ending, IssueTask
from corral.core.failures.kinds import Kind
from corral.core.wire.costs import format_cost

WAIT_MAX: Final = timedelta(days=7)
RETRY_FIRST: Final = timedelta(seconds=15)
RETRY_MAX: Final = timedelta(minutes=10)
ROLLED_BACK: Final = "rolled_back"  # the code of a job that an older bridge has dropped


async def settle_tasks(connection: Connection, ghost: str) -> None:
    for row in await connection.fetch(SQL["list_finished"], ghost):
        await _settle_task(connection, row)
    expired = await connection.fetch(SQL["list_expired"], ghost, WAIT_MAX)
    task_ids = [row["task_id"] for row in expired]
    ended = await issues.end_waiting(connection, task_ids, Ending.EXPIRED)
    for tasks in _group_by_chat(ended):
        text = issue_texts.format_expired(tasks)
        await _add_notice(connection, tasks, f"expired {tasks[0].task_id}", text)
    await pull_checks.mark_due(connection, ghost)
    await _summarise(connection, ghost)


async def _settle_task(connection: Connection, row: Any) -> None:
    task = IssueTask.of(row)
    code = row["error_code"] or ""
    obstacle = None
    if code.startswith(OBSTACLE_PREFIX) or code == ROLLED_BACK:
        obstacle = code.removeprefix(OBSTACLE_PREFIX)
    may_pass = obstacle in (*PASSING_OBSTACLES, ROLLED_BACK)
    if may_pass and not row["is_stopped"]:
        await connection.execute(SQL["wait_again"], task.task_id, obstacle)
        if obstacle in PASSING_OBSTACLES and not task.is_paused:  # a pause has its own notice
            doublings = min(task.starts - 1, 10)
            await hold_back(connection, task, obstacle, min(RETRY_FIRST * 2**doublings, RETRY_MAX))
        return
    reason = _choose_reason(row, obstacle)
    may_be_retried = bool(row["retryable"]) or reason in (*RETRYABLE, Ending.STOPPED)
    await connection.execute(SQL["end"], task.task_id, reason, obstacle, may_be_retried)
    await connection.execute(SQL["offer_clone"], task.ghost)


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


async def hold_back(
    connection: Connection, task: IssueTask, cause: str, delay: timedelta, note: str = ""
) -> None:
    """Let the task and its like wait. Until the next summary, each cause gets one notice."""
    await connection.execute(SQL["hold_back"], task.task_id, cause, delay)
    first = await connection.fetchval(SQL["first_of_backlog"], task.ghost, task.room_id, task.owner)
    await _add_notice(connection, [task], f"{cause} {first}", issue_texts.format_wait(cause, note))


async def _summarise(connection: Connection, ghost: str) -> None:
    rows = {row["task_id"]: row for row in await connection.fetch(SQL["summarise"], ghost)}
    for tasks in _group_by_chat(list(map(IssueTask.of, rows.values()))):
        if all(task.reason in (Ending.STOPPED, Ending.WITHDRAWN) for task in tasks):
            continue  # a person has ended them all
        own_rows = [rows[task.task_id] for task in tasks]
        amount = sum(row["cost"] for row in own_rows)
        has_unpriced = any(row["has_unpriced"] for row in own_rows)
        is_guess = any(row["is_guess"] for row in own_rows)
        cost = ""
        if amount or has_unpriced:
            cost = format_cost(amount, has_unpriced=has_unpriced, is_guess=is_guess)
        # A task that is retried is summarised again.
        subject = f"summary {tasks[0].task_id} {own_rows[0]['ended_at']}"
        text = issue_texts.format_summary(tasks, cost)
        await _add_notice(connection, tasks, subject, text, rings=True)


def _group_by_chat(tasks: Sequence[IssueTask]) -> list[list[IssueTask]]:
    groups = defaultdict(list)
    for task in sorted(tasks, key=lambda task: task.accepted_at):
        groups[task.room_id, task.owner].append(task)
    return list(groups.values())


async def _add_notice(
    connection: Connection,
    tasks: Sequence[IssueTask],
    subject: str,
    text: str,
    *,
    rings: bool = False,
) -> None:
    """Queue a notice about tasks of one owner in one room, in their thread if they share one."""
    first = tasks[0]
    shares_thread = all(task.thread_root == first.thread_root for task in tasks)
    await connection.execute(
        SQL["add_notice"],
        ids.room_notice(NoticeKind.SCHEDULE, f"issues {subject}", first.ghost),
        first.room_id,
        first.ghost,
        first.owner,
        first.thread_root if shares_thread else None,
        text,
        rings,
    )
