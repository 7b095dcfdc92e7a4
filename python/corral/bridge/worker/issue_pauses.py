"""Pause an issue task whose work a budget has stopped. `issues.scheduler` starts it again.

The task's row is marked before its job gets the notice as its result. After a kill in between, the
job's next worker finds the same stop and repeats both.
"""

from collections.abc import Sequence
from datetime import UTC, datetime

from corral.bridge import crashpoints
from corral.bridge.budgets import format_time
from corral.bridge.chat import budget_texts
from corral.bridge.domain import Reason
from corral.bridge.ledger.issue_tasks import issue_texts
from corral.bridge.ledger.issue_tasks.issue_runs import BUDGET, OBSTACLE_PREFIX, SQL
from corral.bridge.ledger.queue.jobs import Change
from corral.bridge.ledger.queue.lease import failure_details, failure_facts
from corral.bridge.origins import ISSUE_ORIGINS
from corral.bridge.worker.job.context import JobRun
from corral.core.crashpoints import crashpoint
from corral.core.failures.kinds import Kind
from corral.core.text import join_paragraphs
from corral.core.wire.status_facts import Failure


async def pause_task(
    run: JobRun,
    reason: Reason,
    *,
    work: str = "",
    together: Sequence[Change] = (),
    task_id: str | None = None,
) -> bool:
    """End the job of a running issue task with the notice of its pause. False for any other job.

    `reason` names the budget, and `work` says what the stopped turn has done and left.
    """
    job = run.job
    if job.origin not in ISSUE_ORIGINS:
        return False
    budgets = run.policy.limits.budgets
    _, reset = budgets.day_of(datetime.now(UTC))
    values = (job.issue, BUDGET, reset)
    if not await run.lease.read_with(lambda ledger: ledger.fetchval(SQL["pause"], *values)):
        return False
    crashpoint(crashpoints.ISSUE_PAUSED)
    cause = budget_texts.describe_cause(reason)
    notice = issue_texts.format_pause(cause, format_time(reset, budgets.time_zone))
    changes = [failure_facts(Failure(kind=Kind.BUDGET)), failure_details(None, retryable=False)]
    await run.commit_result(
        Reason.RUN_FAILED,
        text=join_paragraphs(notice, work),
        code=OBSTACLE_PREFIX + BUDGET,  # every release's scheduler lets such a task wait
        task_id=task_id,
        together=[*together, *changes],
    )
    return True
