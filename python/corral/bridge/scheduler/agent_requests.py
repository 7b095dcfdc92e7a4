"""Apply the schedule requests in an agent's reply, in the transaction that stores the reply.

An agent affects only the conversation that it was asked in, and acts for the person who asked.
The room gets a notice for each request, whether it is applied or refused.
"""

import asyncio
import json
from collections.abc import Sequence
from datetime import datetime
from typing import Final

from corral.bridge.connection import Connection
from corral.bridge.context_keys import remove_branch
from corral.bridge.domain import Origin, ScheduleLimits
from corral.bridge.ledger.queue.jobs import Job
from corral.bridge.ledger.schedules import store, texts
from corral.bridge.ledger.schedules.budget_warning import warn_of_budget
from corral.bridge.ledger.schedules.schedule import Schedule, Source
from corral.bridge.ledger.schedules.store import SQL, Requester, ScheduleError
from corral.bridge.ports import Artifact
from corral.core.times.misreads import Notes, find_misreads
from corral.core.times.recurrence import Recurrence, RecurrenceError, parse_whole
from corral.core.wire.schedule_requests import SCHEDULE_KEY, SCHEDULE_REQUESTS_MAX, Context, Listed

LISTED_TEXT_MAX_CHARS: Final = 200


def split_requests(artifacts: Sequence[Artifact]) -> tuple[list[object], list[Artifact]]:
    """Return the requests, and the other artifacts."""
    requests: list[object] = []
    others = []
    for artifact in artifacts:
        data = artifact.data or b""
        # Only an artifact that contains the key is parsed.
        marked = artifact.structured and SCHEDULE_KEY.encode() in data
        part = json.loads(data) if marked else None
        if not isinstance(part, dict) or SCHEDULE_KEY not in part:
            others.append(artifact)
        elif isinstance(part[SCHEDULE_KEY], list):
            requests.extend(part[SCHEDULE_KEY])
        else:
            requests.append(part[SCHEDULE_KEY])
    return requests, others


async def apply_requests(
    job: Job, requests: Sequence[object], limits: ScheduleLimits, connection: Connection
) -> None:
    place = dict(await connection.fetchrow(SQL["of_job"], job.job_id))
    place["context_key"] = remove_branch(place["context_key"])
    by = Requester(Source.AGENT, **place)
    # The first request over the limit gets one notice for all the others.
    for number, request in enumerate(requests[: SCHEDULE_REQUESTS_MAX + 1]):
        try:
            if number == SCHEDULE_REQUESTS_MAX:
                raise ScheduleError(f"only a reply's first {number} requests are applied")
            text = await _apply_request(connection, job, by, request, limits)
        except (RecurrenceError, ScheduleError) as error:
            text = f"The agent's request about a schedule was not applied: {error}."
        await store.add_notice(connection, by, f"{job.job_id} {number}", text)


async def _apply_request(
    connection: Connection, job: Job, by: Requester, request: object, limits: ScheduleLimits
) -> str:
    """Return the text of the room's notice. Raises `RecurrenceError` or `ScheduleError`."""
    match request:
        case {"move": str(name), "when": str(when)}:
            timing, notes = await _parse_timing(connection, job, when, "", limits)
            schedule = await _lock_own(connection, job, by, name)
            schedule = await store.move_schedule(connection, schedule, timing, limits)
            text = f"The agent moved schedule `{name}`: {texts.format_timing(schedule)}."
        case {"when": str(when), "prompt": str(prompt), **rest}:
            timing, notes = await _parse_timing(connection, job, when, prompt, limits)
            quiet = rest.get("quiet") is True
            schedule = await store.create_schedule(
                connection, by, timing, prompt, limits, quiet=quiet
            )
            text = texts.format_created(schedule)
        case {"remove": str(name)}:
            schedule = await _lock_own(connection, job, by, name)
            await store.remove_schedule(connection, schedule, by.sender)
            return f"The agent removed schedule `{name}`."
        case _:
            raise ScheduleError("it needs `when` and `prompt`, `move` and `when`, or `remove`")
    return notes.add_to(text) + await warn_of_budget(connection, schedule, limits.budgets)


async def _parse_timing(
    connection: Connection, job: Job, when: str, prompt: str, limits: ScheduleLimits
) -> tuple[tuple[Recurrence, datetime], Notes]:
    # Otherwise a schedule could multiply, and a webhook's payload could install one.
    if not job.rules.may_schedule:
        raise ScheduleError("it can make or move one only in reply to a person's message")
    now = await connection.fetchval(SQL["now"])
    timing = await asyncio.to_thread(parse_whole, when, now, limits.time_zone)
    return timing, await asyncio.to_thread(find_misreads, when, prompt, now, limits.time_zone)


async def _lock_own(connection: Connection, job: Job, by: Requester, name: str) -> Schedule:
    schedule = await store.lock_schedule(connection, name)
    if schedule is None or not _belongs_to(schedule, by):
        raise ScheduleError("the person who asked has no such schedule here")
    if not _may_change(job, name):
        raise ScheduleError("without a person's message, it can end only its own schedule")
    return schedule


def _belongs_to(schedule: Schedule, by: Requester) -> bool:
    is_here = schedule.room_id == by.room_id and schedule.ghost == by.ghost
    return is_here and schedule.owner == by.sender


def _may_change(job: Job, name: str) -> bool:
    is_own_run = job.origin == Origin.SCHEDULE and job.origin_name == name
    return job.has_event or is_own_run


async def read_context(job: Job, limits: ScheduleLimits, connection: Connection) -> Context:
    """Return what the agent's tool needs. A webhook's run is shown no schedules."""
    rows = []
    if job.has_event or job.rules.acts_for_owner:
        rows = await connection.fetch(SQL["in_room"], job.room_id, job.sender)
    listed = [
        Listed(
            id=schedule.schedule_id,
            when=texts.format_timing(schedule),
            text=(schedule.prompt or "")[:LISTED_TEXT_MAX_CHARS],
            changeable=schedule.source != Source.CONFIG and _may_change(job, schedule.schedule_id),
        )
        for schedule in map(Schedule.of, rows)
        if schedule.ghost == job.ghost and schedule.owner == job.sender
    ]
    owned = await connection.fetchval(SQL["count_owned"], job.sender)
    return Context(
        time_zone=limits.time_zone,
        interval_min_s=limits.interval_min_s,
        from_message=job.rules.may_schedule,
        free=max(0, limits.per_user_max - owned),
        schedules=listed[: texts.LISTED_MAX],
    )
