"""Run a claimed job's state machine until the job ends or is released."""

import contextlib

from corral.bridge.domain import Reason, State
from corral.bridge.errors import LeaseLostError, LedgerError
from corral.bridge.incoming import NoticeKind
from corral.bridge.ledger.transactions import audit
from corral.bridge.worker import reply
from corral.bridge.worker.following import poll
from corral.bridge.worker.job.context import JobRun, Released
from corral.bridge.worker.late_tasks import follow_ups
from corral.bridge.worker.sending import submit
from corral.core import logs

_log = logs.get("bridge.worker")


async def run_job(run: JobRun) -> bool:
    """Run the job. Return True if a database error left its lease with this worker."""
    job_id = run.job.job_id
    try:
        await _run_until_terminal(run)
    except Released:
        if run.rejected_by_agent:
            with contextlib.suppress(LedgerError):  # the next rejection tries again
                await run.lease.add_room_notice(NoticeKind.AUTH_FAILED)
    except LeaseLostError:
        _log.warning("lease lost", job_id=job_id)
    except LedgerError as error:
        _log.warning("database unavailable; job interrupted", job_id=job_id, code=error.code)
        return True
    except Exception as error:
        _log.error("internal error", job_id=job_id, **logs.fault(error))
        await _handle_internal_error(run, type(error).__name__)
    return False


async def _run_until_terminal(run: JobRun) -> None:
    while not run.job.terminal:
        match run.job.state:
            case State.PENDING | State.A2A_PREPARED | State.AWAITING_TASK:
                await _submit_and_poll(run)
            case State.AWAITING_INPUT:
                await poll.wait_for_input(run)
            case _:
                await reply.deliver_result(run)
    audit.log_job_end(run.job)


async def _submit_and_poll(run: JobRun) -> None:
    if await follow_ups.settle_unsent(run):
        return
    was_waiting = run.job.wait_cause is not None
    with run.show_typing():
        if run.job.state is not State.AWAITING_TASK:
            await submit.submit_job(run)
        run.files = ()  # sent: a long task need not hold them in memory
        if was_waiting and run.job.wait_cause is None:
            return  # the next round shows typing
        if run.job.state is State.AWAITING_TASK:
            await poll.poll_task(run)


async def _handle_internal_error(run: JobRun, kind: str) -> None:
    """Retry after an internal error, then end the job as dead so that its room can go on."""
    job = run.job
    try:
        if job.faults + 1 < run.policy.attempts_max:
            await run.retry_later(kind, fault=True)
        reason = Reason.RETRIES_EXHAUSTED
        if job.state is not State.REPLY_PENDING:
            await run.commit_result(reason, code=kind)
        elif job.reason is not reason:
            # Post at least a notice, with a separate retry budget.
            await run.lease.replace_result(reason, kind)
        else:
            await run.lease.finish()
            return
        await run.lease.release(0.0)
    except Released, LeaseLostError, LedgerError:
        return
