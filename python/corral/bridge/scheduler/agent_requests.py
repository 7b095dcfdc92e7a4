"""Apply the schedule requests in an agent's reply, in the transaction that stores the reply.

An agent affects only the conversation that it was asked in, and acts for the person who asked.
The room gets a notice for each request, whether it is applied or refused.
"""

import asyncio
import json
from collections.abc import Sequence

from corral.bridge.connection import Connection
from corral.bridge.context_keys import remove_branch
from corral.bridge.domain import Origin, ScheduleLimits
from corral.bridge.ledger.jobs import Job
from corral.bridge.ports import Artifact
from corral.bridge.schedules import store, texts
from corral.bridge.schedules.schedule import Source
from corral.bridge.schedules.store import SQL, Requester, ScheduleError
from corral.core.recurrence import RecurrenceError, parse_whole
from corral.core.schedule_requests import SCHEDULE_KEY, SCHEDULE_REQUESTS_MAX


def split_requests(artifacts: Sequence[Artifact]) -> tuple[list[object], list[Artifact]]:
    """Return the requests, and the other artifacts."""
    requests: list[object] = []
    others = []
    for artifact in artifacts:
        data = artifact.data or b""
        marked = artifact.structured and SCHEDULE_KEY.encode() in data
        match json.loads(data) if marked else None:
            case dict(part) if SCHEDULE_KEY in part:
                given = part[SCHEDULE_KEY]
                requests += given if isinstance(given, list) else [given]
            case _:
                others.append(artifact)
    return requests, others


async def apply_requests(
    job: Job, requests: Sequence[object], limits: ScheduleLimits, connection: Connection
) -> None:
    place = dict(await connection.fetchrow(SQL["of_job"], job.job_id))
    place["context_key"] = remove_branch(place["context_key"])
    by = Requester(Source.AGENT, **place)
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
    match request:
        case {"when": str(when), "prompt": str(prompt), **rest}:
            # Otherwise a schedule could multiply, and a webhook's payload could install one.
            if not job.rules.may_schedule:
                raise ScheduleError("it can make one only in reply to a person's message")
            now = await connection.fetchval(SQL["now"])
            timing = await asyncio.to_thread(parse_whole, when, now, limits.time_zone)
            quiet = rest.get("quiet") is True
            created = await store.create_schedule(
                connection, by, timing, prompt, limits, quiet=quiet
            )
            return texts.format_created(created)
        case {"remove": str(name)}:
            schedule = await store.lock_schedule(connection, name)
            here = by.room_id, by.ghost, by.sender
            if schedule is None or (schedule.room_id, schedule.ghost, schedule.owner) != here:
                raise ScheduleError("the person who asked has no such schedule here")
            if not job.has_event and (job.origin, job.origin_name) != (Origin.SCHEDULE, name):
                raise ScheduleError("without a person's message, it can end only its own schedule")
            await store.remove_schedule(connection, schedule, by.sender)
            return f"The agent removed schedule `{name}`."
    raise ScheduleError("it needs `when` and `prompt`, or `remove`")
