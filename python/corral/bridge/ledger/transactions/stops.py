"""Apply the stops that name a task or everything, in the admission's transaction, and word them.

`admission_plan` cancels single requests. A trigger records the stops that cancel a job, and
`issues.scheduler` ends the task of a cancelled job.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from corral.bridge import ids
from corral.bridge.chat import pull_texts, stop_texts
from corral.bridge.connection import Connection
from corral.bridge.domain import ControlKind
from corral.bridge.incoming import NoticeKind, RoomNotice
from corral.bridge.ledger import background
from corral.bridge.ledger.issue_tasks import drops, issue_commands, issues
from corral.bridge.ledger.issue_tasks.issues import IssueTask, IssueTaskState
from corral.bridge.ledger.queue import dependents, steering
from corral.bridge.ledger.schedules import retries
from corral.bridge.ledger.transactions.admission_plan import NewControl, Plan
from corral.bridge.origins import ISSUE_ORIGINS, Origin
from corral.core.sqlfiles import load_sql
from corral.core.text import join_paragraphs

SQL: Final = load_sql("corral.bridge", "sql/stops.sql")
_PULLS: Final = load_sql("corral.bridge", "sql/pulls.sql")
_INTAKE: Final = load_sql("corral.bridge", "sql/intake.sql")
_CONVERSATIONS: Final = load_sql("corral.bridge", "sql/conversations.sql")
_RUN_NAMES: Final = {
    Origin.PULL: "pull request {name}",
    Origin.SCHEDULE: "schedule {name}",
    Origin.WEBHOOK: "webhook {name}",
    Origin.LATE: "a turn that the agent has started by itself",
}


async def stop_issue(connection: Connection, stop: RoomNotice) -> None:
    """Apply a stop in reply to an issue task's message. Others stop only their own replies."""
    row = await connection.fetchrow(SQL["find_issue"], stop.refers_to, stop.room_id)
    task = IssueTask.of(row) if row else None
    if task is None:
        text = stop_texts.UNKNOWN_TASK
    elif task.owner == stop.sender or stop.by_power:
        text = await _stop_task(connection, stop, task)
    elif await cancel_jobs(connection, stop, context_id=task.context_id, sender=stop.sender):
        text = stop_texts.format_reply_stop(f"issue {task.number}")
    else:
        text = stop_texts.format_not_yours(task.number)
    await set_reply(connection, stop, text)


async def _stop_task(connection: Connection, stop: RoomNotice, task: IssueTask) -> str:
    """Stop the task with its background work and its follow-ups, and return the reply."""
    jobs = await cancel_jobs(connection, stop, context_id=task.context_id)
    await issues.stop(connection, [task], stop.sender)
    if task.state != IssueTaskState.ENDED or any(job["origin"] in ISSUE_ORIGINS for job in jobs):
        paragraphs = [stop_texts.format_issue_stop(task.number)]
    elif jobs:
        paragraphs = [stop_texts.format_reply_stop(f"issue {task.number}")]
    else:
        paragraphs = [stop_texts.format_issue_ended(task.number)]
    has_no_job = task.state == IssueTaskState.ENDED or task.is_paused
    if has_no_job:  # a cancelled job ends its own work
        await _stop_background_work(connection, stop, task)
    for pull in await connection.fetch(SQL["stop_pulls"], task.ghost, task.context_id):
        await cancel_jobs(connection, stop, pull=pull["pull"])
        paragraphs.append(pull_texts.format_stop(pull["number"]))
    return join_paragraphs(*paragraphs)


async def stop_conversation(connection: Connection, stop: RoomNotice, task: IssueTask) -> None:
    """Stop all that works in a task's clones. An ended task's pull request keeps its follow-ups."""
    if task.state != IssueTaskState.ENDED:
        await _stop_task(connection, stop, task)
        return
    await cancel_jobs(connection, stop, context_id=task.context_id)
    await _stop_background_work(connection, stop, task)


async def _stop_background_work(connection: Connection, stop: RoomNotice, task: IssueTask) -> None:
    if task.job_id:
        owner = background.Owner(
            room_id=task.room_id,
            ghost=task.ghost,
            sender=task.owner,
            thread_root=stop.thread_root,
            task=task.job_id,
        )
        await background.queue_stop(NoticeKind.TASK_STOPPED, stop.notice_id, owner, connection)


async def stop_all(connection: Connection, stop: RoomNotice, later: Sequence[str]) -> None:
    """Apply `!stop all`. `later` are the transaction's jobs that follow the command."""
    await retries.cancel_retries(connection, replace(stop, any_agent=True, thread_root=None))
    timed_retries = await connection.fetchval(SQL["read_reply"], stop.notice_id)
    tasks = await issues.list_open(connection, stop.room_id, stop.sender)
    await issues.stop(connection, tasks, stop.sender)
    jobs = await cancel_jobs(
        connection, stop, room_id=stop.room_id, sender=stop.sender, later=later
    )
    commands = await issue_commands.drop(connection, stop.room_id, stop.sender)
    commands = join_paragraphs(commands, await drops.stop(connection, stop.room_id, stop.sender))
    if not (timed_retries or commands or tasks or jobs):
        await connection.execute(SQL["make_bare"], stop.notice_id)
        return

    numbers = {task.number for task in tasks}
    runs = set()
    messages = []
    for job in jobs:
        if job["origin"] in ISSUE_ORIGINS:
            numbers.add(int(job["origin_name"]))
        elif job["origin"] == Origin.MESSAGE:
            messages.append(job["job_id"])
        else:
            runs.add(_RUN_NAMES[job["origin"]].format(name=job["origin_name"]))
        if job["origin"] == Origin.PULL:
            await connection.execute(_PULLS["stop"], job["ghost"], job["pull"])
    text = stop_texts.format_stop_all(sorted(numbers), sorted(runs), has_messages=bool(messages))
    await set_reply(connection, stop, join_paragraphs(timed_retries, commands, text))
    if messages:
        await connection.execute(_CONVERSATIONS["name_jobs"], stop.notice_id, messages)


async def report_remaining(connection: Connection, stop: RoomNotice) -> None:
    """Tell the sender of a bare stop how many of their issue tasks go on, if any do."""
    tasks = await issues.list_open(connection, stop.room_id, stop.sender)
    if not tasks:
        return
    kind = NoticeKind.TASKS_GO_ON
    await connection.execute(
        SQL["add_notice"],
        ids.room_notice(kind, stop.reply_to or stop.notice_id, ""),  # one for all agents
        kind,
        stop.room_id,
        stop.ghost,
        stop.sender,
        stop.reply_to,
        stop.thread_root,
        stop_texts.format_remaining(len(tasks)),
    )


async def cancel_jobs(
    connection: Connection,
    stop: RoomNotice,
    *,
    pull: str | None = None,
    context_id: str | None = None,
    room_id: str | None = None,
    sender: str | None = None,
    later: Sequence[str] = (),
) -> Sequence[Any]:
    """Cancel and return the open jobs of a pull request, an issue task's context or a room.

    A follow-up turn that has not begun is left open. It becomes its notice once the caller has
    recorded the stop of its pull request.
    """
    scope = (stop.ghost, pull, context_id, room_id, sender, later)
    jobs: Sequence[Any] = await connection.fetch(SQL["lock_jobs"], *scope)
    for job in jobs:
        if not job["is_unclaimed"]:
            plan = Plan(controls=[_make_cancellation(job, stop)])
            await connection.execute(_INTAKE["control"], *plan.control_columns())
        elif job["is_retry"] or job["origin"] != Origin.PULL:
            await connection.execute(_INTAKE["cancel_queued"], [job["job_id"]], [stop.sender])
    if jobs:
        await dependents.settle_messages(connection)
    return jobs


async def set_reply(connection: Connection, stop: RoomNotice, text: str) -> None:
    await connection.execute(steering.SQL["set_reply"], stop.notice_id, text)


def _make_cancellation(job: Any, stop: RoomNotice) -> NewControl:
    kind = ControlKind.CANCEL
    event_id = stop.reply_to or ""
    generation = job["input_generation"]
    return NewControl(
        control_id=ids.control(job["job_id"], kind, event_id, 0),
        job_id=job["job_id"],
        kind=kind,
        source_event=event_id,
        sender=stop.sender,
        input_generation=generation,
        fingerprint=ids.fingerprint(kind, event_id, stop.sender, generation, ""),
        payload=None,
        message_id=None,
    )
