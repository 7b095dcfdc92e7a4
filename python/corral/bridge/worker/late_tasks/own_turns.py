"""After an agent's late output, end its owner's background work if that may not go on."""

from functools import partial

from corral.bridge import ports
from corral.bridge.budgets import MEASURES, accounts_of
from corral.bridge.context_keys import remove_branch
from corral.bridge.domain import Origin
from corral.bridge.incoming import NoticeKind
from corral.bridge.ledger import background
from corral.bridge.worker.job.context import JobRun
from corral.bridge.worker.spending.budget_check import find_exhausted
from corral.core.failures.kinds import Kind


async def enforce_limits(run: JobRun) -> None:
    """Call it before the job ends. By then the ledger has the cost that the agent reported."""
    job = run.job
    if job.origin is not Origin.LATE or job.is_pull_notice:
        return
    if job.failure_kind == Kind.BUDGET:  # it reports such an end
        return
    card = await run.agents.card(job.ghost)
    if isinstance(card, ports.Card) and not card.has_background_work:
        return
    owner = background.Owner(job.room_id, job.ghost, job.sender)
    if await _has_left(run):
        kind = NoticeKind.ACCESS_LOST
    elif await _is_over_budget(run):
        kind = NoticeKind.OVER_BUDGET
        key = remove_branch(job.context_key or job.room_id)
        owner = owner._replace(thread_root=job.thread_root, context_key=key, task=job.first_job)
    else:
        return
    await run.lease.read_with(partial(background.queue_stop, kind, job.job_id, owner))


async def _has_left(run: JobRun) -> bool:
    """Whether the owner or the agent is known to be out of the room."""
    job = run.job
    members = await run.homeserver.client.joined_members(job.ghost, job.room_id)
    if isinstance(members, frozenset):
        return bool(job.sender) and job.sender not in members
    return isinstance(members, ports.Forbidden)


async def _is_over_budget(run: JobRun) -> bool:
    accounts = accounts_of(run.job.ghost, run.job.sender, unprompted=True)
    return await find_exhausted(run, accounts, MEASURES) is not None
