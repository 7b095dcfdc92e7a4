"""The worker's part in an issue task: when its job may be sent, and what its result says."""

from collections.abc import Sequence
from datetime import timedelta
from functools import partial
from typing import Final

from corral.bridge import crashpoints, ports
from corral.bridge.connection import Connection
from corral.bridge.domain import Reason, State
from corral.bridge.ledger.issue_tasks import blockers, issue_texts, issues, queue_pauses
from corral.bridge.ledger.issue_tasks.issue_runs import (
    OBSTACLE_PREFIX,
    PASSING_OBSTACLES,
    ROLLED_BACK,
    SQL,
    read_load_ahead,
)
from corral.bridge.ledger.queue import unprompted
from corral.bridge.ledger.queue.jobs import Change
from corral.bridge.origins import FORGE_ORIGINS, ISSUE_ORIGINS
from corral.bridge.worker import issue_outcomes, issue_setbacks
from corral.bridge.worker.job import ringing
from corral.bridge.worker.job.context import JobRun
from corral.core import codec
from corral.core.crashpoints import crashpoint
from corral.core.wire.issues import Obstacle, PullLink, Result

RETRY: Final = timedelta(seconds=1)
NO_PROCESS: Final = "no_process"


async def clear_for_sending(run: JobRun, card: ports.Card) -> bool:
    """Return False after ending a job that must not be sent. One that has to wait is released."""
    job = run.job
    if job.origin in ISSUE_ORIGINS:
        if not card.issue_processes:  # it would take the task for an ordinary request
            await commit_obstacle(run, Obstacle.NO_PROJECT)
            return False
        if job.retry_of and not await run.lease.read_with(partial(_reopen, job.issue)):
            await run.commit_result(Reason.TASK_REJECTED, text=issue_texts.NOT_RETRIED)
            return False
    await _wait_for_process(run, card.issue_processes)
    await ringing.record_answer(run)
    return True


async def _reopen(task_id: str | None, connection: Connection) -> bool:
    async with connection.transaction():
        await unprompted.lock_intake(connection)
        return bool(await connection.fetchval(SQL["reopen"], task_id))


async def _wait_for_process(run: JobRun, processes: int) -> None:
    """Release a follow-up turn or a retry that would take the process that is left to people."""
    job = run.job
    is_unsent = job.origin in FORGE_ORIGINS and job.state is State.PENDING
    was_scheduled = job.origin in ISSUE_ORIGINS and not job.retry_of
    if not (processes and is_unsent) or was_scheduled:
        return
    one_at_a_time = not run.policy.order_per_conversation
    if one_at_a_time and job.retry_of:
        return  # it keeps its place in the room's queue, so its wait would hold up people
    load = await run.lease.read_with(partial(read_load_ahead, job.job_id))
    if not load.has_room(processes, one_at_a_time=one_at_a_time):
        await run.postpone(RETRY, NO_PROCESS)


async def record_progress(run: JobRun, view: ports.TaskView) -> None:
    """Store that the task has done work, and what any turn says about it."""
    job = run.job
    if job.origin in ISSUE_ORIGINS and issue_setbacks.shows_work(job, view):
        await _write_task(run, queue_pauses.SQL["record_work"])
    if job.issue and view.facts.issue_model:
        await _write_task(run, SQL["record_model"], view.facts.issue_model)
    result = view.facts.issue_result
    if job.issue and result and result.pull_number:
        await _write_task(run, SQL["record_pull"], result.pull_number, result.pull_url)
    if job.issue and (said := issue_outcomes.read_statement(job, view)):
        await _write_task(run, SQL["record_outcome"], job.job_id, *said)


async def _write_task(run: JobRun, statement: str, *values: object) -> None:
    await run.lease.read_with(lambda ledger: ledger.execute(statement, run.job.issue, *values))


async def record_result(run: JobRun, view: ports.TaskView, together: Sequence[Change]) -> bool:
    """Store the task's progress. Return True after ending a job that has done no work.

    A setback is stored before the job ends. After a kill in between, the next worker repeats both.
    """
    await record_progress(run, view)
    await ringing.record_question(run, view)
    if run.job.origin not in ISSUE_ORIGINS or view.state not in ports.TASK_ENDED:
        return False  # a person's reply gets the runner's own sentence
    result = view.facts.issue_result
    obstacle: str | None = result.obstacle if result else None
    if setback := issue_setbacks.find_setback(run.job, view):
        await _write_task(run, queue_pauses.SQL["record_setback"], codec.encode(setback))
        crashpoint(crashpoints.ISSUE_SETBACK)
        obstacle = ROLLED_BACK
    elif result and obstacle == Obstacle.BLOCKED:
        await run.lease.read_with(partial(_record_blockers, run.job.issue or "", result))
        crashpoint(crashpoints.ISSUE_SETBACK)
        obstacle = ROLLED_BACK
    if obstacle is None:
        return False
    pull = result.closing_pull if result else None
    await commit_obstacle(run, obstacle, together, task_id=view.task_id, pull=pull)
    return True


async def _record_blockers(task_id: str, result: Result, connection: Connection) -> None:
    if task := await issues.read_task(connection, task_id):
        await blockers.record(connection, task, result)


async def commit_obstacle(
    run: JobRun,
    obstacle: str,
    together: Sequence[Change] = (),
    task_id: str | None = None,
    pull: PullLink | None = None,
) -> None:
    """End a job that has done no work. Its code tells the scheduler what becomes of its task."""
    job = run.job
    code = OBSTACLE_PREFIX + obstacle
    commit = partial(run.commit_result, code=code, together=together, task_id=task_id)
    if obstacle not in PASSING_OBSTACLES:
        text = issue_texts.format_obstacle(
            Obstacle(obstacle),
            job.origin_name or "",
            was_paused=job.caused_by is not None,
            pull=pull,
        )
        await commit(Reason.ANSWERED, text=text)
    elif job.canceled_by:
        await commit(Reason.CANCELED)
    else:
        await commit(Reason.NOTHING_TO_REPORT)
