"""Admit an agent's late task as a job, in the transaction that moves the agent's cursor past it."""

from enum import StrEnum
from typing import Any, Final

from corral.bridge import crashpoints
from corral.bridge.connection import Connection
from corral.bridge.context_keys import ContextKey, find_task, remove_branch
from corral.bridge.domain import Limits, Origin
from corral.bridge.incoming import NoticeKind
from corral.bridge.ledger import background
from corral.bridge.ledger.background import AccessCheck
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.late_tasks.pull_events import EventAdmission
from corral.bridge.ledger.queue import unprompted
from corral.bridge.ledger.queue.unprompted import UnpromptedJob
from corral.bridge.ledger.spending import costs
from corral.bridge.ports import LateTask
from corral.core import logs
from corral.core.crashpoints import crashpoint
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/late.sql")
NO_CONVERSATION: Final = "no_conversation"

_log = logs.get("bridge.audit")


class Result(StrEnum):
    ADMITTED = "admitted"
    REPEATED = "repeated"
    SKIPPED = "skipped"
    CHARGED = "charged"  # it only reports a cost, and gets no job
    DEFERRED = "deferred"  # the queue is full, and the cursor has not moved


class _QueueFullError(Exception):
    """Rolls back the admission of an event, which is then offered again."""


async def admit_task(
    ledger: Ledger, ghost: str, task: LateTask, limits: Limits, refusal: AccessCheck
) -> Result:
    """Admit the task in its conversation, or skip it. Raises `LedgerError`."""
    async with ledger.connection() as connection:
        place = await connection.fetchrow(
            SQL["conversation"], ghost, task.follows_message, task.follows_task, task.context_id
        )
        if task.facts.pull_event:
            admission = EventAdmission(
                connection=connection,
                ghost=ghost,
                task=task,
                event=task.facts.pull_event,
                followed=place,
                late_job=_build_job(ghost, task, place) if place else None,
                limits=limits,
            )
            try:
                return await _admit_event(admission, refusal)
            except _QueueFullError:
                return Result.DEFERRED
        if place is None:
            await _skip(connection, ghost, task, NO_CONVERSATION)
            return Result.SKIPPED
        job = _build_job(ghost, task, place)
        if task.cost_report:
            async with connection.transaction():
                await costs.record_report(connection, task.cost_report, _find_owner(job))
                await costs.enforce_budgets(connection, limits.budgets)
                await connection.execute(SQL["advance"], ghost, task.cursor)
                crashpoint(crashpoints.COST_REPORTED)
        why = refusal(job.owner, job.room_id, ghost) if job.owner else None
        if why:
            owner = background.Owner(job.room_id, ghost, job.owner or "")
            await background.queue_stop(NoticeKind.ACCESS_LOST, task.task_id, owner, connection)
            await _skip(connection, ghost, task, why)
            return Result.SKIPPED
        if task.cost_report:
            return Result.CHARGED
        async with connection.transaction():
            [verdict] = await unprompted.admit(connection, [job], limits)
            if verdict.refusal:
                return Result.DEFERRED
            if verdict.stored and place["followed"]:
                after_job = place["job_id"] if task.after_reply else None
                inherited = (place["first_job"], place["pull"], place["audience"], place["issue"])
                await connection.execute(SQL["set_followed"], job.job_id, after_job, *inherited)
            await connection.execute(SQL["advance"], ghost, task.cursor)
    crashpoint(crashpoints.LATE_ADMITTED)
    unprompted.log_verdicts([verdict])
    return Result.ADMITTED if verdict.stored else Result.REPEATED


async def _admit_event(admission: EventAdmission, refusal: AccessCheck) -> Result:
    """Commit a pull request's event together with the cursor."""
    connection = admission.connection
    async with connection.transaction():
        await unprompted.lock_intake(connection)
        await connection.execute(SQL["advance"], admission.ghost, admission.task.cursor)
        if not await admission.mark_seen():
            return Result.REPEATED
        pull = await admission.update_pull()
        if pull is None:
            await _skip(connection, admission.ghost, admission.task, NO_CONVERSATION)
            return Result.SKIPPED
        verdicts = await admission.add_job(pull, refusal)
        if any(verdict.refusal for verdict in verdicts):
            raise _QueueFullError
        crashpoint(crashpoints.PULL_WRITTEN)
    crashpoint(crashpoints.PULL_ADMITTED)
    unprompted.log_verdicts(verdicts)
    return Result.ADMITTED


def _build_job(ghost: str, task: LateTask, place: Any) -> UnpromptedJob:
    """The followed job names the owner. Once that is purged, the agent's record does."""
    owner = place["sender"] if place["followed"] else task.user
    room_id = place["room_id"]
    thread_root = place["thread_root"]
    if room_id is None:  # only the conversation is left
        key = ContextKey.parse(place["context_key"])
        room_id = key.room_id
        thread_root = key.thread_root or None
    context_key = place["context_key"]
    if not find_task(context_key):
        context_key = remove_branch(context_key)
    return UnpromptedJob(
        origin=Origin.LATE,
        name=ghost,
        key=task.task_id,
        room_id=room_id,
        ghost=ghost,
        owner=owner if owner.startswith("@") else None,
        thread_root=thread_root,
        context_key=context_key,
        task_id=task.task_id,
        context_id=task.context_id or None,
        plain=place["plain"],
        quiet=True,
    )


def _find_owner(job: UnpromptedJob) -> background.Owner:
    key = remove_branch(job.context_key) or job.room_id
    return background.Owner(job.room_id, job.ghost, job.owner or "", job.thread_root, key)


async def _skip(connection: Connection, ghost: str, task: LateTask, why: str) -> None:
    async with connection.transaction():
        await connection.execute(SQL["advance"], ghost, task.cursor)
        await connection.execute(SQL["record_skip"], ghost, task.task_id, str(why))
    _log.warning("late output skipped", agent=ghost, task_id=task.task_id, reason=str(why))
