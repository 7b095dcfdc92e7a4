"""Store, start and drop the jobs that retry a failed request without its sender."""

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Any, Final

from corral.bridge import ids
from corral.bridge.chat import pull_texts
from corral.bridge.chat.retry_choice import NO_REQUESTS
from corral.bridge.chat.retry_policy import LATE, Event
from corral.bridge.connection import Connection
from corral.bridge.domain import Origin, Reason
from corral.bridge.incoming import Mention, NoticeKind, pack_attachments
from corral.bridge.ledger.queue import dependents, kinds
from corral.bridge.origins import ISSUE_ORIGINS, RULES_OF
from corral.core.chat.commands import COMMANDS
from corral.core.sqlfiles import load_sql
from corral.core.text import storable
from corral.core.wire.retry_limits import LATE_MAX

SQL: Final = load_sql("corral.bridge", "sql/automatic_retries.sql")

_REQUESTS: Final = load_sql("corral.bridge", "sql/conversations.sql")["requests"]
_DROP_FOLLOW_UP: Final = load_sql("corral.bridge", "sql/pulls.sql")["drop_retry"]
_PROSPECTS: Final = f"WITH {SQL['one_job']},\n{SQL['obstacles']}\n{SQL['read_prospects']}"
_WAITING: Final = f"WITH {SQL['stored_jobs']},\n{SQL['obstacles']}\n{SQL['list_waiting']}"
_MOVING: Final = [command.name for command in COMMANDS if command.leaves_session]
_BECAUSE: Final = {
    "retried": "you have retried it",
    "stopped": "it was stopped",
    "restored": "I was restored from a backup, or moved",
    "moved": "the conversation or its project has changed",
    "overtaken": "a later request has followed it",
    "unfinished": "the work before it has not finished",
    "late": LATE,
}


async def read_prospects(
    job_id: str, cause: Event, connection: Connection, failed_ms: int | None = None
) -> tuple[timedelta, str | None]:
    """Return the age of a failing job's request, and what speaks against its retry."""
    row = await connection.fetchrow(
        _PROSPECTS, _MOVING, NO_REQUESTS, job_id, cause is Event.KILL, failed_ms
    )
    return row["age"], _BECAUSE.get(row["obstacle"])


async def has_retry(first_job: str, ghost: str, connection: Connection) -> bool:
    """Whether a retry of this task is planned, waits or runs."""
    return bool(await connection.fetchval(SQL["has_retry"], first_job, ghost))


async def release_pulls(failed_id: str, first_job: str, ghost: str, connection: Connection) -> None:
    """Tell the runner that a failure gets no retry, unless its task has another one."""
    if not await has_retry(first_job, ghost, connection):
        await connection.execute(SQL["release_pulls"], failed_id)


async def is_announced(job_id: str, kind: str, connection: Connection) -> bool:
    """Whether the job's sender has since been told of an own turn's retry after such a failure."""
    return bool(await connection.fetchval(SQL["is_announced"], job_id, kind))


async def store(failed_id: str, due_at: datetime, connection: Connection) -> None:
    """Call this in the transaction that ends the failed job."""
    request = await connection.fetchrow(_REQUESTS, [failed_id])
    if request is None:
        return
    job_id = ids.automatic_retry(failed_id)
    await connection.execute(
        SQL["store"], failed_id, job_id, ids.message(job_id), due_at, request["events"]
    )


async def adopt_schedules(connection: Connection) -> None:
    """Turn the retries that release 0.7 has stored as schedules into jobs. Needs a transaction."""
    for failed_id, due_at in await connection.fetch(SQL["take_schedules"]):
        await store(failed_id, due_at, connection)


async def list_waiting(connection: Connection) -> Sequence[Any]:
    """Return the waiting retries in order, each with `is_due` and any `obstacle`."""
    return await connection.fetch(_WAITING, _MOVING, NO_REQUESTS, LATE_MAX)


async def drop_obsolete(connection: Connection) -> list[Any]:
    """End the waiting retries that must not run, and return the others. Needs the intake lock."""
    await connection.execute(SQL["lock_waiting"])
    waiting = []
    for row in await list_waiting(connection):
        obstacle = row["obstacle"]
        if obstacle is None:
            waiting.append(row)
        elif obstacle == "retried":  # that has its own confirmation
            await connection.execute(SQL["end"], row["job_id"], Reason.CANCELED, obstacle)
        elif obstacle in ("restored", "late"):
            await give_up(connection, row, _BECAUSE[obstacle])
        else:
            await _cancel(connection, row, _BECAUSE[obstacle])
    await dependents.settle_messages(connection)
    return waiting


async def give_up(connection: Connection, retry: Any, because: str) -> None:
    """End a waiting retry that no person has cancelled. Its failure now concerns the operator."""
    await _cancel(connection, retry, because, notify=True)
    await connection.execute(SQL["reopen_failure"], retry["failed_job"])


async def _cancel(
    connection: Connection, retry: Any, because: str, *, notify: bool = False
) -> None:
    job_id = retry["job_id"]
    if retry["origin"] == Origin.PULL:  # as a job, its notice is posted only in its home
        text = pull_texts.format_dropped_retry(retry["origin_name"], because)
        await connection.execute(_DROP_FOLLOW_UP, job_id, text, notify)
        return
    text = (
        f"I will not continue your request, because {because}. "
        "To repeat it anyway, reply to this notice with `!retry`."
    )
    if retry["origin"] in ISSUE_ORIGINS:  # the summary notifies
        header = RULES_OF[retry["origin"]].header.format(name=retry["origin_name"])
        text = f"{header} {text}"
        notify = False
    notice_id = ids.room_notice(NoticeKind.SCHEDULE, job_id, retry["ghost"])
    await connection.execute(SQL["end"], job_id, Reason.CANCELED, because)
    await connection.execute(SQL["release_pulls"], job_id)
    await connection.execute(
        SQL["add_notice"], job_id, notice_id, text, [retry["failed_job"]], notify
    )


async def enqueue(connection: Connection, retries: Sequence[Any], request: Mention) -> None:
    """Let the first of `retries` run `request`, which may include the messages of the others."""
    head, *followers = retries
    job_id = head["job_id"]
    files = pack_attachments(request.attachments)
    await connection.execute(SQL["enqueue"], job_id, storable(request.prompt), files, LATE_MAX)
    await kinds.store_summary(connection, job_id, request.summary)
    for follower in followers:
        if follower["failed_job"] in request.retry_with:
            cause = f"job {job_id} has its message"
            await connection.execute(SQL["end"], follower["job_id"], Reason.MERGED, cause)


async def drop_follow_up(connection: Connection, job_id: str, event_id: str) -> None:
    """Take one message out of a waiting retry. Needs the intake lock."""
    await connection.execute(SQL["drop_follow_up"], job_id, event_id)
    notice_id = ids.room_notice(NoticeKind.SCHEDULE, event_id, job_id)
    text = "When I continue, I will leave out the message that you have withdrawn."
    await connection.execute(SQL["add_notice"], job_id, notice_id, text, [], False)


async def accept_edit(connection: Connection, message: Mention) -> bool:
    """Whether a retry is still to read the message, and so will have its new text."""
    arguments = (message.event_id, message.ghost, message.sender)
    return bool(await connection.fetchval(SQL["accept_edit"], *arguments))
