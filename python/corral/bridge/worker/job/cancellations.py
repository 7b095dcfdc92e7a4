"""Cancel the task of a job that the bridge has given up, however long its agent is offline.

The cancellation is committed with the job's result. It is sent again only if it was not sent, or
to an idempotent agent.

A job's notice waits only a few seconds for the work to end. If it had to say that the work may
still run, the cancellation is kept, and a second notice has the confirmation and the pushes.
"""

import asyncio
import contextlib
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Final

from corral.bridge import crashpoints, ids, ports
from corral.bridge.a2a import content
from corral.bridge.domain import Reason
from corral.bridge.incoming import NoticeKind
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.queue import jobs
from corral.bridge.ledger.queue.jobs import Job
from corral.bridge.ledger.queue.lease import reported_cost
from corral.bridge.ledger.transactions import audit
from corral.bridge.worker.job import waits
from corral.bridge.worker.job.context import JobRun, Policy
from corral.core import logs
from corral.core.crashpoints import crashpoint
from corral.core.sqlfiles import load_sql
from corral.core.text import join_paragraphs, storable
from corral.core.wire import push_line
from corral.core.wire.status_facts import NO_FAILURE
from corral.core.wire.waits import STOP_WAIT_S

SQL: Final = load_sql("corral.bridge", "sql/cancellations.sql")
KEPT_FOR: Final = timedelta(days=7)
CALL_TIMEOUT_S: Final = 15.0  # above the connect timeout, which proves that nothing was sent
STOP_POLL_S: Final = 0.5
BATCH: Final = 32
UNCONFIRMED: Final = "The agent has not confirmed the cancellation, so the work may still run."
CONFIRMED: Final = "The agent has now confirmed the cancellation."
KEPT: Final = f"I keep trying to cancel it for up to {KEPT_FOR.days} days."

_log = logs.get("bridge.worker")


async def cancel_abandoned(run: JobRun) -> None:
    """Make the first attempt before the notice is posted, so that it can say what was done."""
    # Committed first, so that a kill during the call leaves it possibly sent.
    await run.lease.record_cancellation(is_owed=True, is_sent=True)
    response = await _send_cancellation(run.agents, run.job)
    if isinstance(response, ports.NotSent | ports.AuthFailed):
        await run.lease.record_cancellation(is_owed=True, is_sent=False)
    elif not isinstance(response, ports.PossiblySent):
        if isinstance(response, ports.Canceled):
            await _record_stop(run, response.view)
        else:
            await run.lease.record_cancellation(is_owed=False, is_sent=True)


async def _record_stop(run: JobRun, view: ports.TaskView) -> None:
    """Only a timeout's notice says what was done. After any other, the pushes get their own."""
    actions = None
    if run.job.reason is Reason.TASK_TIMEOUT:
        view = await _wait_until_stopped(run, view)
        actions = join_paragraphs(storable(view.actions), _read_push_line(view)) or None
    await run.lease.record_cost(view)
    has_untold_pushes = actions is None and bool(_read_push_line(view))
    is_owed = is_stopping(view) or has_untold_pushes
    await run.lease.record_cancellation(is_owed=is_owed, is_sent=True, actions=actions)


def is_stopping(view: ports.TaskView) -> bool:
    """Whether a gateway has cancelled the task, and its work has yet to end."""
    return view.state is ports.TaskState.CANCELED and view.cost_pending


def _read_push_line(view: ports.TaskView) -> str:
    reply, _ = content.compose_reply(view.text, view.artifacts)
    return push_line.find_report(reply, view.failure)


async def _wait_until_stopped(run: JobRun, view: ports.TaskView) -> ports.TaskView:
    """Poll for up to `STOP_WAIT_S` for the task's cost or actions. Return its latest view."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(STOP_WAIT_S):
            while view.cost_pending and not view.actions:
                await asyncio.sleep(STOP_POLL_S)
                response = await run.agents.get(run.job.ghost, view.task_id)
                if not isinstance(response, ports.Task):
                    break
                view = response.view
    return view


async def _send_cancellation(agents: ports.Agents, job: Job) -> ports.CancelResult:
    audit.log_call(job, "cancel", job.job_id)
    try:
        async with asyncio.timeout(CALL_TIMEOUT_S):
            response = await agents.cancel(job.ghost, job.task_id or "")
    except TimeoutError:
        response = ports.PossiblySent("a2a_timeout")
    crashpoint(crashpoints.ABANDON_CALLED)
    return response


def describe_cancellation(job: Job) -> str:
    """Return what the job's notice says about a cancellation that is still owed."""
    if job.cancel_due_at is None or UNCONFIRMED in (job.result or ""):
        return ""
    return UNCONFIRMED if job.cancel_sent else f"{UNCONFIRMED} {KEPT}"


def describe_leftovers(view: ports.TaskView) -> str:
    """Return what a cancelled task's notice says about work that may still run, and pushes."""
    failure = view.failure or NO_FAILURE
    if view.cost_pending:
        return UNCONFIRMED
    return join_paragraphs(failure.split_work(view.actions)[0], failure.pushes)


@dataclass(frozen=True, slots=True)
class OwedCancellations:
    """Delivers the cancellations of ended jobs. Any number of workers may do so."""

    ledger: Ledger
    agents: ports.Agents
    policy: Policy

    async def send_due(self) -> None:
        lease = timedelta(seconds=self.policy.lease_s)
        rows = await self.ledger.fetch(SQL["claim"], lease, BATCH, KEPT_FOR)
        await asyncio.gather(*map(self._deliver, rows))

    async def _deliver(self, row: Any) -> None:
        job = Job.of(row)
        if row["expired"] or job.ghost not in self.policy.agents:
            _log.warning("cancellation was never confirmed", job_id=job.job_id, agent=job.ghost)
            await self._settle(job, is_owed=False)
            return
        # A read goes first, so that an outage cannot leave the cancellation possibly sent.
        polled = await self.agents.get(job.ghost, job.task_id or "")
        if waits.find_outage(polled) or isinstance(polled, ports.AuthFailed):
            await self._settle(job, is_owed=True)
        elif isinstance(polled, ports.Task) and polled.view.state in ports.TASK_ENDED:
            await self._report_end(job, polled.view, row["age_s"])
        elif isinstance(polled, ports.TaskGone) or not await self._may_send(job):
            await self._settle(job, is_owed=False)
        elif await self.ledger.fetchval(SQL["prepare"], job.job_id, job.cancel_due_at):
            response = await _send_cancellation(self.agents, job)
            if isinstance(response, ports.NotSent | ports.AuthFailed):
                await self._settle(job, is_owed=True)
            elif isinstance(response, ports.Canceled) and response.view.state in ports.TASK_ENDED:
                await self._report_end(job, response.view, row["age_s"])
            else:
                is_unknown = isinstance(response, ports.PossiblySent)
                await self._settle(job, is_owed=is_unknown, is_sent=True)

    async def _report_end(self, job: Job, view: ports.TaskView, age_s: float) -> None:
        """Tell the room how the task has ended, in the commit that drops its cancellation."""
        await self._charge(job, view)
        fence = (job.job_id, job.cancel_due_at)
        if is_stopping(view):
            delay_s = min(max(STOP_POLL_S, age_s / 2), self.policy.retry_max_s)
            await self.ledger.execute(SQL["settle"], *fence, timedelta(seconds=delay_s), True)
            return
        text = _read_push_line(view)
        if view.state is ports.TaskState.CANCELED:
            text = join_paragraphs(CONFIRMED, describe_leftovers(view))
        if not text:
            await self._settle(job, is_owed=False)
            return
        notice_id = ids.room_notice(NoticeKind.SCHEDULE, f"stopped {job.job_id}", job.ghost)
        await self.ledger.execute(SQL["confirm"], *fence, notice_id, storable(text))
        crashpoint(crashpoints.STOP_CONFIRMED)

    async def _charge(self, job: Job, view: ports.TaskView) -> None:
        """Charge what the task has cost since its job ended. Charging it again changes nothing."""
        change = reported_cost(job, view)
        if change is None:
            return
        name, *values = change
        fence = (job.job_id, None, job.generation)
        async with self.ledger.connection() as connection, connection.transaction():
            row = await connection.fetchrow(jobs.SQL[name], *fence, *values)
            if row and row["cost"] > job.cost:
                await connection.execute(SQL["count_cost"], job.job_id, row["cost"] - job.cost)

    async def _may_send(self, job: Job) -> bool:
        """A possibly sent cancellation is repeated only to an idempotent agent."""
        if not job.cancel_sent:
            return True
        policy = self.policy.agents[job.ghost]
        return policy.trusts_idempotency(await self.agents.card(job.ghost))

    async def _settle(self, job: Job, *, is_owed: bool, is_sent: bool = False) -> None:
        """Retry later if the cancellation is still owed, or else drop it."""
        delay = timedelta(seconds=self.policy.retry_max_s) if is_owed else None
        await self.ledger.execute(
            SQL["settle"], job.job_id, job.cancel_due_at, delay, is_sent or job.cancel_sent
        )
