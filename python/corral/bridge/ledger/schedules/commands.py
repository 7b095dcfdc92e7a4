"""Apply `!schedule`, `!schedules`, `!unschedule` and `!retry at` in the admitting transaction."""

import asyncio
import re
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Final

from corral.bridge.connection import Connection
from corral.bridge.domain import ScheduleLimits
from corral.bridge.incoming import Mention
from corral.bridge.ledger.schedules import retries, store, texts
from corral.bridge.ledger.schedules.budget_warning import warn_of_budget
from corral.bridge.ledger.schedules.schedule import Schedule, Source, StopReason
from corral.bridge.ledger.schedules.store import SQL, Requester, ScheduleError
from corral.core.chat import commands
from corral.core.chat.grammar import parse_message
from corral.core.times.misreads import describe_hours, find_doubt
from corral.core.times.recurrence import AHEAD_MAX, FORMS, RecurrenceError, parse_when, parse_whole
from corral.core.wire.schedule_requests import SCHEDULE_PROMPT_MAX_BYTES

COMMANDS: Final = (commands.SCHEDULE, commands.SCHEDULES, commands.UNSCHEDULE)
_VERB: Final = re.compile(r"(?:(pause|resume|quiet|list|help)(?:\s+|\Z))?", re.IGNORECASE)


async def apply_command(
    connection: Connection,
    notice_id: str,
    command: Mention,
    limits: ScheduleLimits,
    *,
    by_power: bool = False,
) -> None:
    """Run the command, and store its reply in the room notice."""
    reply = await run_command(connection, command, limits, by_power=by_power)
    await connection.execute(SQL["set_reply"], notice_id, reply)


def is_creation(text: str) -> bool:
    """Whether the text is a command that makes a schedule, including a timed `!retry`."""
    calls = parse_message(text).calls
    if not calls:
        return False
    call = calls[0]
    if call.command not in (commands.SCHEDULE, commands.RETRY):
        return False
    if call.command is commands.RETRY:
        return bool(call.argument)
    _, verb, argument = _split_command(text)
    return verb in ("", "quiet") and bool(argument)


def _split_command(text: str) -> tuple[str, str, str]:
    """Return the command's name, its verb if it has one, and the rest."""
    call = parse_message(text).calls[0]
    if call.command is commands.UNSCHEDULE:
        return call.command.name, "", call.argument
    _, verb, argument = _VERB.split(call.argument, maxsplit=1)
    return call.command.name, (verb or "").lower(), argument


async def run_command(
    connection: Connection, command: Mention, limits: ScheduleLimits, *, by_power: bool = False
) -> str:
    """Return the reply. `by_power`: the sender is an admin of the room."""
    if command.retry_of:
        return await _schedule_retry(connection, command, command.retry_of, limits)
    name, verb, argument = _split_command(command.text)
    try:
        if name == "unschedule":
            reply = await _remove(connection, command, argument)
        elif name == "schedules" or verb == "list":
            reply = texts.format_list(await _list_room(connection, command), command.sender)
        elif verb in ("pause", "resume"):
            reply = await _pause_or_resume(connection, command, verb, argument, by_power=by_power)
        elif verb == "help" or not argument:
            reply = texts.USAGE
        else:
            reply = await _create(connection, command, argument, limits, quiet=verb == "quiet")
    except (RecurrenceError, ScheduleError) as error:
        is_new = name == "schedule" and verb in ("", "quiet")
        reply = f"{'Not scheduled' if is_new else 'Nothing changed'}: {error}."
    return reply


async def end_redacted(
    connection: Connection, events: Sequence[str], rooms: Sequence[str] | None
) -> None:
    """Removing a message also removes the schedules that it asked for, with their texts."""
    for schedule in map(Schedule.of, await connection.fetch(SQL["of_events"], events, rooms)):
        name = schedule.schedule_id
        await store.end_schedules(connection, [name], StopReason.REDACTED, schedule.owner or "")
        text = f"Removed schedule `{name}`, because the message that asked for it was removed."
        await store.add_notice(connection, schedule, f"{name} redacted {events[0]}", text)


async def _create(
    connection: Connection, command: Mention, text: str, limits: ScheduleLimits, *, quiet: bool
) -> str:
    """Store the schedule that `text` describes, and return the confirmation or a question."""
    if command.ambiguous:
        raise ScheduleError("several agents are here, so mention one before `!schedule`")
    if command.attachments:
        raise ScheduleError("a schedule cannot keep files")
    written_at = await _read_written_time(connection, command)
    zone = command.time_zone or limits.time_zone
    recurrence, first_at, prompt = await asyncio.to_thread(parse_when, text, written_at, zone)
    store.check_request(prompt, limits)
    doubt = await asyncio.to_thread(find_doubt, text, written_at, zone)
    if doubt:
        return texts.format_doubt(doubt, "!schedule quiet" if quiet else "!schedule")
    hours = await asyncio.to_thread(describe_hours, text, prompt)
    # A quoted message becomes part of the text, if both fit.
    quoted = f"{prompt}\n\n{command.quote}"
    if prompt and len(quoted.encode()) <= SCHEDULE_PROMPT_MAX_BYTES:
        prompt = quoted
    by = _make_requester(command)
    timing = (recurrence, first_at)
    created = await store.create_schedule(connection, by, timing, prompt, limits, quiet=quiet)
    confirmation = f"{hours}\n\n{texts.format_created(created)}".lstrip()
    return confirmation + await warn_of_budget(connection, created, limits.budgets)


async def _schedule_retry(
    connection: Connection, command: Mention, job_id: str, limits: ScheduleLimits
) -> str:
    """Store a `!retry at TIME`, and return the confirmation or the refusal."""
    when = command.text.split(maxsplit=1)[1].rstrip("`. ")
    written_at = await _read_written_time(connection, command)
    zone = command.time_zone or limits.time_zone
    by = _make_requester(command)
    try:
        timing = await asyncio.to_thread(parse_whole, when, written_at, zone)
        hours = await asyncio.to_thread(describe_hours, when, "")
        reply = await retries.create_retry(
            connection, by, job_id, timing, limits, command.retry_with
        )
        return f"{hours}\n\n{reply}".lstrip()
    except RecurrenceError as error:
        # A retry runs once, so the error must not suggest repeating forms.
        problem = str(error).replace(FORMS, retries.FORMS)
        return f"Not scheduled: {problem}. `!retry` alone runs it now."
    except ScheduleError as error:
        return f"Not scheduled: {error}."


async def _read_written_time(connection: Connection, command: Mention) -> datetime:
    """A delay counts from when it was written, even if the bridge was down then."""
    age_s = min(max(command.age_s or 0, 0), AHEAD_MAX.total_seconds())  # another server's claim
    now: datetime = await connection.fetchval(SQL["now"])
    return now - timedelta(seconds=age_s)


def _make_requester(command: Mention) -> Requester:
    return Requester(
        source=Source.COMMAND,
        event_id=command.event_id,
        room_id=command.room_id,
        ghost=command.ghost,
        sender=command.sender,
        thread_root=command.thread_root,
        context_key=command.context_key,
        plain=command.plain,
    )


async def _remove(connection: Connection, command: Mention, argument: str) -> str:
    if argument.lower() == "all":
        own = await _list_own(connection, command)
        schedules = [schedule for schedule in own if schedule.source != Source.CONFIG]
    else:
        schedules = [await _find_own(connection, command, argument)]
    for schedule in schedules:
        await store.remove_schedule(connection, schedule, command.sender)
    names = ", ".join(f"`{schedule.schedule_id}`" for schedule in schedules)
    return f"Removed schedule {names}." if names else "You have no schedule to remove here."


async def _pause_or_resume(
    connection: Connection, command: Mention, verb: str, argument: str, *, by_power: bool
) -> str:
    """An admin may pause any schedule of the room. Its owner cannot undo that."""
    schedule = await _find_own(connection, command, argument, by_power=by_power)
    is_own = schedule.owner == command.sender
    by_admin = schedule.reason == StopReason.ROOM_ADMIN
    if verb == "pause":
        reason = StopReason.REQUESTED if is_own else StopReason.ROOM_ADMIN
        return texts.format_paused(await store.pause_schedule(connection, schedule, reason=reason))
    if schedule.paused_by_operator:
        raise ScheduleError("the operator has paused it, so only the operator can resume it")
    if by_admin and not (by_power and schedule.room_id == command.room_id):
        raise ScheduleError("an admin of its room has paused it, so only an admin can resume it")
    if not by_admin and not is_own:
        raise ScheduleError("only its owner can resume it")
    return texts.format_resumed(await store.resume_schedule(connection, schedule))


async def _find_own(
    connection: Connection, command: Mention, argument: str, *, by_power: bool = False
) -> Schedule:
    """An id works from any room. Without one, the sender's only schedule here is meant."""
    name = argument.strip("` .\n").lower()
    if not name:
        own = await _list_own(connection, command)
        if len(own) != 1:
            raise ScheduleError("add the schedule's id, which `!schedules` shows")
        name = own[0].schedule_id
    schedule = await store.lock_schedule(connection, name)
    is_admin = by_power and schedule is not None and schedule.room_id == command.room_id
    if schedule is None or not (is_admin or schedule.owner == command.sender):
        raise ScheduleError("you have no schedule with that id")
    return schedule


async def _list_room(connection: Connection, command: Mention) -> list[Schedule]:
    rows = await connection.fetch(SQL["in_room"], command.room_id, command.sender)
    return [Schedule.of(row) for row in rows]


async def _list_own(connection: Connection, command: Mention) -> list[Schedule]:
    schedules = await _list_room(connection, command)
    return [schedule for schedule in schedules if schedule.owner == command.sender]
