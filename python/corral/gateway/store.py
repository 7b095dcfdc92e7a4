"""SQLite transactions and queries for tasks.

Functions that take a connection run inside the writer's transaction. Every state change is guarded
by the state and generation that the same transaction read.
"""

import contextlib
import sqlite3
from collections.abc import Iterator, Mapping
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from corral.core.errors import CorralError, GuardError
from corral.core.failures import texts
from corral.core.failures.kinds import Leftover
from corral.core.sqlite import SqliteReader, SqliteWriter, migrations
from corral.core.sqlite.files import Schema
from corral.core.text import join_paragraphs
from corral.core.wire import costs, push_line, status_facts
from corral.core.wire.status_facts import Failure, StatusFacts
from corral.core.wire.waits import NOT_STARTED_OUTCOME, STARTED, Stopped, Wait
from corral.gateway import domain
from corral.gateway.attachments import join_encoded
from corral.gateway.domain import Answer, Delivery, Limits, Send, State, Task
from corral.gateway.errors import (
    InvalidParamsError,
    MessageConflictError,
    NotTheAskerError,
    QuestionExpiredError,
    TaskNotCancelableError,
    TaskNotFoundError,
    TasksFullError,
    UnsupportedOperationError,
)
from corral.gateway.task_rows import (
    SQL,
    error_ids,
    fetch_all,
    fetch_one,
    task_from_rows,
    transition,
)
from corral.gateway.task_rows import task_row as task_row  # noqa: PLC0414  re-exported

APPLICATION_ID: Final = 0x4741_5445  # identifies a gateway database; never change it
MIGRATIONS: Final = migrations("corral.gateway")
SCHEMA: Final = Schema(APPLICATION_ID, tuple(MIGRATIONS))
_BATCH_BYTES: Final = 1024 * 1024  # a batch of deliveries ends once it has this size
_NO_FINGERPRINT: Final = bytes(32)  # for the agent's messages, and a late task's hidden one
HISTORY_ATTACHMENTS_MAX_BYTES: Final = 64 * 1024  # larger ones are left out of a task's history
SMALL_MESSAGE_MAX_BYTES: Final = 32 * 1024  # these do not count against `inbox_max_bytes`
# cowboy deduplicates for at least 24 hours. An older message could start the agent again.
REPUBLISH_MAX_AGE_MS: Final = 23 * 3_600_000
# A page token is the decimal number _TOKEN_BASE + changed_at_ms * _ROW_IDS + row id.
_TOKEN_BASE: Final = 10**27
_ROW_IDS: Final = 10**12
_STOP_REQUESTED: Final = "requested"
_EXPIRED: Final = "expired"


@dataclass(frozen=True, slots=True)
class Caller:
    """The authenticated client and the agent that it addresses."""

    client: str
    agent: str
    key: bytes = field(default=b"", repr=False, compare=False)  # derived from its token


@dataclass(frozen=True, slots=True)
class Page:
    """A page of tasks, the next page's token ("" if none) and the total count."""

    tasks: tuple[Task, ...]
    next_token: str
    total: int


@dataclass(frozen=True, slots=True)
class TaskFilter:
    """Filters for a task listing. `before` is the previous page's token, as a number."""

    count: int
    before: int = 2**62
    context_id: str | None = None
    state: State | None = None
    since_ms: int = 0
    attachments: bool = False


def open_writer(path: Path) -> SqliteWriter:
    return SqliteWriter(path, application_id=APPLICATION_ID, migrations=MIGRATIONS)


# ---- client requests ------------------------------------------------------------------------


def send(
    conn: sqlite3.Connection, caller: Caller, message: Send, limits: Limits, now_ms: int
) -> str:
    """Store a message and return its task id. A resent message returns its existing task.

    Raises `MessageConflictError` or `TasksFullError`. A follow-up may also raise
    `TaskNotFoundError`, `UnsupportedOperationError` or `InvalidParamsError`.
    """
    plain = domain.fingerprint(caller.agent, message)
    fingerprint = domain.seal_fingerprint(plain, caller.key)
    key = {"client": caller.client, "message_id": message.message_id}
    stored = fetch_one(conn, "message_of", key)
    if stored is not None:
        if not domain.matches_fingerprint(bytes(stored["fingerprint"]), plain, caller.key):
            raise MessageConflictError("the message id was used for another message", ids=dict(key))
        return str(stored["task_id"])
    if message.task_id is not None:
        row = _answer_question(conn, caller, message, now_ms)
    else:
        row = _create_task(conn, caller, message, limits, now_ms)
    chat = domain.scope_chat(caller.client, message.chat)
    if chat.lineage:
        chat = replace(chat, lineage=_find_channel(conn, caller, chat.lineage))
    if chat.conversations:
        channels = tuple(_find_channel(conn, caller, context) for context in chat.conversations)
        chat = replace(chat, conversations=channels)
    values = key | {
        "task": row["id"],
        "role": "user",
        "fingerprint": fingerprint,
        "text": message.text,
        "user": message.user,
        "traceparent": message.traceparent,
        "approval": row["approval"],
        "chat": chat.encode(),
        "now_ms": now_ms,
    }
    attached = join_encoded(message.attachments, message.schedule_context)
    message_row = _insert_message(conn, values, attached)
    delivery = {"task": row["id"], "kind": "message", "message": message_row}
    conn.execute(SQL["insert_delivery"], delivery)
    return str(row["task_id"])


def _create_task(
    conn: sqlite3.Connection, caller: Caller, message: Send, limits: Limits, now_ms: int
) -> sqlite3.Row:
    open_tasks = fetch_all(conn, "count_open", asdict(caller))[0]["open"]
    if fetch_all(conn, "is_full", {"tasks_max": limits.tasks_max})[0]["full"]:
        raise TasksFullError(
            f"stored task limit reached ({limits.tasks_max}, GATEWAY_TASKS_MAX)",
            hint="retry after old tasks have expired",
        )
    if open_tasks >= limits.open_tasks_max:
        raise TasksFullError(
            f"open task limit reached ({limits.open_tasks_max}, GATEWAY_OPEN_TASKS_MAX)",
            hint=f"retry after a task of {caller.agent} has finished",
        )
    task_id = domain.task_id(caller.client, message.message_id)
    context_id = message.context_id or domain.context_id(caller.client, message.message_id)
    values = {
        "task_id": task_id,
        "agent": caller.agent,
        "client": caller.client,
        "context_id": context_id,
        "channel": _find_channel(conn, caller, context_id),
        "now_ms": now_ms,
    }
    conn.execute(SQL["insert_task"], values)
    return task_row(conn, task_id)


def _find_channel(conn: sqlite3.Connection, caller: Caller, context_id: str) -> str:
    """A context from before channels were scoped by client keeps its id as its channel."""
    context = {"agent": caller.agent, "client": caller.client, "context_id": context_id}
    if fetch_one(conn, "unscoped_channel", context) is not None:
        return context_id
    return domain.channel(caller.client, context_id)


def create_late_task(
    conn: sqlite3.Connection, task_id: str, followed: sqlite3.Row, answer: Answer, now_ms: int
) -> sqlite3.Row:
    """Create a task beside `followed`. No limit applies: refusing it would block the outbox."""
    values = {name: followed[name] for name in ("agent", "client", "context_id", "channel")}
    conn.execute(SQL["insert_task"], values | {"task_id": task_id, "now_ms": now_ms})
    row = task_row(conn, task_id)
    hidden = {
        "task": row["id"],
        "client": "",
        "role": "user",
        "message_id": answer.entry_key,
        "user": answer.user,
        "now_ms": now_ms,
    }
    _insert_message(conn, hidden, b"")
    return row


def _answer_question(
    conn: sqlite3.Connection, caller: Caller, message: Send, now_ms: int
) -> sqlite3.Row:
    """Check that the message may answer, and resubmit the task. Return its earlier row."""
    row = _own_task_row(conn, caller, message.task_id or "")
    if message.context_id not in {None, row["context_id"]}:
        raise InvalidParamsError("the task belongs to another context", ids=error_ids(row))
    if row["state"] != State.INPUT_REQUIRED:
        raise UnsupportedOperationError("the task is not waiting for input", ids=error_ids(row))
    question_id = domain.status_id(row["task_id"], row["generation"])
    if message.in_reply_to not in {"", question_id} or _has_expired(row, now_ms):
        raise QuestionExpiredError("that question is no longer open", ids=error_ids(row))
    if row["approval"] and message.user != _newest_message(conn, row)["user"]:
        raise NotTheAskerError("only the user who made the request can answer", ids=error_ids(row))
    transition(conn, row, State.SUBMITTED, "", now_ms)
    return row


def _has_expired(row: sqlite3.Row, now_ms: int) -> bool:
    return row["expires_at_ms"] is not None and row["expires_at_ms"] <= now_ms


def cancel(conn: sqlite3.Connection, caller: Caller, task_id: str, now_ms: int) -> None:
    """Cancel a task. Raises `TaskNotFoundError` or `TaskNotCancelableError`."""
    row = _own_task_row(conn, caller, task_id)
    if not domain.can_transition(State(row["state"]), State.CANCELED):
        raise TaskNotCancelableError(f"the task is {row['state']}", ids=error_ids(row))
    end_task(conn, row, State.CANCELED, "", now_ms)


def end_task(
    conn: sqlite3.Connection, row: sqlite3.Row, state: State, text: str, now_ms: int
) -> None:
    """Finish a task without the agent: drop unsent messages, and cancel those possibly sent."""
    untaken = conn.execute(SQL["delete_untaken"], {"task": row["id"]}).rowcount
    messages = fetch_all(conn, "messages", _history_query(row))
    # None of its messages can have reached the agent.
    is_unsent = untaken >= len(messages)
    if is_unsent and state is State.FAILED:
        _fail_stopped(conn, row, Stopped(started=False), now_ms)
        return
    notice = _EXPIRED if state is State.FAILED else ""
    transition(conn, row, state, text, now_ms, notice)
    if is_unsent:
        _record_stop(conn, row, Stopped(started=False))
        return
    _queue_cancellation(conn, row)
    if not untaken and row["state"] != State.INPUT_REQUIRED:  # a turn has yet to report its end
        conn.execute(SQL["expect_cost"], {"task": row["id"]})


def request_stop(conn: sqlite3.Connection, row: sqlite3.Row, now_ms: int) -> bool:
    """Cancel an overdue task's turn, and leave the task open for cowboy to say what was done.

    Return False if that was already tried, or if cowboy has never reported on the turn.
    """
    if row["state"] != State.WORKING or row["stop"] or row["phase"] in {"", Wait.INBOX}:
        return False
    conn.execute(SQL["request_stop"], {"task": row["id"], "now_ms": now_ms})
    _queue_cancellation(conn, row)
    return True


def _queue_cancellation(conn: sqlite3.Connection, row: sqlite3.Row) -> None:
    conn.execute(SQL["insert_delivery"], {"task": row["id"], "kind": "cancel", "message": None})


def _fail_stopped(
    conn: sqlite3.Connection, row: sqlite3.Row, stopped: Stopped, now_ms: int, pushes: str = ""
) -> None:
    if stopped.started:
        text = join_paragraphs(domain.UNANSWERED, stopped.actions, pushes)
        transition(conn, row, State.FAILED, text, now_ms, _EXPIRED)
    else:
        transition(conn, row, State.FAILED, domain.UNSTARTED, now_ms, NOT_STARTED_OUTCOME)
    _record_stop(conn, row, stopped)


def _record_stop(
    conn: sqlite3.Connection, row: sqlite3.Row, stopped: Stopped, facts: str = ""
) -> None:
    stop = STARTED if stopped.started else NOT_STARTED_OUTCOME
    values = {"task": row["id"], "stop": stop, "actions": stopped.actions, "facts": facts}
    conn.execute(SQL["record_stop"], values)


def _describe_stop(conn: sqlite3.Connection, row: sqlite3.Row, answer: Answer) -> Stopped:
    """Widen the report on a turn to its task, which has run if it ever asked a question."""
    stopped = answer.stopped or Stopped(started=True)
    has_earlier_turn = len(fetch_all(conn, "messages", _history_query(row))) > 1
    return Stopped(stopped.started or has_earlier_turn, domain.storable(stopped.actions))


# ---- publishing and agent replies -------------------------------------------------------------


def has_deliveries(conn: sqlite3.Connection) -> bool:
    """Whether any agent has a delivery that is not marked as published."""
    return fetch_one(conn, "any_delivery", {}) is not None


def take_deliveries(
    conn: sqlite3.Connection, agent: str, count: int, inbox_max_bytes: int = domain.INBOX_MAX_BYTES
) -> list[Delivery]:
    """Return the next deliveries, and mark them as possibly sent.

    A delivery is returned again until it is marked as published, so publishing must be idempotent.
    """
    rows = []
    size = 0
    for row in _publishable(conn, agent, inbox_max_bytes):
        rows.append({"delivery": row["id"]})
        size += row["bytes"]
        if len(rows) >= count or size >= _BATCH_BYTES:
            break
    conn.executemany(SQL["take_delivery"], rows)
    return [_load_delivery(conn, fetch_all(conn, "delivery", key)[0]) for key in rows]


def _publishable(conn: sqlite3.Connection, agent: str, max_bytes: int) -> Iterator[sqlite3.Row]:
    """Yield the deliveries that were possibly sent, then those for which the inbox has room.

    A large message waits while the agent's unanswered ones fill `max_bytes`. Later tasks of its
    channel wait behind it. Cancellations and small answers do not: the agent may wait for them.
    """
    cursor = conn.cursor()
    cursor.row_factory = sqlite3.Row
    used = 0
    for row in cursor.execute(SQL["deliveries"], {"agent": agent, "taken": 1}):
        used += row["bytes"]
        yield row
    counted = False
    waiting_channels = set()
    for row in cursor.execute(SQL["deliveries"], {"agent": agent, "taken": 0}):
        if row["kind"] == "message" and not row["follow_up"] and row["channel"] in waiting_channels:
            continue
        if row["bytes"] > SMALL_MESSAGE_MAX_BYTES:
            if not counted:
                used += fetch_all(conn, "unanswered_bytes", {"agent": agent})[0]["bytes"]
                counted = True
            if used >= max_bytes:
                waiting_channels.add(row["channel"])
                continue
            used += row["bytes"]
        yield row


def requeue_lost(conn: sqlite3.Connection, agent: str, last_id: str, now_ms: int) -> int:
    """Queue again what was published after `last_id`, the newest entry that Redis remembers.

    An empty id means that Redis remembers none. Return the number of new deliveries.
    """
    since_ms = now_ms - REPUBLISH_MAX_AGE_MS
    values = {"agent": agent, "last_id": _sortable(last_id), "since_ms": since_ms}
    names = ("requeue_messages", "requeue_cancels")
    return sum(conn.execute(SQL[name], values).rowcount for name in names)


def _sortable(entry_id: str) -> str:
    """Pad a stream id, so that SQLite can compare it as text."""
    if not entry_id:
        return ""
    return "-".join(part.zfill(20) for part in entry_id.split("-"))


def _load_delivery(conn: sqlite3.Connection, row: sqlite3.Row) -> Delivery:
    owner = task_row(conn, row["task_id"])
    task = task_from_rows(owner, fetch_all(conn, "messages", _history_query(owner)))
    newest = entry_key_of(_newest_message(conn, owner))
    message_id = row["message_id"]
    key = {"task": owner["id"], "role": "user", "message_id": message_id}
    attached = fetch_one(conn, "attachments", key)
    return Delivery(
        key=row["id"],
        task=task,
        kind=row["kind"],
        entry_key=_derive_entry_key(task.client, task.task_id, message_id),
        message_key=newest,
        text=row["text"] or "",
        user=row["user"] or "",
        traceparent=row["traceparent"] or "",
        attachments=attached["items"] if attached else b"",
        approval=row["approval"] or "",
        chat=row["chat"] or "",
    )


def unrecorded_keys(conn: sqlite3.Connection, agent: str) -> frozenset[str]:
    """Return the entry keys of deliveries that were taken but are not yet marked as published."""
    rows = fetch_all(conn, "taken", {"agent": agent})
    return frozenset(
        _derive_entry_key(row["client"], row["task_id"], row["message_id"]) for row in rows
    )


def _derive_entry_key(client: str, task_id: str, message_id: str | None) -> str:
    """A delivery without a message is a cancellation."""
    return domain.entry_key(client, message_id) if message_id else domain.cancel_key(task_id)


def entry_key_of(message: Mapping[str, Any] | sqlite3.Row) -> str:
    """Return cowboy's name for a user's message. A late task's hidden one has no client."""
    client = message["client"]
    message_id = str(message["message_id"])
    return domain.entry_key(client, message_id) if client else message_id


def _newest_message(conn: sqlite3.Connection, row: sqlite3.Row) -> sqlite3.Row:
    return fetch_all(conn, "newest_message", {"task": row["id"]})[0]


def mark_published(
    conn: sqlite3.Connection, delivery: Delivery, now_ms: int, entry_id: str = ""
) -> None:
    """Record that a delivery is in the inbox. `GuardError` if that was already recorded."""
    row = task_row(conn, delivery.task.task_id)
    if conn.execute(SQL["delete_delivery"], {"delivery": delivery.key}).rowcount != 1:
        raise GuardError("the delivery no longer exists", ids=error_ids(row))
    size = len(delivery.text.encode()) + len(delivery.attachments)
    values = {
        "task": row["id"],
        "entry_id": _sortable(entry_id),
        "kind": delivery.kind,
        "bytes": size if size > SMALL_MESSAGE_MAX_BYTES else 0,
    }
    conn.execute(SQL["record_entry"], values)
    if delivery.kind == "message" and row["state"] == State.SUBMITTED:
        transition(conn, row, State.WORKING, "", now_ms, phase=Wait.INBOX)


def apply_answer(conn: sqlite3.Connection, answer: Answer, now_ms: int) -> bool:
    """Apply an outbox entry at most once. Return whether it changed the task.

    Only an entry for the newest message of one of that agent's tasks has an effect.
    """
    seen = {"agent": answer.agent, "outbox_id": answer.outbox_id, "now_ms": now_ms}
    if conn.execute(SQL["insert_answer"], seen).rowcount == 0:
        return False
    row = fetch_one(conn, "task", {"task_id": answer.task_id})
    if row is None or row["agent"] != answer.agent:
        return False
    newest_id = _newest_message(conn, row)["message_id"]
    if answer.entry_key != domain.entry_key(row["client"], newest_id):
        return False
    return apply_to_task(conn, row, answer, now_ms)


async def probe(writer: SqliteWriter, reader: SqliteReader) -> None:
    """Write a page and read it back, as a send does. No data changes."""
    row = {"agent": "", "outbox_id": "", "now_ms": 0}

    def insert_and_delete(conn: sqlite3.Connection) -> None:
        conn.execute(SQL["insert_answer"], row)
        conn.execute(SQL["delete_answer"], row)

    await writer.submit(insert_and_delete)
    await reader.fetch(SQL["answer"], row)


def apply_to_task(conn: sqlite3.Connection, row: sqlite3.Row, answer: Answer, now_ms: int) -> bool:
    """Apply a reply, a notice or progress. Return whether it changed the task."""
    is_progress = answer.state is State.WORKING
    if is_progress and answer.approval:
        return _close_withdrawn_question(conn, row, answer.approval, now_ms)
    has_grown = _record_task_cost(conn, row, answer)
    is_accepted = domain.accepts(State(row["state"]), answer.state)
    settles_cost = row["cost_pending"] or (is_accepted and answer.cost_micros)
    if settles_cost and not is_progress:
        conn.execute(SQL["add_cost"], {"task": row["id"], "cost_micros": answer.cost_micros})
    if not is_accepted:
        _record_unaccepted(conn, row, answer, now_ms)
        return False
    if row["stop"] == _STOP_REQUESTED:
        if is_progress:
            return False
        if answer.state in {State.CANCELED, State.INPUT_REQUIRED}:  # the question is withdrawn
            stopped = _describe_stop(conn, row, answer)
            pushes = push_line.find_report(answer.text, status_facts.decode(answer.facts).failure)
            _fail_stopped(conn, row, stopped, now_ms, pushes)
            return True
    if answer.phase:
        if _apply_phase(conn, row, answer, now_ms):
            return True
        if has_grown:  # a new generation tells the subscribers
            conn.execute(SQL["change_wait"], {"task": row["id"], "phase": answer.phase})
        return has_grown
    _store_answer(conn, row, answer, now_ms)
    return True


def _record_task_cost(conn: sqlite3.Connection, row: sqlite3.Row, answer: Answer) -> bool:
    """Keep the greatest total, even after the task's end. Return whether it has changed."""
    if answer.task_cost is None:
        return False
    known = costs.decode(row["task_cost"])
    greatest = costs.keep_greatest(known, answer.task_cost)
    if greatest == known:
        return False
    conn.execute(SQL["record_task_cost"], {"task": row["id"], "task_cost": greatest.encode()})
    return True


def _record_unaccepted(
    conn: sqlite3.Connection, row: sqlite3.Row, answer: Answer, now_ms: int
) -> None:
    """Note how the turn ended, although the task's state no longer changes."""
    if answer.stopped and row["cost_pending"]:
        _record_stop(conn, row, _describe_stop(conn, row, answer), answer.facts)
    elif _has_outrun_cancellation(row, answer):
        _record_overtaken_result(conn, row, answer)
    if answer.state is not State.WORKING:
        values = {"task": row["id"], "state": answer.state.value, "now_ms": now_ms}
        conn.execute(SQL["insert_late"], values)


def _has_outrun_cancellation(row: sqlite3.Row, answer: Answer) -> bool:
    """Whether the turn of a cancelled task ended before cowboy got the cancellation."""
    is_awaited = row["state"] == State.CANCELED and bool(row["cost_pending"])
    return is_awaited and answer.state is not State.WORKING


def _record_overtaken_result(conn: sqlite3.Connection, row: sqlite3.Row, answer: Answer) -> None:
    """Keep what stays true of a result that no client gets, because its task was cancelled."""
    pushes = push_line.find_report(answer.text, status_facts.decode(answer.facts).failure)
    if answer.state is State.COMPLETED:
        stopped = Stopped(started=True, actions=texts.LEFTOVERS[Leftover.TOO_LATE])
        failure = Failure(leftovers=Leftover.TOO_LATE, pushes=pushes)
        _record_stop(conn, row, stopped, StatusFacts(failure).encode())
    elif pushes:
        _record_stop(conn, row, Stopped(started=True), StatusFacts(Failure(pushes=pushes)).encode())


def _apply_phase(conn: sqlite3.Connection, row: sqlite3.Row, answer: Answer, now_ms: int) -> bool:
    """Apply a report of a wait or of the start. cowboy repeats them."""
    phase = answer.phase
    is_published = row["state"] == State.WORKING
    if is_published and row["phase"] == phase and not row["notice"]:
        return False
    if is_published and phase != STARTED and row["phase"] != STARTED:
        # Unlike a transition, this does not renew the timeout.
        conn.execute(SQL["change_wait"], {"task": row["id"], "phase": phase})
    else:
        transition(conn, row, State.WORKING, "", now_ms, phase=phase)
    if phase == STARTED:
        _store_details(conn, row, answer)
    return True


def _store_details(conn: sqlite3.Connection, row: sqlite3.Row, answer: Answer) -> None:
    if answer.partial or answer.approval or answer.facts:
        values = {
            "task": row["id"],
            "partial": answer.partial,
            "approval": answer.approval,
            "expires_at_ms": answer.expires_at_ms,
            "facts": answer.facts,
        }
        conn.execute(SQL["describe_state"], values)


def _store_answer(conn: sqlite3.Connection, row: sqlite3.Row, answer: Answer, now_ms: int) -> None:
    is_progress = answer.state is State.WORKING
    phase = STARTED if is_progress else ""
    transition(conn, row, answer.state, answer.text, now_ms, answer.notice, phase=phase)
    _store_details(conn, row, answer)
    if not is_progress and (answer.text or answer.attachments):
        values = {
            "task": row["id"],
            "client": row["client"],
            "role": "agent",
            "message_id": domain.status_id(row["task_id"], row["generation"] + 1),
            "text": answer.text,
            "now_ms": now_ms,
        }
        _insert_message(conn, values, answer.attachments)


def _close_withdrawn_question(
    conn: sqlite3.Connection, row: sqlite3.Row, approval: str, now_ms: int
) -> bool:
    """Close a question that the agent has withdrawn. Return whether that changed the task.

    This answers in the asker's place, which decides nothing: the turn collects the agent's reply.
    """
    is_open = row["state"] == State.INPUT_REQUIRED and not _has_expired(row, now_ms)
    if not is_open or row["approval"] != approval:
        return False
    message = Send(
        f"{domain.status_id(row['task_id'], row['generation'])}-withdrawn",
        "(The agent withdrew its question.)",
        task_id=row["task_id"],
        user=_newest_message(conn, row)["user"],
    )
    with contextlib.suppress(CorralError):  # the agent repeats its report
        send(conn, Caller(row["client"], row["agent"]), message, Limits(), now_ms)
        return True
    return False


def _insert_message(
    conn: sqlite3.Connection, values: Mapping[str, Any], attachments: bytes
) -> int | None:
    empty = dict.fromkeys(("text", "user", "traceparent", "approval", "chat"), "")
    row = {"fingerprint": _NO_FINGERPRINT, **empty, **values}
    message = conn.execute(SQL["insert_message"], row).lastrowid
    if attachments:
        conn.execute(SQL["insert_attachments"], {"message": message, "items": attachments})
    return message


# ---- queries --------------------------------------------------------------------------------


async def get_task(reader: SqliteReader, caller: Caller, task_id: str) -> Task:
    """Return a task of this client and agent. Raises `TaskNotFoundError`."""
    rows = await reader.fetch(SQL["task"], {"task_id": task_id})
    if not rows or not _belongs_to(rows[0], caller):
        raise TaskNotFoundError("no such task", ids={"task_id": task_id})
    return await _load_task(reader, rows[0], attachments=True)


async def list_tasks(reader: SqliteReader, caller: Caller, wanted: TaskFilter) -> Page:
    """List this client's tasks for this agent, most recently updated first."""
    values: dict[str, Any] = {
        "client": caller.client,
        "agent": caller.agent,
        "context_id": wanted.context_id,
        "state": wanted.state.value if wanted.state else None,
        "since_ms": wanted.since_ms,
    }
    before_ms = 2**62  # the first page starts after every task
    before_id = 0
    if wanted.before >= _TOKEN_BASE:
        before_ms, before_id = divmod(wanted.before - _TOKEN_BASE, _ROW_IDS)
    window = {"before_ms": before_ms, "before_id": before_id, "count": wanted.count + 1}
    rows = await reader.fetch(SQL["list_tasks"], values | window)
    total = (await reader.fetch(SQL["count_tasks"], values))[0]["total"]
    tasks = []
    size = 0
    token = ""
    for row in rows[: wanted.count]:
        tasks.append(await _load_task(reader, row, attachments=wanted.attachments))
        token = str(_TOKEN_BASE + row["changed_at_ms"] * _ROW_IDS + row["id"])
        size += len(tasks[-1].attachments)
        if size >= domain.ATTACHMENTS_MAX_BYTES:
            break
    has_more = len(rows) > len(tasks)
    return Page(tuple(tasks), token if has_more else "", int(total))


async def _load_task(reader: SqliteReader, row: sqlite3.Row, *, attachments: bool) -> Task:
    task = task_from_rows(row, await reader.fetch(SQL["messages"], _history_query(row)))
    if not attachments or all(message.attachments == b"" for message in task.messages):
        return task
    status_id = domain.status_id(task.task_id, task.generation)
    key = {"task": row["id"], "role": "agent", "message_id": status_id}
    rows = await reader.fetch(SQL["attachments"], key)
    return replace(task, attachments=rows[0]["items"]) if rows else task


def _history_query(row: sqlite3.Row) -> dict[str, int]:
    return {"task": row["id"], "inline_max_bytes": HISTORY_ATTACHMENTS_MAX_BYTES}


# ---- rows -----------------------------------------------------------------------------------


def _belongs_to(row: sqlite3.Row, caller: Caller) -> bool:
    return bool(row["client"] == caller.client and row["agent"] == caller.agent)


def _own_task_row(conn: sqlite3.Connection, caller: Caller, task_id: str) -> sqlite3.Row:
    row = task_row(conn, task_id)
    if not _belongs_to(row, caller):
        raise TaskNotFoundError("no such task", ids={"task_id": task_id})
    return row
