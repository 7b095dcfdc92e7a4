"""Create and change schedules, inside the caller's transaction."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Final

from corral.bridge import ids
from corral.bridge.connection import Connection
from corral.bridge.domain import ScheduleLimits
from corral.bridge.incoming import NoticeKind
from corral.bridge.ledger.schedules.schedule import (
    OPERATOR,
    Schedule,
    ScheduleState,
    Source,
    StopReason,
)
from corral.core.ids import hex_id
from corral.core.sqlfiles import load_sql
from corral.core.text import storable
from corral.core.times.recurrence import Recurrence
from corral.core.wire.schedule_requests import SCHEDULE_PROMPT_MAX_BYTES

SQL: Final = load_sql("corral.bridge", "sql/schedules.sql")
_INTAKE: Final = load_sql("corral.bridge", "sql/intake.sql")
ID_MIN_CHARS: Final = 6


class ScheduleError(ValueError):
    """A request is refused. The message is for the room, and quotes nothing."""


@dataclass(frozen=True, slots=True)
class Requester:
    """The person and conversation that a new schedule belongs to."""

    source: Source
    event_id: str
    room_id: str
    ghost: str
    sender: str
    thread_root: str | None
    context_key: str | None
    plain: bool


def check_request(prompt: str, limits: ScheduleLimits) -> None:
    """Raise `ScheduleError` if no schedule can have this text, whatever its time."""
    if not limits.per_user_max:
        raise ScheduleError("the operator has turned schedules off")
    if not prompt:
        raise ScheduleError("write what the agent should do after the time")
    if len(prompt.encode()) > SCHEDULE_PROMPT_MAX_BYTES:
        raise ScheduleError(f"the text is longer than {SCHEDULE_PROMPT_MAX_BYTES} bytes")


async def create_schedule(
    connection: Connection,
    by: Requester,
    timing: tuple[Recurrence, datetime],
    prompt: str,
    limits: ScheduleLimits,
    *,
    quiet: bool,
) -> Schedule:
    """Store a schedule with its recurrence and first instant. Raises `ScheduleError`."""
    recurrence, first_at = timing
    prompt = storable(prompt).strip()
    check_request(prompt, limits)
    await _check_gap(recurrence, first_at, limits)
    await connection.execute(SQL["lock_creation"])
    if await connection.fetchval(SQL["count_owned"], by.sender) >= limits.per_user_max:
        raise ScheduleError(f"you have {limits.per_user_max} schedules, which is the limit")
    return await insert_schedule(connection, by, timing, prompt, seed=by.event_id, quiet=quiet)


async def insert_schedule(
    connection: Connection,
    by: Requester,
    timing: tuple[Recurrence, datetime],
    prompt: str,
    *,
    seed: str,
    quiet: bool = False,
) -> Schedule:
    """Store a schedule without checking any limit. Its id is derived from `seed`."""
    recurrence, first_at = timing
    attempt = 0
    row = None
    while row is None:  # ids are short enough to type, so two can collide
        name = hex_id("corral.bridge.schedule/1", seed, by.ghost, str(attempt))[:ID_MIN_CHARS]
        row = await connection.fetchrow(
            SQL["create"],
            name,
            by.source,
            by.event_id,
            by.room_id,
            by.ghost,
            by.sender,
            by.thread_root,
            by.context_key,
            by.plain,
            quiet,
            recurrence.rule,
            recurrence.time_zone,
            prompt,
            first_at,
        )
        attempt += 1
    return Schedule.of(row)


async def _check_gap(recurrence: Recurrence, first_at: datetime, limits: ScheduleLimits) -> None:
    gap_s = await asyncio.to_thread(recurrence.shortest_gap_s, first_at)
    if gap_s is not None and gap_s < limits.interval_min_s:
        raise ScheduleError(f"runs must be at least {limits.interval_min_s:g} s apart")


async def lock_schedule(connection: Connection, schedule_id: str) -> Schedule | None:
    """Return the schedule, unless it has ended."""
    row = await connection.fetchrow(SQL["find"], storable(schedule_id))
    return None if row is None else Schedule.of(row)


async def end_schedules(
    connection: Connection, schedule_ids: Sequence[str], reason: StopReason, by: str
) -> None:
    """Erase the schedules' texts, and cancel their runs that have not started."""
    rows = await connection.fetch(SQL["end"], schedule_ids, reason)
    if jobs := [row["open_job_id"] for row in rows if row["open_job_id"]]:
        await connection.execute(_INTAKE["cancel_queued"], jobs, [by] * len(jobs))


async def remove_schedule(connection: Connection, schedule: Schedule, by: str) -> None:
    """Raises `ScheduleError`."""
    if schedule.source == Source.CONFIG:
        raise ScheduleError("the bridge's configuration declares it, so it can only be paused")
    await end_schedules(connection, [schedule.schedule_id], StopReason.REQUESTED, by)


async def move_schedule(
    connection: Connection,
    schedule: Schedule,
    timing: tuple[Recurrence, datetime],
    limits: ScheduleLimits,
) -> Schedule:
    """Give a schedule another time. A paused one stays paused. Raises `ScheduleError`."""
    if schedule.source == Source.CONFIG:
        raise ScheduleError("the bridge's configuration declares it, so it can only be paused")
    recurrence, first_at = timing
    await _check_gap(recurrence, first_at, limits)
    row = await connection.fetchrow(
        SQL["set_time"], schedule.schedule_id, recurrence.rule, recurrence.time_zone, first_at
    )
    return Schedule.of(row)


async def pause_schedule(
    connection: Connection,
    schedule: Schedule,
    *,
    reason: StopReason = StopReason.REQUESTED,
    by_operator: bool = False,
) -> Schedule:
    """The operator's pause replaces any other, and an admin's one that the owner could undo."""
    outranks = by_operator or (reason is StopReason.ROOM_ADMIN and not schedule.paused_by_operator)
    if schedule.state == ScheduleState.PAUSED and not outranks:
        return schedule
    by = OPERATOR if by_operator else None
    await connection.execute(SQL["pause"], schedule.schedule_id, reason, by)
    return replace(schedule, state=ScheduleState.PAUSED, reason=reason, paused_by=by)


async def resume_schedule(connection: Connection, schedule: Schedule) -> Schedule:
    """Instants that passed meanwhile are not run, except that of a schedule that runs once."""
    if schedule.state != ScheduleState.PAUSED or schedule.next_at is None:
        return schedule
    now = await connection.fetchval(SQL["now"])
    now = now.replace(microsecond=0)
    next_at = schedule.next_at
    if next_at <= now:
        next_at = next(schedule.recurrence.following(now), now)
    await connection.execute(SQL["resume"], schedule.schedule_id, next_at)
    return replace(schedule, state=ScheduleState.ACTIVE, next_at=next_at)


async def add_notice(
    connection: Connection,
    about: Schedule | Requester,
    subject: str,
    text: str,
    *,
    notify: bool = False,
) -> None:
    """Queue a notice for the room, once per `subject`. With `notify` it mentions the owner."""
    notice_id = ids.room_notice(NoticeKind.SCHEDULE, subject, about.ghost)
    user = about.owner if isinstance(about, Schedule) else about.sender
    await connection.execute(
        SQL["add_notice"],
        notice_id,
        about.room_id,
        about.ghost,
        user,
        about.thread_root,
        text,
        notify,
    )
