"""Ledger access for conversations: links from events to agents, context resets and room notices."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any, Final

from corral.bridge import ids
from corral.bridge.chat.retry_choice import PastJob, find_candidates
from corral.bridge.connection import Connection
from corral.bridge.context_keys import ContextKey, add_branch, remove_branch
from corral.bridge.domain import RETRYABLE, ScheduleLimits
from corral.bridge.incoming import (
    RETRY_CONFIRMATIONS,
    SIDE_NOTES,
    Edit,
    Mention,
    NoticeKind,
    RoomNotice,
    pack_attachments,
)
from corral.bridge.ledger import background
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.issue_tasks import drops, issue_commands, issues, overview
from corral.bridge.ledger.queue import automatic_retries, dependents, kinds, steering
from corral.bridge.ledger.schedules import commands, edits, retries, store
from corral.bridge.ledger.transactions import pull_stops, stops
from corral.bridge.ledger.transactions.admission_plan import NewJob, Plan
from corral.core.chat.grammar import Kind
from corral.core.sqlfiles import load_sql
from corral.core.text import storable

SQL: Final = load_sql("corral.bridge", "sql/conversations.sql")
_INTAKE: Final = load_sql("corral.bridge", "sql/intake.sql")
_DEFAULT_LIMITS: Final = ScheduleLimits()
_NOT_COMMANDS: Final = (
    *SIDE_NOTES,
    NoticeKind.AGENT_REMOVED,
    NoticeKind.ASIDE,
    NoticeKind.AUTH_FAILED,
    NoticeKind.BEHIND_QUESTION,
    NoticeKind.DELAYED,
    NoticeKind.EDIT_TOO_LATE,
    NoticeKind.COMMAND_EDITED,
)


@dataclass(frozen=True, slots=True)
class Link:
    """An event that leads to an agent: a message of its ghost (`own`), or a thread's root."""

    event_id: str
    room_id: str
    ghost: str
    asker: str
    own: bool = False
    context_key: str | None = None
    request: str | None = None  # the event of a job that is still open
    unrecorded: bool = False  # the ghost may have sent an event that has no link yet
    asking: bool = False  # the job waits for an answer
    waiting_s: float | None = None  # age of a job that has not started
    question_event: str | None = None  # its latest question, once that is recorded
    choices: Sequence[str] = ()  # digests of that question's options
    job_id: str = ""
    input_generation: int = 0
    is_report: bool = False  # the job only posts late output
    awaits_retry: bool = False  # it is an automatic retry or a dependent message, and not queued
    events: Sequence[str] = ()  # further events that name it
    pull: str | None = None  # it is a message about a pull request that is still followed
    issue: str | None = None  # or about that task of `bridge_issues`
    task_key: str | None = None  # of the task's conversation that a reply to it continues
    is_issue_task: bool = False  # the job is an issue task's own, and no person's reply to it

    @property
    def answer_code(self) -> str:
        return ids.answer_code(self.job_id, self.input_generation)


class Conversations:
    """The queries that intake needs to decide whom a message addresses."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger

    async def links(self, event_ids: Collection[str], room_ids: Collection[str]) -> list[Link]:
        """Return the links of these events and of the rooms' open jobs, most relevant last."""
        rows = await self._ledger.fetch(SQL["links"], list(event_ids), list(room_ids))
        return [_parse_link(row) for row in rows]

    async def recipients(self, event_id: str, sender: str, room_id: str) -> dict[str, bool]:
        """Return the agents that got a message, each with whether the message still waits."""
        rows = await self._ledger.fetch(SQL["recipients"], event_id, sender, room_id)
        return {row[0]: row[1] for row in rows}

    async def find_commands(
        self, event_id: str, sender: str, room_id: str
    ) -> list[tuple[str, str]]:
        """Return the agents that got a message as a command, each with its notice's kind."""
        rows = await self._ledger.fetch(SQL["commands"], event_id, sender, room_id, _NOT_COMMANDS)
        return [(row["ghost"], row["kind"]) for row in rows]

    async def find_seen(self, event_id: str, ghosts: Sequence[str]) -> list[str]:
        """Return the agents that a message has reached in any way, however long ago."""
        keys = {ids.mention_key(event_id, ghost): ghost for ghost in ghosts}
        row = await self._ledger.fetchrow(_INTAKE["seen"], list(keys), [])
        return [keys[key] for key in row["seen"] or ()]

    async def latest_turn(self, room_id: str, ghost: str, anchor: str | None) -> Any:
        """Return the row of the last job that reached the agent, or None."""
        return await self._ledger.fetchrow(SQL["latest_turn"], room_id, ghost, anchor)

    async def find_retry_candidates(self, command: Mention, ghost: str | None) -> list[list[str]]:
        """Return the jobs that a `!retry` could mean, each with its follow-ups."""
        if named := await self.list_timed_jobs(command):  # an edit changes only the time
            return [named]
        rows = await self._ledger.fetch(
            SQL["past_jobs"],
            command.sender,
            command.room_id,
            ghost,
            command.reply_to,
            command.thread_root,
            RETRYABLE,
        )
        groups = find_candidates([PastJob(**row) for row in rows], is_reply=bool(command.reply_to))
        return [[job.job_id for job in group] for group in groups]

    async def list_timed_jobs(self, command: Mention) -> list[str]:
        """Return the jobs that a `!retry at` named when it was confirmed."""
        job_ids = await self._ledger.fetchval(SQL["timed_jobs"], command.event_id, command.sender)
        return job_ids or []

    async def read_requests(self, job_ids: Sequence[str]) -> Sequence[Any]:
        """Return the jobs in order, with the ids of their messages."""
        return await self._ledger.fetch(SQL["requests"], job_ids)

    async def read_unsent(self, job_ids: Sequence[str]) -> Sequence[Any]:
        """Likewise, the jobs that did not run because these had not finished."""
        rows = await self._ledger.fetch(dependents.SQL["list_unsent"], job_ids)
        return await self.read_requests([row["job_id"] for row in rows]) if rows else ()

    async def follows_offer(self, room_id: str, sender: str, reply_to: str | None) -> bool:
        """Whether a message replies to a hand-off's offer, or is the first since one."""
        return bool(await self._ledger.fetchval(SQL["follows_offer"], room_id, sender, reply_to))

    async def knows_room(self, room_id: str) -> bool:
        return bool(await self._ledger.fetchval(SQL["knows_room"], room_id))

    async def has_unaddressed(self, event_ids: list[str], ghost: str) -> bool:
        """Whether any of the events was no request, answer or command for the agent."""
        keys = [ids.mention_key(event_id, ghost) for event_id in event_ids]
        notices = [ids.room_notice("command", event_id, ghost) for event_id in event_ids]
        return bool(await self._ledger.fetchval(SQL["has_unaddressed"], keys, notices))

    async def undelivered(self, event_ids: list[str], within: timedelta) -> set[str]:
        """Return the events that no transaction contained during the last `within`."""
        rows = await self._ledger.fetch(SQL["undelivered"], event_ids, within)
        return {row["event_id"] for row in rows}


def _parse_link(row: Any) -> Link:
    link = Link(*row)
    return replace(link, context_key=remove_branch(link.context_key))


async def write(
    connection: Connection, plan: Plan, limits: ScheduleLimits = _DEFAULT_LIMITS
) -> None:
    """Store a plan's files, context keys, edits and notices, in the admission's transaction."""
    for job in plan.detailed:
        await _write_details(connection, job)
    for job_id, event_id in plan.dropped:
        await automatic_retries.drop_follow_up(connection, job_id, event_id)
    for edit in plan.edits:
        await _write_edit(connection, edit, plan)
    for control in plan.controls:
        if control.attachments:
            await connection.execute(
                SQL["control_attachments"], control.control_id, control.attachments
            )
    for notice in plan.notices:
        if await _add_notice(connection, notice):  # a redelivered command is not applied again
            await _name_jobs(connection, notice)
            await _apply(connection, notice, plan, limits)
    for stop in plan.bare_stops:
        await stops.report_remaining(connection, stop)


async def _write_details(connection: Connection, job: NewJob) -> None:
    request = job.mention
    await connection.execute(
        SQL["job_details"],
        job.job_id,
        pack_attachments(request.attachments),
        request.context_key,
        request.mergeable,
        request.plain,
        request.pull,
        request.issue,
    )
    if request.summary.kind is not Kind.REQUEST:
        await kinds.store_summary(connection, job.job_id, request.summary)
    # A refused retry is only a command, so it does not hide the failure.
    is_command = request.is_command or bool(request.retry_of and job.reason)
    flags = (is_command, request.separate, kinds.only_shows(request))
    if any(flags):
        await connection.execute(SQL["mark_standalone"], job.job_id, *flags)
    if request.retry_of and job.reason is None:
        await claim_retry(connection, job.job_id, request)
        await dependents.repeat_messages(connection, job.job_id, request.unsent)
        await automatic_retries.drop_obsolete(connection)


async def claim_retry(connection: Connection, job_id: str, request: Mention) -> None:
    """Make a pending job the only retry of its failed jobs, or else deny it."""
    await connection.execute(
        SQL["claim_retry"],
        job_id,
        request.retry_of,
        RETRYABLE,
        request.retry_with,
        request.retry_events or None,
    )


async def _add_notice(connection: Connection, notice: RoomNotice) -> bool:
    """Return False if the ledger already has the notice."""
    added = await connection.fetchval(
        SQL["add_notice"],
        notice.notice_id,
        str(notice.kind),
        notice.room_id,
        notice.ghost,
        notice.sender,
        notice.reply_to,
        notice.thread_root,
        notice.context_key,
        notice.any_agent,
    )
    if added and notice.body:
        await connection.execute(steering.SQL["set_reply"], notice.notice_id, notice.body)
    if added and notice.selection:
        await connection.execute(overview.SQL["select"], notice.notice_id, notice.selection)
    return bool(added)


async def _name_jobs(connection: Connection, notice: RoomNotice) -> None:
    """Record the jobs that a notice is about. A refused retry gets no confirmation."""
    named = notice.named_jobs
    if notice.command and notice.command.retry_of:
        named = (notice.command.retry_of, *notice.command.retry_with)
    if named:
        await connection.execute(SQL["name_jobs"], notice.notice_id, named)
    if notice.kind == NoticeKind.WITHDRAWN:
        await connection.execute(SQL["mark_withdrawn"], notice.notice_id, named)
    elif notice.kind in RETRY_CONFIRMATIONS:
        await connection.execute(SQL["drop_confirmation"], notice.notice_id)


async def _write_edit(connection: Connection, edit: Edit, plan: Plan) -> None:
    """Change the job's message. If that is not possible, plan the edit's fallback notice."""
    request = edit.mention
    message = (request.event_id, request.ghost)
    repeat_id = await connection.fetchval(dependents.SQL["find_repeat"], *message)
    job_id = repeat_id or ids.job(*message)
    await connection.execute(_INTAKE["lock_job"], job_id)
    is_applied = await connection.fetchval(
        _INTAKE["edit"],
        job_id,
        request.sender,
        storable(request.prompt),
        pack_attachments(request.attachments),
        edit.sent_ms,
        request.summary.kind.value,
        request.summary.names,
        request.separate,
        kinds.only_shows(request),
    )
    if is_applied or await automatic_retries.accept_edit(connection, request):
        plan.edited.append((job_id, edit.event_id))
    elif edit.otherwise:
        plan.notices.append(edit.otherwise)


async def _end_conversation(
    connection: Connection, key: str, notice: RoomNotice, plan: Plan
) -> None:
    """Move the conversation to a retired key, so that later messages start a new one."""
    retired_key = add_branch(key, notice.notice_id)
    later_jobs = _list_later_jobs(plan, notice)
    await connection.execute(SQL["retire_jobs"], key, notice.ghost, retired_key, later_jobs)
    await connection.execute(SQL["retire_context"], key, notice.ghost, retired_key)
    if notice.kind == NoticeKind.NEW:
        await connection.execute(SQL["add_predecessor"], key, notice.ghost, retired_key)
    await retries.end_with_conversation(connection, key, notice.ghost)
    thread_root = notice.thread_root or ContextKey.parse(key).thread_root or None
    owner = background.Owner(notice.room_id, notice.ghost, notice.sender, thread_root, key)
    await background.queue_stop(NoticeKind.END_LOOPS, retired_key, owner, connection)


def _list_later_jobs(plan: Plan, notice: RoomNotice) -> list[str]:
    """Return the transaction's new jobs that do not precede the notice's event."""
    return [job.job_id for job in plan.jobs if job.mention.position >= notice.position]


async def _apply_command(
    connection: Connection, notice: RoomNotice, command: Mention, limits: ScheduleLimits
) -> None:
    if notice.kind == NoticeKind.ISSUE:
        await issue_commands.store(connection, notice.notice_id, command)
    elif notice.kind == NoticeKind.DROP:
        await drops.store(connection, notice, command.text)
    elif notice.edited_ms is not None:
        await edits.apply_edit(connection, notice.notice_id, command, notice.edited_ms, limits)
    else:
        await commands.apply_command(
            connection, notice.notice_id, command, limits, by_power=notice.by_power
        )


async def _apply(
    connection: Connection, notice: RoomNotice, plan: Plan, limits: ScheduleLimits
) -> None:
    """Jobs are locked before contexts, in the same order as a worker locks them."""
    if notice.command:
        await _apply_command(connection, notice, notice.command, limits)
    elif notice.kind == NoticeKind.NOTHING_TO_CANCEL:
        await retries.cancel_retries(connection, notice)
    elif notice.kind == NoticeKind.PULL_STOP:
        await pull_stops.apply_stop(connection, notice)
    elif notice.kind == NoticeKind.ISSUE_STOP:
        await stops.stop_issue(connection, notice)
    elif notice.kind == NoticeKind.STOP_ALL:
        await stops.stop_all(connection, notice, _list_later_jobs(plan, notice))
    elif notice.kind == NoticeKind.NEW:
        await _end_conversation(connection, notice.context_key or notice.room_id, notice, plan)
    elif notice.kind == NoticeKind.NOW:
        await steering.mark_waiting(connection, notice, _list_later_jobs(plan, notice))
    elif notice.kind == NoticeKind.GUEST:
        await connection.execute(SQL["drop_predecessors"], notice.room_id, notice.ghost)
        later = _list_later_jobs(plan, notice)
        rows = await connection.fetch(SQL["open_contexts"], notice.room_id, notice.ghost, later)
        for row in rows:
            await _end_conversation(connection, row["key"], notice, plan)
        if not rows:  # there is nothing to announce
            await connection.execute(SQL["notice_done"], notice.notice_id, None)
    elif notice.kind == NoticeKind.MOVED:
        for statement in (
            SQL["move_jobs"],
            SQL["move_context"],
            SQL["move_predecessors"],
            store.SQL["move"],
            pull_stops.SQL["move"],
            issues.SQL["move"],
        ):
            await connection.execute(statement, notice.context_key, notice.ghost, notice.room_id)
