"""Admit a label's event as a waiting task, a withdrawal or a notice, with the agent's cursor."""

from typing import Final, NamedTuple

from corral.bridge import ids
from corral.bridge.connection import Connection
from corral.bridge.incoming import NoticeKind
from corral.bridge.issues.blocker_watch import announce_wait
from corral.bridge.issues.chat_notices import add_notice
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.issue_tasks import blocker_texts, blockers, issue_texts, issues
from corral.bridge.ledger.issue_tasks.issues import Acceptance, IssueRequest, IssueTask
from corral.bridge.ledger.late_tasks import late
from corral.bridge.ledger.late_tasks.late import Result
from corral.bridge.ledger.queue import unprompted
from corral.bridge.ledger.schedules import store
from corral.bridge.ports import LateTask
from corral.core import logs
from corral.core.crashpoints import crashpoint, register
from corral.core.wire.issues import (
    DEFAULT_MODEL,
    Entry,
    IssueState,
    LabelEvent,
    LabelKind,
    Model,
    describe_assignees,
)

WRITTEN: Final = register("labels.event.written", "a label's event is not committed yet")
ADMITTED: Final = register("labels.event.admitted", "a label's event and the cursor are committed")

_REFUSALS: Final = {
    Acceptance.OPEN: "Issue {number}: its label starts nothing, because it is already taken.",
    Acceptance.OTHER_AGENT: "Issue {number}: its label starts nothing, because another agent has "
    f"taken it. {blocker_texts.offer_override('{number}')}",
    Acceptance.FULL: f"Issue {{number}}: its label starts nothing, because {issues.WAITING_MAX} "
    "tasks are waiting. Add the label anew later, or send `!issue {number}`.",
}

_log = logs.get("bridge.audit")


class OwnersChat(NamedTuple):
    """The direct chat of the person for whom labelled issues are done."""

    owner: str
    room_id: str
    plain: bool = False
    model: Model = DEFAULT_MODEL
    entry: Entry | None = None  # what the forge says about the issue, if the agent has looked


async def admit_event(
    ledger: Ledger, ghost: str, task: LateTask, event: LabelEvent, chat: OwnersChat | str
) -> Result:
    """Take the event once. `chat` is a reason if there is none. Raises `LedgerError`."""
    result = Result.ADMITTED
    async with unprompted.open_locked(ledger) as connection:
        await connection.execute(late.SQL["advance"], ghost, task.cursor)
        is_new = await _mark_seen(connection, ghost, event.id)
        is_new_sighting = await _mark_seen(connection, ghost, name_sighting(event))
        if not is_new:
            is_applied = is_new_sighting and await _apply_again(connection, ghost, event, chat)
            result = Result.ADMITTED if is_applied else Result.REPEATED
        elif event.kind is LabelKind.REMOVED:
            await _withdraw(connection, ghost, event)
        elif isinstance(chat, str):
            subject = f"issue {event.number}" if event.number else "several issues"
            await connection.execute(late.SQL["record_skip"], ghost, subject, chat)
            _log.warning("label skipped", agent=ghost, number=event.number, reason=chat)
            result = Result.SKIPPED
        elif event.kind is LabelKind.ADDED:
            await _accept(connection, ghost, event, chat, source=event.id)
        else:
            await _add_notice(connection, ghost, event, chat, task.notice)
        crashpoint(WRITTEN)
    crashpoint(ADMITTED)
    return result


def name_sighting(event: LabelEvent) -> str:
    """Return a name that differs each time that a renamed label goes or returns."""
    return f"{event.id} {event.sighting}".rstrip()


async def _mark_seen(connection: Connection, ghost: str, name: str) -> bool:
    """Return whether the name is new. Its record outlives the task and its job."""
    seen_key = ids.mention_key(f"label-event:{name}", ghost)
    return bool(await connection.fetchval(issues.SQL["mark_seen"], seen_key))


async def _apply_again(
    connection: Connection, ghost: str, event: LabelEvent, chat: OwnersChat | str
) -> bool:
    """Follow a label that goes or returns by being renamed. Return whether a task has changed.

    Only a task that was withdrawn before it began returns, and it replaces that one.
    """
    if event.kind is LabelKind.REMOVED:
        return await _withdraw(connection, ghost, event)
    issue = (ghost, event.repository, event.number)
    task_id = await connection.fetchval(issues.SQL["find_withdrawn"], *issue)
    if task_id is None or event.kind is not LabelKind.ADDED or isinstance(chat, str):
        return False
    if not await _accept(connection, ghost, event, chat, source=name_sighting(event)):
        return False
    await connection.execute(issues.SQL["delete_withdrawn"], task_id)
    text = f"Issue {event.number}: its task waits again, because its label is back."
    await _add_notice(connection, ghost, event, chat, text)
    return True


async def _accept(
    connection: Connection, ghost: str, event: LabelEvent, chat: OwnersChat, *, source: str
) -> bool:
    """Return whether the issue has got a task. If not, the owner is told why."""
    entry = chat.entry or Entry(number=event.number, state=IssueState.UNKNOWN)
    if entry.closing_pull:
        why = issue_texts.describe_closing_pull(entry.closing_pull)
        text = f"Issue {event.number}: its label starts nothing, because {why}."
        offer = blocker_texts.offer_override(event.number)
        await _add_notice(connection, ghost, event, chat, f"{text} {offer}")
        return False
    request = IssueRequest(
        source=source,
        ghost=ghost,
        project=event.project,
        repository=event.repository,
        number=event.number,
        owner=chat.owner,
        room_id=chat.room_id,
        plain=chat.plain,
        title=event.title,
        by_label=True,
        model=chat.model,
        has_comments=event.has_comments,
        handed_over_s=event.handed_over_s,
    )
    accepted = await issues.accept(connection, request)
    if refusal := _REFUSALS.get(accepted.verdict):
        await _add_notice(connection, ghost, event, chat, refusal.format(number=event.number))
    elif accepted.task:
        await _apply_entry(connection, accepted.task, entry)
    return not refusal


async def _apply_entry(connection: Connection, task: IssueTask, entry: Entry) -> None:
    """Name the people who have a new task's issue, and let it wait for its blockers."""
    if entry.assignees:
        assigned = describe_assignees(entry.assignees)
        text = f"Issue {task.number} gets a task by its label, and is {assigned}."
        await add_notice(connection, [task], f"assigned {task.task_id}", text)
    if entry.blockers:
        await announce_wait(connection, [await blockers.record(connection, task, entry)], "label")


async def _withdraw(connection: Connection, ghost: str, event: LabelEvent) -> bool:
    if task := await issues.withdraw(connection, ghost, event.repository, event.number):
        text = f"Issue {task.number}: its task is withdrawn, because its label was removed."
        chat = OwnersChat(task.owner, task.room_id)  # a moved task's is with its fallback
        await _add_notice(connection, task.ghost, event, chat, text)
    return task is not None


async def _add_notice(
    connection: Connection, ghost: str, event: LabelEvent, chat: OwnersChat, text: str
) -> None:
    """Queue a silent notice. It has the kind of a schedule's, which every release purges."""
    notice_id = ids.room_notice(NoticeKind.SCHEDULE, f"label {name_sighting(event)}", ghost)
    values = (notice_id, chat.room_id, ghost, chat.owner, None, text, False)
    await connection.execute(store.SQL["add_notice"], *values)
