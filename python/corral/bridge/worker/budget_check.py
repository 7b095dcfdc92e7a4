"""Check a job's budgets again when it leaves the queue."""

from collections.abc import Collection
from typing import Final

from corral.bridge import crashpoints
from corral.bridge.budgets import Account, Scope
from corral.bridge.connection import Connection
from corral.bridge.domain import BUDGET_REASON_OF, Origin, State
from corral.bridge.ledger import budgets
from corral.bridge.webhooks.store import allow_rerun
from corral.bridge.worker.context import JobRun
from corral.core.crashpoints import crashpoint

MEASURES: Final = ("run_time_s", "cost")  # admission has reserved the job's run


async def find_exhausted(
    run: JobRun, accounts: Collection[Account], measures: Collection[str]
) -> Scope | None:
    limits = run.policy.limits.budgets
    if not accounts or not limits.limit(*Scope):
        return None
    spending = await run.lease.read_with(lambda reader: budgets.read_spending(reader, limits))
    return spending.find_exhausted(accounts, measures)


async def deny_over_budget(run: JobRun) -> bool:
    """End the job if earlier ones have used up one of its budgets, and return whether they have."""
    job = run.job
    limits = run.policy.limits.budgets
    accounts = job.rules.list_accounts(job.ghost, job.sender, job.origin_name)
    if job.state is not State.PENDING or job.origin is Origin.PULL:  # that becomes a notice
        return False
    scope = await find_exhausted(run, accounts, MEASURES)
    if scope is None:
        return False
    source = job.sender if job.has_event else f"{job.origin}:{job.origin_name}"
    denial = budgets.Denial(job.job_id, BUDGET_REASON_OF[scope], job.room_id, job.ghost, source)

    async def record(connection: Connection) -> None:
        await budgets.limit_notices(connection, [denial], limits, unprompted=not job.has_event)
        if job.origin is Origin.WEBHOOK:
            await allow_rerun(connection, job.origin_name or "", job.job_id)

    await run.lease.deny(denial.reason, also=record)
    crashpoint(crashpoints.FINISHED)
    return True
