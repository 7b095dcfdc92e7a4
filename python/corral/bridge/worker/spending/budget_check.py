"""Check a job's budgets again when it leaves the queue, and end it if one is used up."""

from collections.abc import Collection, Sequence

from corral.bridge import crashpoints
from corral.bridge.budgets import MEASURES, START_MEASURES, Account, Scope
from corral.bridge.connection import Connection
from corral.bridge.domain import BUDGET_REASON_OF, Origin, Reason, State
from corral.bridge.ledger.issue_tasks.issue_runs import BUDGET
from corral.bridge.ledger.queue.jobs import Change
from corral.bridge.ledger.spending import budgets
from corral.bridge.origins import ISSUE_ORIGINS
from corral.bridge.webhooks.store import allow_rerun
from corral.bridge.worker import issue_pauses, issue_tasks
from corral.bridge.worker.job.context import JobRun
from corral.core.crashpoints import crashpoint


async def find_exhausted(
    run: JobRun, accounts: Collection[Account], measures: Collection[str]
) -> Scope | None:
    limits = run.policy.limits.budgets
    if not accounts or not limits.limit(*Scope):
        return None
    spending = await run.lease.read_with(lambda reader: budgets.read_spending(reader, limits))
    return spending.find_exhausted(accounts, measures)


async def _find_exhausted_without_run(run: JobRun, accounts: Collection[Account]) -> Scope | None:
    """Check a job that has joined the queue unchecked, and whose run already counts."""
    limits = run.policy.limits.budgets
    spending = await run.lease.read_with(lambda reader: budgets.read_spending(reader, limits))
    spending.remove_run(accounts)
    return spending.find_exhausted(accounts, MEASURES)


async def commit_refusal(run: JobRun, reason: Reason, together: Sequence[Change] = ()) -> None:
    """End a job that has left the queue, but has not started. An issue task waits or is paused."""
    job = run.job
    if job.starts_issue:
        await issue_tasks.commit_obstacle(run, BUDGET, together)
        return
    if await issue_pauses.pause_task(run, reason, together=together):
        return
    if job.origin is Origin.WEBHOOK:
        hook = job.origin_name or ""
        await run.lease.read_with(lambda connection: allow_rerun(connection, hook, job.job_id))
    await run.commit_result(reason, together=together)


async def deny_over_budget(run: JobRun) -> bool:
    """End the job if earlier ones have used up one of its budgets, and return whether they have."""
    job = run.job
    limits = run.policy.limits.budgets
    accounts = job.rules.list_accounts(job.ghost, job.sender, job.origin_name)
    if job.origin is Origin.PULL:  # that becomes a notice
        return False
    is_issue_retry = job.origin in ISSUE_ORIGINS and job.failed_job is not None
    if is_issue_retry:
        scope = await _find_exhausted_without_run(run, accounts)
    else:
        scope = await find_exhausted(run, accounts, START_MEASURES)
    if scope is None:
        return False
    # If it is not pending, its agent was full or offline at an earlier attempt.
    if job.starts_issue or is_issue_retry or job.state is not State.PENDING:
        await commit_refusal(run, BUDGET_REASON_OF[scope])
        return True
    source = job.sender if job.has_event else f"{job.origin}:{job.origin_name}"
    denial = budgets.Denial(job.job_id, BUDGET_REASON_OF[scope], job.room_id, job.ghost, source)

    async def record(connection: Connection) -> None:
        await budgets.limit_notices(
            connection, [denial], limits, unprompted=not job.rules.is_prompted
        )
        if job.origin is Origin.WEBHOOK:
            await allow_rerun(connection, job.origin_name or "", job.job_id)

    await run.lease.deny(denial.reason, also=record)
    crashpoint(crashpoints.FINISHED)
    return True
