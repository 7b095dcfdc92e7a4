"""Store and cancel the timed retries that continue a failed request without its sender."""

from datetime import datetime
from typing import Final

from corral.bridge.chat.continuation_rules import LATE_MAX, SAME_LIMIT_MS
from corral.bridge.connection import Connection
from corral.bridge.domain import Reason
from corral.bridge.incoming import Mention
from corral.bridge.ledger.schedules import store
from corral.bridge.ledger.schedules.schedule import Schedule, Source, StopReason
from corral.bridge.ledger.schedules.store import Requester
from corral.core.chat.commands import COMMANDS
from corral.core.sqlfiles import load_sql
from corral.core.times.recurrence import ONCE, Recurrence

SQL: Final = load_sql("corral.bridge", "sql/continuations.sql")
WITHDRAWN: Final = "I will not continue your request by myself. `!retry` repeats it."
DELETED: Final = "I will not continue your request, because a message of it was deleted."

_READ_OBSTACLE: Final = f"WITH {SQL['one_job']},\n{SQL['obstacles']}\n{SQL['read_obstacle']}"
_LIST_OBSOLETE: Final = f"WITH {SQL['stored_jobs']},\n{SQL['obstacles']}\n{SQL['list_obsolete']}"
_MOVING: Final = [command.name for command in COMMANDS if command.leaves_session]
_NO_REQUESTS: Final = (
    Reason.ANSWER_NOT_DELIVERED,
    Reason.ANSWER_UNCLEAR,
    Reason.MERGED,
    Reason.NOT_THE_ASKER,
    Reason.NOTHING_TO_RETRY,
    Reason.REDACTED,
    Reason.SENDER_NOT_ALLOWED,
)
# After a manual retry, nobody needs to be told.
_BECAUSE: Final = {
    "stopped": "it was stopped",
    "restored": "I was restored from a backup, or moved",
    "moved": "the conversation or its project has changed",
    "overtaken": "a later request has followed it",
    "late": "that is over an hour late",
}


async def has_obstacle(job_id: str, resets_at_ms: int, connection: Connection) -> bool:
    """Whether anything in the ledger speaks against continuing a job that is failing now."""
    obstacle = await connection.fetchval(
        _READ_OBSTACLE, _MOVING, _NO_REQUESTS, SAME_LIMIT_MS, job_id, resets_at_ms
    )
    return obstacle is not None


async def store_continuation(job_id: str, time_zone: str, connection: Connection) -> None:
    """Call this in the transaction that ends the job."""
    row = await connection.fetchrow(SQL["read_failed"], job_id)
    # A job that did no work may join its sender's continuation after the same usage limit.
    if row is None or await connection.fetchval(SQL["join"], job_id, SAME_LIMIT_MS):
        return
    place = dict(row)
    due_at: datetime = place.pop("continue_at")
    by = Requester(Source.COMMAND, **place)
    timing = (Recurrence(ONCE, time_zone), due_at)
    schedule = await store.insert_schedule(connection, by, timing, "!retry", seed=job_id)
    await connection.execute(SQL["mark_automatic"], schedule.schedule_id, job_id)


async def cancel_obsolete(connection: Connection) -> bool:
    """End the continuations that must not run any more. Return whether there were any."""
    rows = await connection.fetch(_LIST_OBSOLETE, _MOVING, _NO_REQUESTS, SAME_LIMIT_MS, LATE_MAX)
    for row in rows:
        text = None
        if because := _BECAUSE.get(row["obstacle"]):
            text = (
                f"I will not continue your request, because {because}. "
                "To repeat it anyway, reply to its notice with `!retry`."
            )
        await _end(connection, Schedule.of(row), text)
    return bool(rows)


async def withdraw(
    connection: Connection,
    room_id: str,
    sender: str | None,
    target: str | None,
    text: str | None = None,
) -> bool:
    """Cancel a sender's continuations, or that of the event `target`. Return whether any was."""
    job_ids = await connection.fetchval(SQL["withdraw"], room_id, sender, target)
    if not job_ids:
        return False
    for row in await connection.fetch(SQL["of_jobs"], job_ids):
        await _end(connection, Schedule.of(row), text)
    return True


async def prepare_claim(connection: Connection, job_id: str, retry: Mention) -> None:
    """Check a continuation again in its admission, where no other message can come between."""
    if retry.start_by_ms is not None:
        await connection.execute(SQL["mark_job"], job_id, retry.start_by_ms)
        await cancel_obsolete(connection)


async def count_retry(connection: Connection, job_id: str, retry: Mention) -> None:
    """Let the retry inherit the count of continuations. An automatic one adds to it."""
    await connection.execute(SQL["count"], job_id, retry.retry_of)


async def _end(connection: Connection, schedule: Schedule, text: str | None) -> None:
    name = schedule.schedule_id
    await store.end_schedules(connection, [name], StopReason.REQUESTED, "")
    if text:
        await store.add_notice(connection, schedule, f"{name} ended", text)
