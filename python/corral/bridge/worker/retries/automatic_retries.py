"""Plan a failed job's automatic retry, word its notice, and store the retry when the job ends."""

import asyncio
from collections.abc import Sequence
from datetime import UTC, datetime
from functools import partial
from typing import Final, NamedTuple

from corral.bridge import ports, wait_causes
from corral.bridge.chat import retry_policy
from corral.bridge.chat.retry_policy import Event, GiveUp
from corral.bridge.connection import Connection
from corral.bridge.domain import Origin, Reason
from corral.bridge.ledger.issue_tasks import queue_pauses
from corral.bridge.ledger.queue import automatic_retries, dependents
from corral.bridge.worker.job.context import JobRun
from corral.core.chat.grammar import Kind
from corral.core.failures import kinds, texts
from corral.core.times.recurrence import find_zone
from corral.core.wire.status_facts import NO_FAILURE

FORBIDDEN: Final = "I did not continue your request, because the operator has not allowed that."
PROBE_S: Final = 300.0  # an agent tries an overloaded model for minutes before it fails


class Retry(NamedTuple):
    due_at: datetime
    history: Sequence[str]
    notice: str


async def record_facts(run: JobRun, view: ports.TaskView) -> None:
    """Store the task of an agent's own turn, and whether messages must wait for a retry."""
    job = run.job
    failure = view.failure or NO_FAILURE
    if job.origin is Origin.LATE and failure.task:
        await run.lease.record_cause(failure.task)
    if failure.kind in kinds.COST_STOPS and job.may_be_retried and not job.holds_queue:
        await run.lease.hold_queue()  # a queued "go on" would spend the cap again
        return
    is_request = job.has_event and job.summary.kind is not Kind.COMMAND and not job.only_shows
    if job.holds_queue or not (is_request and view.auto_continue):
        return
    if is_allowed(run, await run.agents.card(job.ghost)):
        await run.lease.hold_queue()


async def is_covered(run: JobRun, view: ports.TaskView) -> bool:
    """Whether an agent's own turn needs only to wait, and its task has a retry already."""
    job = run.job
    is_curable = retry_policy.list_events(view.notice, view.failure or NO_FAILURE)
    if job.origin is not Origin.LATE or not is_curable:
        return False
    return await run.lease.read_with(partial(automatic_retries.has_retry, job.first_job, job.ghost))


async def is_announced(run: JobRun, kind: str, *, nothing_ran: bool) -> bool:
    """Whether a message has failed behind an own turn, whose notice already announces the wait."""
    job = run.job
    if job.origin is not Origin.MESSAGE or not nothing_ran:
        return False
    return await run.lease.read_with(partial(automatic_retries.is_announced, job.job_id, kind))


async def plan_retry(
    run: JobRun, view: ports.TaskView, *, did_no_work: bool
) -> Retry | GiveUp | None:
    """Return None if no retry is to be expected after such a failure."""
    job = run.job
    failure = view.failure
    is_own_request = job.may_be_retried and job.summary.kind is not Kind.COMMAND
    if failure is None or not is_own_request or job.held:
        return None
    events = retry_policy.list_events(view.notice, failure)
    if not (events or failure.obstacle) or not is_allowed(run, await run.agents.card(job.ghost)):
        return None
    if not events:
        unknown = texts.OBSTACLES[kinds.RetryObstacle.NO_PROOF]
        return GiveUp(texts.OBSTACLES.get(failure.obstacle, unknown))
    if not did_no_work and retry_policy.has_slash_command(job.prompt or ""):
        return GiveUp(retry_policy.SLASH_COMMAND)
    cause = events[-1]
    age, obstacle = await run.lease.read_with(
        partial(automatic_retries.read_prospects, job.job_id, cause, failed_ms=failure.safe_stop_ms)
    )
    if obstacle:
        return GiveUp(obstacle)
    earlier = job.retry_history or [cause] * job.continuations  # release 0.7 stored only a count
    history = [*earlier, *events]
    due_at = retry_policy.choose_time(history, failure, age, datetime.now(UTC))
    if isinstance(due_at, GiveUp):
        return due_at
    if await is_announced(run, failure.kind, nothing_ran=failure.nothing_ran):
        # This only replaces a placeholder.
        return Retry(due_at, history, wait_causes.TEXTS[wait_causes.Cause.BEHIND_FAILURE])
    kind = retry_policy.find_kind(view.notice, failure)
    reason = texts.WAITS.get(kind, texts.WAITS[kinds.Kind.SERVER])
    wait = await _describe_wait(run, cause, due_at if failure.resets_at_ms else None)
    return Retry(due_at, history, f"{reason} {wait}; `!stop` cancels.")


def is_allowed(run: JobRun, card: ports.CardResult) -> bool:
    """Only Corral's gateway has the chat extension. Without a card, the retry checks it later."""
    policy = run.agent_policy
    is_foreign = isinstance(card, ports.Card) and not card.chat
    return policy is not None and policy.automatic_retries and not is_foreign


async def _describe_wait(run: JobRun, cause: Event, due_at: datetime | None) -> str:
    if cause is Event.KILL:
        seconds = retry_policy.AFTER_KILL.total_seconds()
        return f"I will continue in {seconds:.0f} seconds"
    if due_at is None:
        return "I will keep trying"
    name = (await run.read_schedule_limits()).time_zone
    zone = await asyncio.to_thread(find_zone, name)
    return f"I will continue at {due_at.astimezone(zone):%H:%M} {name}"


async def is_probing(run: JobRun) -> bool:
    """Whether the job may only find that an outage goes on, and so must not claim work yet."""
    job = run.job
    follows_outage = Event.OUTAGE in job.retry_history[-1:]
    if job.starts_issue:
        is_probe = queue_pauses.SQL["is_probing"]
        follows_outage = await run.lease.read_with(lambda rows: rows.fetchval(is_probe, job.issue))
    return follows_outage and await run.lease.read_age_s() < PROBE_S


async def finish_job(run: JobRun) -> None:
    """End the job, together with storing its planned retry and settling the messages behind it."""
    job = run.job

    async def write_sequel(connection: Connection) -> None:
        if job.continue_at:
            await automatic_retries.store(job.job_id, job.continue_at, connection)
        elif job.reason in (Reason.RUN_FAILED, Reason.TASK_INTERRUPTED):
            await automatic_retries.release_pulls(job.job_id, job.first_job, job.ghost, connection)
        if job.holds_queue:
            await dependents.settle_messages(connection, job.job_id)

    await run.lease.finish(also=write_sequel)
