"""Announce in a failed job's notice that it will continue, and store that when the job ends."""

import asyncio
from datetime import UTC, datetime
from functools import partial
from typing import NamedTuple

from corral.bridge import ports
from corral.bridge.chat.continuation_rules import AFTER_KILL, choose_time
from corral.bridge.ledger.schedules import continuations
from corral.bridge.worker.context import JobRun
from corral.core.chat.grammar import Kind
from corral.core.times.recurrence import ONCE, Recurrence
from corral.core.wire.status_facts import Failure


class Continuation(NamedTuple):
    due_at: datetime
    outlook: str  # for the notice


async def plan_continuation(run: JobRun, view: ports.TaskView) -> Continuation | None:
    """Return None if the failing job waits for its sender."""
    job = run.job
    failure = view.failure
    is_own_request = job.may_be_retried and job.summary.kind is not Kind.COMMAND
    if failure is None or not is_own_request or job.held:
        return None
    due_at = choose_time(view.notice, failure, job.continuations, datetime.now(UTC))
    has_obstacle = partial(continuations.has_obstacle, job.job_id, failure.resets_at_ms)
    if due_at is None or await run.lease.read_with(has_obstacle):
        return None
    return Continuation(due_at.replace(microsecond=0), await _describe(run, due_at, failure))


async def _describe(run: JobRun, due_at: datetime, failure: Failure) -> str:
    when = f"in {AFTER_KILL.total_seconds():.0f} seconds"
    if failure.resets_at_ms:
        zone = (await run.read_schedule_limits()).time_zone
        instant = await asyncio.to_thread(Recurrence(ONCE, zone).format_instant, due_at)
        when = f"on {instant}"
    return f"I will continue {when}. To prevent that, send `!stop`."


async def finish_job(run: JobRun) -> None:
    """End the job, together with the timed retry that its notice has announced."""
    if run.job.continue_at is None:
        await run.lease.finish()
        return
    zone = (await run.read_schedule_limits()).time_zone
    await run.lease.finish(also=partial(continuations.store_continuation, run.job.job_id, zone))
