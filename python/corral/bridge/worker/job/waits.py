"""Record that a job waits for its agent, and free its worker meanwhile.

Each wait has its own limit, and uses up neither the task's timeout nor the job's attempts.
"""

import asyncio
import math
from collections.abc import Coroutine
from typing import Any, Final, NoReturn

from corral.bridge import crashpoints, domain, ports
from corral.bridge.a2a.errors import OFFLINE_CODES, TIMEOUT_CODE
from corral.bridge.domain import State
from corral.bridge.ledger.queue.jobs import Clocks
from corral.bridge.wait_causes import DISCONNECTED, Cause
from corral.bridge.worker.job.context import JobRun, Released
from corral.bridge.worker.job.timeouts import read_timeouts
from corral.core.crashpoints import crashpoint

OFFLINE_AFTER_S: Final = 10.0  # a shorter outage gets no notice, and keeps the room's order
SILENT_AFTER_S: Final = 20.0  # a request without a response for so long counts as an outage
UNSENT_WAIT_MIN_S: Final = 30.0  # for a message that has already queued for long
DELAY_SHARE: Final = 0.2  # of the wait so far
QUEUE_DELAY_MAX_S: Final = 5.0


def find_outage(response: object) -> str | None:
    """Return the response's code if it shows that the agent is offline."""
    if isinstance(response, ports.Unreachable | ports.NotSent | ports.PossiblySent):
        return response.code if response.code in OFFLINE_CODES else None
    return None


def is_disconnected(run: JobRun) -> bool:
    return run.job.wait_cause in DISCONNECTED


async def watch_request[T](run: JobRun, request: Coroutine[Any, Any, T]) -> T:
    """Await a request. A silent agent counts as offline long before the request times out."""
    call = asyncio.create_task(request)
    try:
        await asyncio.wait({call}, timeout=SILENT_AFTER_S)
        if not call.done():
            await record_outage(run, TIMEOUT_CODE, is_long=True)
        return await call
    finally:
        call.cancel()


async def record_outage(run: JobRun, code: str, *, is_long: bool = False) -> None:
    """Begin or continue the wait for a connection."""
    job = run.job
    clocks = await run.lease.read_clocks()
    if is_disconnected(run):
        is_long = is_long or job.wait_cause == Cause.OFFLINE or clocks.waited_s >= OFFLINE_AFTER_S
        limit_s = job.wait_limit_s
    else:
        await end_wait(run)
        limit_s = _choose_outage_limit_s(run, await run.lease.read_clocks())
    await record_wait(run, Cause.OFFLINE if is_long else Cause.RECONNECT, limit_s, code)


def _choose_outage_limit_s(run: JobRun, clocks: Clocks) -> float | None:
    """Return None if the operator's own limit on attempts applies."""
    job = run.job
    policy = run.policy
    limit_s = policy.offline_wait_s
    if job.state is State.AWAITING_INPUT:  # an answer at the last moment gets the whole wait
        return limit_s + max(clocks.input_s or 0.0, 0.0)
    if job.state is State.AWAITING_TASK:
        if has_own_deadline(run):
            limit_s = min(limit_s, clocks.task_s or 0.0)
        return None if policy.is_poll_limit_set else limit_s
    if policy.is_attempt_limit_set or (job.call_open and policy.is_recovery_limit_set):
        return None
    age_max_s = min(limit_s, run.homeserver.rules.message_age_max_s or math.inf)
    return max(age_max_s - clocks.since_created_s, min(age_max_s, UNSENT_WAIT_MIN_S))


def has_own_deadline(run: JobRun) -> bool:
    """Whether the operator chose the task's timeout, which then also applies during an outage."""
    return run.agent_policy is None or run.agent_policy.is_task_timeout_set


async def record_wait(
    run: JobRun, cause: str, limit_s: float | None, code: str | None = None
) -> None:
    if run.job.wait_cause != cause or run.job.error_code != code:
        await run.lease.record_wait(cause, limit_s, code)
        crashpoint(crashpoints.WAITING)


async def wait_for_return(run: JobRun, code: str) -> bool:
    """Release the job while its agent is offline.

    Returns True once the wait has expired, and False if a limit on attempts applies instead.
    """
    await record_outage(run, code)
    if run.job.wait_limit_s is None:
        return False
    if (await run.lease.read_clocks()).waited_s < run.job.wait_limit_s:
        await release_job(run)
    return True


async def wait_for_slot(run: JobRun) -> None:
    """Release an unsent job, unless it has one of the `concurrency` slots."""
    if run.has_slot:
        if run.job.wait_cause == Cause.WORKERS:
            await end_wait(run)
        return
    if is_disconnected(run):
        await end_wait(run)
    await record_wait(run, Cause.WORKERS, None)
    await run.lease.release(run.policy.retry_initial_s)
    raise Released


async def release_job(run: JobRun) -> NoReturn:
    """Release a waiting job. The longer it has waited, the later it is due."""
    policy = run.policy
    waited_s = (await run.lease.read_clocks()).waited_s
    delay_s = min(max(waited_s * DELAY_SHARE, policy.retry_initial_s), policy.retry_max_s)
    if not is_disconnected(run):
        delay_s = min(delay_s, QUEUE_DELAY_MAX_S)
    await run.lease.release(delay_s * (1 - domain.POLL_JITTER * run.rng.random()))
    raise Released


async def end_wait(run: JobRun) -> None:
    """End the job's wait, if any. An agent may have worked through an outage, so that counts."""
    job = run.job
    if job.wait_cause is None:
        return
    left_s = None
    clocks = await run.lease.read_clocks()
    if clocks.task_s is not None:
        timeouts = await read_timeouts(run)
        was_queued = not is_disconnected(run)
        # A task that has not started gets its whole timeout. Another may get the wait back.
        if job.task_id is None or (was_queued and not job.input_generation):
            left_s = timeouts.task_s
        elif was_queued or timeouts.is_backstop:
            left_s = clocks.task_s + clocks.waited_s
    await run.lease.end_wait(left_s)
    crashpoint(crashpoints.WAIT_ENDED)
