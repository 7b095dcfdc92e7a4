"""Run a claimed job's state machine until the job ends or is released."""

import asyncio

from corral.bridge import domain
from corral.bridge.domain import ENDS, Reason, State
from corral.bridge.errors import LeaseLostError, LedgerError
from corral.bridge.ledger import audit
from corral.bridge.worker import poll, reply, submit
from corral.bridge.worker.context import Machine, Released
from corral.core import logs

_log = logs.get("bridge.worker")


async def run(machine: Machine) -> bool:
    """Run the job. Return True if a database error left its lease with this worker."""
    job_id = machine.job.job_id
    try:
        await _steps(machine)
    except Released:
        return False
    except LeaseLostError:
        _log.warning("lease lost", job_id=job_id)
    except LedgerError as error:
        _log.warning("database unavailable; job interrupted", job_id=job_id, code=error.code)
        return True
    except asyncio.CancelledError:
        raise
    except Exception as error:
        _log.error("internal error", job_id=job_id, **logs.fault(error))
        await _after_fault(machine, type(error).__name__)
    return False


async def _steps(machine: Machine) -> None:
    while not machine.job.terminal:
        match machine.job.state:
            case State.PENDING | State.A2A_PREPARED | State.AWAITING_TASK:
                await _work(machine)
            case State.AWAITING_INPUT:
                await poll.for_input(machine)
            case _:
                await reply.project(machine)
    audit.ended(machine.job)


async def _work(machine: Machine) -> None:
    with machine.typing():
        if machine.job.state is not State.AWAITING_TASK:
            await submit.step(machine)
        machine.files = ()  # sent: a long task need not hold them in memory
        if machine.job.state is State.AWAITING_TASK:
            await poll.poll(machine)


async def _after_fault(machine: Machine, kind: str) -> None:
    """Retry after an internal error, then end the job as dead so that its room can go on."""
    job = machine.job
    try:
        if job.faults + 1 < machine.policy.attempts_max:
            await machine.again(kind, fault=True)
        reason = Reason.RETRIES_EXHAUSTED
        if job.state is not State.REPLY_PENDING:
            await machine.end(reason, code=kind)
        elif job.reason is not reason:
            # Post at least a notice, with a separate retry budget.
            code = domain.error_code(kind)
            await machine.held.change("replaced", ENDS[reason].value, reason.value, code)
        else:
            await machine.held.change("finish")
            return
        await machine.held.release(0.0)
    except (Released, LeaseLostError, LedgerError):
        return
