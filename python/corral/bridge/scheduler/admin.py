"""Operator commands for schedules. They show no text of a schedule."""

from corral.bridge.connection import Connection
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.operators.admin import Row, to_json
from corral.bridge.ledger.operators.room_names import add_room_names
from corral.bridge.ledger.schedules import store, texts
from corral.bridge.ledger.schedules.schedule import Schedule
from corral.bridge.ledger.schedules.store import SQL, ScheduleError
from corral.core import logs
from corral.core.errors import UsageError
from corral.core.times.recurrence import Recurrence

_log = logs.get("bridge.audit")


async def list_schedules(
    ledger: Ledger, *, ended: bool = False, limit: int = 50, bridge_url: str | None = None
) -> list[Row]:
    rows = await ledger.fetch(SQL["list"], ended, limit, None)
    listed = [to_json(row) | {"when": _describe(row)} for row in rows]
    return await add_room_names(ledger, listed, bridge_url, id_key="schedule_id")


def _describe(row: Row) -> str:
    try:
        return Recurrence(row["rule"], row["time_zone"]).describe()
    except ValueError:  # its time zone was dropped
        return str(row["rule"])


async def read_schedule(ledger: Ledger, schedule_id: str) -> Row:
    row = await ledger.fetchrow(SQL["list"], True, 1, schedule_id)
    if row is None:
        raise UsageError(f"no schedule {schedule_id!r}", hint="see a2a-bridge schedules list")
    history = await ledger.fetch(SQL["history"], schedule_id)
    return to_json(row) | {"history": [to_json(entry) for entry in history]}


async def change_schedule(ledger: Ledger, schedule_id: str, verb: str, by: str) -> Row:
    """Pause, resume or remove a schedule, and post that in its room."""
    async with ledger.connection() as connection, connection.transaction():
        schedule = await store.lock_schedule(connection, schedule_id)
        problem: str | None = "none is open"
        if schedule is not None:
            problem = await _apply_verb(connection, schedule, verb, by)
    if problem:
        hint = "see a2a-bridge schedules list"
        raise UsageError(f"cannot {verb} schedule {schedule_id!r}: {problem}", hint=hint)
    _log.info(f"operator {verb}d schedule", schedule=schedule_id, by=by)
    return await read_schedule(ledger, schedule_id)


async def _apply_verb(connection: Connection, schedule: Schedule, verb: str, by: str) -> str | None:
    """Return why that is not possible, or None."""
    name = schedule.schedule_id
    if verb == "pause":
        await store.pause_schedule(connection, schedule, by_operator=True)
        text = f"The operator paused schedule `{name}`."
    elif verb == "resume":
        text = texts.format_resumed(await store.resume_schedule(connection, schedule))
    else:
        try:
            await store.remove_schedule(connection, schedule, by)
        except ScheduleError as error:
            return str(error)
        text = f"The operator removed schedule `{name}`."
    subject = f"{name} {verb} {schedule.generation}"
    await store.add_notice(connection, schedule, subject, text, notify=verb == "pause")
    return None
