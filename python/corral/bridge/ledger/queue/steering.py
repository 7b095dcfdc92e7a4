"""Ledger access for `!now`: mark a message for its sender's running turn, and word the notices."""

from enum import StrEnum
from typing import Any, Final, NamedTuple

from corral.bridge import ids
from corral.bridge.connection import Connection
from corral.bridge.context_keys import find_task
from corral.bridge.domain import RETRYABLE
from corral.bridge.incoming import Mention, NoticeKind, RoomNotice
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.queue import dependents, kinds, unprompted
from corral.bridge.ledger.queue.jobs import Job
from corral.core.chat.commands import COMMANDS, TAKEBACK
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/steering.sql")

OFFER: Final = "This waits for your running request. To try to hand it over at once, send `!now`."
ACCEPTED: Final = "Handed to the running request. A step that has begun may still finish."
UNKNOWN: Final = "The agent may have missed this."
STOPPED: Final = f"The request did not finish. {UNKNOWN}"
IN_RETRY: Final = "`!retry` includes it."
DECLINED: Final = "The agent could not take this during its turn. It is queued as a new request."
NOTHING_WAITS: Final = "You have no waiting message here. Send `!now` followed by your text."
NO_TURN: Final = "You have no running request in this conversation, so the message stays queued."
HAS_FILES: Final = "`!now` cannot hand over files, so the message stays queued."
ASKING: Final = "Answer the question first. This message stays queued."
ASIDE: Final = "Answer the question first. This follows only if you approve the rest of the work."
ASIDE_ANSWERED: Final = (
    "You wrote this during an approval, so it follows only when the approved work is done."
)
UNSEEN: Final = "You have a waiting message that the agent has not seen."
MAYBE_UNSEEN: Final = "The agent may not have read your correction yet."

_FOR_ANY_SENDER: Final = [command.name for command in COMMANDS if command.is_for_any_sender]


class Steering(StrEnum):
    """See sql/steering.sql."""

    WANTED = "wanted"
    SENT = "sent"
    DECLINED = "declined"
    ACCEPTED = "accepted"
    UNKNOWN = "unknown"


async def mark_request(connection: Connection, job_id: str, request: Mention) -> None:
    """Apply `!now TEXT` or an instant command. With nothing ahead of it, it simply runs."""
    row = await connection.fetchrow(SQL["find_turn"], job_id, _FOR_ANY_SENDER)
    if row is None or not row["is_queued"]:
        return
    refusal = await _mark_job(connection, job_id, row)
    if refusal and not request.summary.is_instant:
        text = _name_task(refusal, request.context_key)
        notice = RoomNotice.in_reply(NoticeKind.STEERING, request)  # it replaces an aside's hint
        await connection.execute(SQL["add_notice"], job_id, notice.notice_id, notice.kind, text)


async def mark_waiting(connection: Connection, command: RoomNotice, later: list[str]) -> None:
    """Apply a bare `!now`. If that succeeds, the message gets the reply."""
    job_id = await connection.fetchval(
        SQL["find_waiting"],
        command.sender,
        command.ghost,
        command.context_key,
        command.refers_to,
        later,
    )
    row = await connection.fetchrow(SQL["find_turn"], job_id, _FOR_ANY_SENDER)
    refusal = await _mark_job(connection, job_id, row) if row else NOTHING_WAITS
    text = _name_task(refusal, command.context_key) if refusal else None
    await connection.execute(SQL["set_reply"], command.notice_id, text)


def _name_task(text: str, context_key: str | None) -> str:
    """Begin a notice with its task's header, if it is about an issue task or a follow-up."""
    task = find_task(context_key)
    return f"{task.header} {text}" if task else text


async def _mark_job(connection: Connection, job_id: str, row: Any) -> str | None:
    """Mark the job as wanted, or return why not."""
    if row["is_aside"]:
        return ASIDE if row["is_asking"] else ASIDE_ANSWERED
    if row["turn_id"] is None:
        return NO_TURN
    if row["is_asking"] and not kinds.read_summary(row).is_instant:
        return ASKING
    if row["has_files"]:
        return HAS_FILES
    await connection.execute(SQL["want"], job_id, row["turn_id"])
    return None


class Facts(NamedTuple):
    """What decides whether a job may still be handed over."""

    age_s: float
    is_stopped: bool | None  # its turn; None while that runs
    follows_command: bool


class SteeringStore:
    """A worker's reads and writes. Each write is fenced by the generation of the job it changes."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger

    async def read_facts(self, job: Job) -> Facts:
        return Facts(**await self._ledger.fetchrow(SQL["read_facts"], job.job_id))

    async def mark_take_backs(self, turn: Job) -> None:
        """Mark each `!takeback` that waits behind the turn as wanted."""
        async with self._ledger.connection() as connection:
            await kinds.classify_old_jobs(connection)
            await connection.execute(SQL["want_take_back"], turn.job_id, TAKEBACK.name)

    async def mark_sent(self, job: Job) -> Job | None:
        """Commit the attempt. Return None if the job was edited or withdrawn meanwhile."""
        row = await self._ledger.fetchrow(SQL["prepare"], job.job_id, job.generation)
        return Job.of(row) if row else None

    async def record_task(self, job: Job, task_id: str) -> None:
        await self._ledger.execute(SQL["task_known"], job.job_id, job.generation, task_id)

    async def store_reply(self, job: Job, text: str, files: bytes | None) -> None:
        await self._ledger.execute(SQL["reply"], job.job_id, job.generation, text, files)

    async def settle_job(self, job: Job, outcome: Steering, text: str) -> None:
        """Commit the outcome together with its notice. A declined command just waits."""
        is_command = job.summary.is_instant
        if outcome is Steering.UNKNOWN and not is_command:
            text = await self._add_retry_offer(text, job.steers)
        text = _name_task(text, job.context_key)
        async with self._ledger.connection() as connection, connection.transaction():
            if job.queued_behind:
                await unprompted.lock_intake(connection)
            if outcome is Steering.DECLINED:
                row = await connection.fetchrow(
                    SQL["decline"], job.job_id, job.generation, ids.message(job.message_id)
                )
                is_canceled = row is not None and row["canceled_by"]
                kind = None if is_command or is_canceled else NoticeKind.STEERING
            else:
                kind = NoticeKind.COMMAND_REPLY if is_command else NoticeKind.NOW
                row = await connection.fetchrow(
                    SQL["finish"], job.job_id, job.generation, outcome, not is_command
                )
            if row and kind:
                notice_id = ids.room_notice(kind, f"{job.job_id} {job.generation}", job.ghost)
                await connection.execute(SQL["add_notice"], job.job_id, notice_id, kind, text)
            if job.queued_behind:
                await dependents.settle_messages(connection, job.queued_behind)

    async def warn_of_loss(self, turn: Job) -> None:
        """Reply to each correction of an unfinished turn. Agents drop those they have not read."""
        kind = NoticeKind.STEERING
        for (job_id,) in await self._ledger.fetch(SQL["accepted"], turn.job_id):
            notice_id = ids.room_notice(kind, job_id, turn.ghost)
            text = await self._add_retry_offer(STOPPED, turn.job_id)
            await self._ledger.execute(SQL["add_notice"], job_id, notice_id, kind, text)

    async def _add_retry_offer(self, text: str, turn_id: str | None) -> str:
        is_offered = await self._ledger.fetchrow(SQL["offers_retry"], turn_id, RETRYABLE)
        return f"{text} {IN_RETRY}" if is_offered else text

    async def describe_unseen(self, turn: Job) -> str:
        """Return a warning for the job's approval if the agent lacks a message of its asker."""
        row = await self._ledger.fetchrow(SQL["unseen"], turn.job_id)
        if row and row["is_queued"]:
            return UNSEEN
        if row and row["is_steered"]:
            return MAYBE_UNSEEN
        return ""
