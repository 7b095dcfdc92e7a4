"""Store and end the schedules of `!retry at TIME`. They hold a job's id in place of its text."""

from datetime import datetime

from corral.bridge.connection import Connection
from corral.bridge.domain import ScheduleLimits
from corral.bridge.incoming import RoomNotice
from corral.bridge.ledger.schedules import store
from corral.bridge.ledger.schedules.schedule import Schedule, StopReason
from corral.bridge.ledger.schedules.store import SQL, Requester, ScheduleError
from corral.core.times.recurrence import ONCE, Recurrence

FORMS = "`at 15:00`, `in 2h` or `tomorrow at 9am`"


async def create_retry(
    connection: Connection,
    by: Requester,
    job_id: str,
    timing: tuple[Recurrence, datetime],
    limits: ScheduleLimits,
    follow_ups: tuple[str, ...] = (),
) -> str:
    """Replace any earlier time for the job, and return the reply. Raises `ScheduleError`."""
    recurrence, due_at = timing
    if recurrence.rule != ONCE:
        raise ScheduleError(f"a retry runs only once, so write a time like {FORMS}")
    if not await connection.fetchval(SQL["can_retry"], job_id, by.event_id):
        raise ScheduleError("that request has already been retried")
    earlier = await connection.fetchval(SQL["retries_of_job"], [job_id, *follow_ups])
    created = await store.create_schedule(connection, by, timing, "!retry", limits, quiet=False)
    await connection.execute(SQL["set_retry_job"], created.schedule_id, job_id, follow_ups)
    await store.end_schedules(connection, earlier, StopReason.REQUESTED, by.sender)
    instead = " instead" if earlier else ""
    return (
        f"Your request will run again on {recurrence.format_instant(due_at)}{instead}. "
        f"`!unschedule {created.schedule_id}` cancels that, and a reply with `!retry` runs it now."
    )


async def cancel_retries(connection: Connection, command: RoomNotice) -> None:
    """A `!cancel` that finds no open request means its sender's timed retries that it names."""
    own = []
    for row in await connection.fetch(SQL["in_room"], command.room_id, command.sender):
        is_for_agent = command.any_agent or row["ghost"] == command.ghost
        is_in_view = command.thread_root in (None, row["thread_root"], row["event_id"])
        if row["retry_job"] and row["owner"] == command.sender and is_for_agent and is_in_view:
            own.append(row["schedule_id"])
    if own:
        await connection.execute(SQL["stop_tasks"], own)
        await store.end_schedules(connection, own, StopReason.REQUESTED, command.sender)
        names = ", ".join(f"`{name}`" for name in own)
        await connection.execute(SQL["set_reply"], command.notice_id, f"Cancelled retry {names}.")


async def end_with_conversation(connection: Connection, context_key: str, ghost: str) -> None:
    """A request such as "go on" would mean something else in a new conversation."""
    rows = await connection.fetch(SQL["retries_in_context"], context_key, ghost)
    for schedule in map(Schedule.of, rows):
        name = schedule.schedule_id
        await store.end_schedules(connection, [name], StopReason.REQUESTED, "")
        text = f"Cancelled retry `{name}`, because its conversation has ended."
        await store.add_notice(connection, schedule, f"{name} ended", text, notify=True)
