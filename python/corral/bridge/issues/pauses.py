"""Begin, announce and end the pauses of the issue queue. Needs the intake lock.

`pause_rules` has the rules. The scheduler's query picks each probe.
"""

from corral.bridge.connection import Connection
from corral.bridge.issues import pause_rules
from corral.bridge.issues.chat_notices import add_notice, group_by_chat
from corral.bridge.ledger.issue_tasks import pause_texts, queue_pauses
from corral.bridge.ledger.issue_tasks.issue_runs import SQL as RUN_SQL
from corral.bridge.ledger.issue_tasks.issues import IssueTask
from corral.bridge.ledger.issue_tasks.queue_pauses import SQL, QueuePause, Setback
from corral.core.wire.issues import PauseCause


async def absorb_setback(connection: Connection, task: IssueTask, setback: Setback) -> bool:
    """Pause the queue that shares a setback's cause. Return False if that is the task's own."""
    cause = setback.cause
    if kills := pause_rules.count_quiet_kill(task, setback):
        await connection.execute(SQL["record_failure"], task.task_id, cause, kills)
        return True
    project = task.project if cause.is_projects else None
    pauses = await queue_pauses.list_pauses(connection, task.ghost)
    for passed in pause_rules.list_passed(pauses, task, cause):
        await connection.execute(SQL["lift"], passed.pause_id)
    pause = next((one for one in pauses if one.project == project), None)
    others = await connection.fetchrow(SQL["read_others"], task.task_id, project)
    strikes = pause_rules.count_strikes(
        task,
        setback,
        have_others_worked=others["have_worked"] and not pause_rules.is_probe(task, pause),
        is_corroborated=others["corroborate"],
    )
    if strikes >= pause_rules.STRIKES_MAX:
        return False
    await connection.execute(SQL["record_failure"], task.task_id, cause, strikes)
    tries = pause_rules.count_tries(task, cause, pause, strikes)
    await connection.execute(
        SQL["store"],
        f"{task.task_id}:{task.starts}",
        task.ghost,
        project,
        cause,
        setback.detail,
        [holder.project for holder in setback.holders],
        [holder.number for holder in setback.holders],
        setback.resets_at,
        pause_rules.choose_time(tries, setback.resets_at, others["now"]),
        task.task_id,
        tries,
    )
    return True


async def lift_ended(connection: Connection, ghost: str) -> None:
    """End the pauses in which a probe has worked, or for which no task waits any more."""
    for row in await connection.fetch(SQL["list_ended"], ghost):
        await connection.execute(SQL["lift"], row["pause_id"])


async def announce(connection: Connection, ghost: str, time_zone: str) -> None:
    """Mark the tasks that wait for each pause, and give each of their chats one notice."""
    await connection.execute(SQL["mark_waiting"], ghost)
    for pause in await queue_pauses.list_pauses(connection, ghost):
        if not pause.tries:
            continue
        rows = await connection.fetch(SQL["list_waiting"], ghost, pause.project)
        for tasks in group_by_chat(list(map(IssueTask.of, rows))):
            await _tell_chat(connection, pause, tasks, time_zone)


async def _tell_chat(
    connection: Connection, pause: QueuePause, tasks: list[IssueTask], time_zone: str
) -> None:
    first = tasks[0]
    chat = (first.room_id, first.owner)
    audience = " ".join([pause.cause, *chat])
    if audience in pause.told:
        return
    await connection.execute(SQL["mark_told"], pause.pause_id, audience)
    occasion = pause.pause_id
    if pause.cause is PauseCause.NO_CLONE:  # it returns with each task of a backlog
        occasion = await connection.fetchval(RUN_SQL["first_of_backlog"], pause.ghost, *chat)
    holders = await queue_pauses.list_holders(connection, pause)
    text = pause_texts.format_notice(pause, first, holders, time_zone)
    rings = pause.cause.needs_person
    await add_notice(connection, tasks, f"pause {occasion} {audience}", text, rings=rings)
