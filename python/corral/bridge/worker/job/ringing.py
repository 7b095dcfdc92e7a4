"""Decide whether a job's result may notify its person. A backlog's summary rings for its tasks."""

from corral.bridge import ports
from corral.bridge.domain import Origin, Reason
from corral.bridge.ledger.issue_tasks.backlogs import SQL
from corral.bridge.ledger.issue_tasks.issues import ENDED_BY_PERSON
from corral.bridge.ledger.queue.jobs import Job
from corral.bridge.origins import ISSUE_ORIGINS
from corral.bridge.worker.job.context import JobRun
from corral.core.chat.grammar import Kind
from corral.core.wire.issues import Outcome


async def record_answer(run: JobRun) -> None:
    """Let a task whose stated question this job answers get another summary."""
    job = run.job
    if job.issue and _is_reply(job):
        await run.lease.read_with(lambda ledger: ledger.execute(SQL["record_answer"], job.issue))


async def record_question(run: JobRun, view: ports.TaskView) -> None:
    """Store it if the turn has stated a question. Call this before its result is committed."""
    job = run.job
    result = view.facts.issue_result
    if job.issue and result and result.outcome == Outcome.ASKS:
        await run.lease.read_with(lambda ledger: ledger.execute(SQL["record_question"], job.job_id))


async def may_ring(run: JobRun) -> bool:
    """False for a wait, for news that asks for no action, and for what a summary will cover."""
    job = run.job
    if job.continue_at is not None or (job.is_pull_notice and not job.rings):
        return False
    if not (job.issue or job.pull):
        return True
    asks, awaits_summary = await run.lease.read_with(
        lambda ledger: ledger.fetchrow(SQL["read_ringing"], job.job_id, ENDED_BY_PERSON)
    )
    if asks:
        return True
    if job.issue and job.origin in (*ISSUE_ORIGINS, Origin.LATE):
        return False
    if job.origin is Origin.MESSAGE and not (_is_reply(job) and job.reason is Reason.ANSWERED):
        return True  # no summary has a command's output, or a reply's failure
    return not awaits_summary


def _is_reply(job: Job) -> bool:
    """Whether a person's message has the agent work."""
    return job.origin is Origin.MESSAGE and job.summary.kind is not Kind.COMMAND
