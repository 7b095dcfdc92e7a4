"""Task states, limits and deterministic ids. No I/O.

| state | goes to |
| --- | --- |
| `submitted` | `working`, `input-required`, `completed`, `failed`, `canceled`, `rejected` |
| `working` | `input-required`, `completed`, `failed`, `canceled`, `rejected` |
| `input-required` | `submitted`, `failed`, `canceled` |
| `completed` | |
| `failed` | |
| `canceled` | |
| `rejected` | |

A task is `submitted` once its message is committed, and `working` once the message is in the
agent's inbox. Clients see `submitted` until cowboy reports that the turn has started. Answering a
question makes it `submitted` again. An expired approval request fails it. A reply that arrives in
a terminal state is recorded but not shown.
"""

import hmac
from collections.abc import Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from corral.core.ids import digest, hex_id
from corral.core.text import storable as storable  # noqa: PLC0414  re-exported
from corral.core.wire.a2a import NOTHING_RAN
from corral.core.wire.chats import Chat, derive_channel
from corral.core.wire.costs import TaskCost
from corral.core.wire.waits import STARTED, Stopped, Wait, parse_wait

_SEALED: Final = b"key1"  # starts a keyed fingerprint
DAY_S: Final = 86_400
ATTACHMENTS_MAX_BYTES: Final = 8 * 1024 * 1024  # the most that cowboy accepts
INBOX_MAX_BYTES: Final = 24 * 1024 * 1024
RESPONSE_MAX_BYTES: Final = 2 * ATTACHMENTS_MAX_BYTES  # what a client should accept
UNANSWERED: Final = "The agent did not reply in time. A later reply will not be shown."
UNSTARTED: Final = f"The agent did not get to this request in time. {NOTHING_RAN}"


class State(StrEnum):
    SUBMITTED = "submitted"
    WORKING = "working"
    INPUT_REQUIRED = "input-required"
    COMPLETED = "completed"
    FAILED = "failed"
    CANCELED = "canceled"
    REJECTED = "rejected"


_ANSWERS: Final = frozenset(
    {
        State.INPUT_REQUIRED,
        State.COMPLETED,
        State.FAILED,
        State.CANCELED,
        State.REJECTED,
    }
)
TRANSITIONS: Final[Mapping[State, frozenset[State]]] = {
    State.SUBMITTED: _ANSWERS | {State.WORKING},
    State.WORKING: _ANSWERS,
    State.INPUT_REQUIRED: frozenset({State.SUBMITTED, State.FAILED, State.CANCELED}),
    State.COMPLETED: frozenset(),
    State.FAILED: frozenset(),
    State.CANCELED: frozenset(),
    State.REJECTED: frozenset(),
}
ENDED: Final = frozenset(state for state, following in TRANSITIONS.items() if not following)
RESTING: Final = ENDED | {State.INPUT_REQUIRED}  # the agent has nothing to do


@dataclass(frozen=True, slots=True)
class Limits:
    """Size limits, timeouts and retention periods."""

    body_max_bytes: int = 1024 * 1024
    parts_max: int = 64
    id_max_chars: int = 256
    open_tasks_max: int = 256  # per client and agent
    tasks_max: int = 1_000_000  # all clients, finished tasks included
    task_timeout_s: float = DAY_S  # since the last update
    input_timeout_s: float = DAY_S  # for the answer to a question
    content_kept_s: float = DAY_S  # after the client first read the result
    retention_s: int = 30 * DAY_S  # of finished tasks and their message ids
    wait_max_s: float = 600.0  # of a blocking SendMessage
    page_max: int = 100
    history_max: int = 1000
    attachments_max_bytes: int = ATTACHMENTS_MAX_BYTES  # per message, encoded
    inbox_max_bytes: int = INBOX_MAX_BYTES  # of an agent's large, unanswered messages in Redis


@dataclass(frozen=True, slots=True)
class Message:
    """One message of a task, by the client (`user`) or the agent."""

    message_id: str
    role: str
    text: str
    at_ms: int
    attachments: bytes | None = b""  # None: too large for the history


@dataclass(frozen=True, slots=True)
class Task:
    """A snapshot of a task. `text` is its status message; times are Unix milliseconds."""

    task_id: str
    agent: str
    client: str
    context_id: str
    state: State
    generation: int
    text: str
    created_at_ms: int
    changed_at_ms: int
    messages: tuple[Message, ...] = ()
    read: bool = False  # the client has read the result
    channel: str = ""  # empty: the context id
    partial: str = ""  # output so far, while working
    approval: str = ""  # id of the open approval request
    attachments: bytes = b""  # of the reply or question in `text`
    notice: str = ""  # the outcome, if the task failed without the agent saying so
    cost_micros: int = 0  # of all its turns, as the agent reported it
    cost_pending: bool = False  # it has ended, but its last turn has not
    phase: str = ""  # while working: a `Wait`, or `STARTED`
    stopped: Stopped | None = None  # after a cancellation or a timeout
    facts: str = ""  # of its status, encoded; see `core.wire.status_facts`
    task_cost: TaskCost | None = None  # the greatest total that its turns have reported

    @property
    def waits_for(self) -> Wait | None:
        return find_wait(self.state, self.phase)


def find_wait(state: State, phase: str) -> Wait | None:
    """Return what keeps a task's turn from starting."""
    if state is State.SUBMITTED:
        return Wait.DELIVERY
    if state is not State.WORKING or phase in {"", STARTED}:
        return None
    return parse_wait(phase)


@dataclass(frozen=True, slots=True)
class Send:
    """A message to an agent. With `task_id`, it answers that task's question."""

    message_id: str
    text: str
    context_id: str | None = None
    task_id: str | None = None
    user: str = ""  # asserted by the client, not verified
    traceparent: str = ""
    attachments: bytes = b""
    in_reply_to: str = ""  # message id of the question that the user saw
    chat: Chat = Chat()  # noqa: RUF009  frozen
    # An encoded attachment that follows the others. It may differ when the message is resent.
    schedule_context: bytes = b""


@dataclass(frozen=True, slots=True)
class Delivery:
    """A message or cancellation waiting to be published to the agent's inbox."""

    key: int
    task: Task
    kind: str  # "message" or "cancel"
    entry_key: str  # key of this delivery's inbox entry
    message_key: str  # entry key of the task's newest message
    text: str
    user: str
    traceparent: str
    attachments: bytes = b""
    approval: str = ""
    chat: str = ""  # encoded


@dataclass(frozen=True, slots=True)
class Answer:
    """An outbox entry. `entry_key` identifies the inbox entry that it replies to."""

    agent: str
    outbox_id: str
    entry_key: str
    task_id: str
    state: State
    text: str
    attachments: bytes = b""
    partial: str = ""
    approval: str = ""
    expires_at_ms: int | None = None  # of the approval request
    notice: str = ""  # the outcome, if a failure is cowboy's notice
    cost_micros: int = 0
    late: bool = False  # then `entry_key` is its turn id, and `task_id` the task that it follows
    user: str = ""  # whom late output is for
    phase: str = ""  # set if the entry only reports a wait or the start
    stopped: Stopped | None = None  # of a cancelled turn
    facts: str = ""  # encoded
    channel: str = ""  # of late output
    task_cost: TaskCost | None = None


@dataclass(frozen=True, slots=True)
class LateTask:
    """A listed task, without its content. `after_reply`: the followed task had ended before it."""

    sequence: int
    task_id: str
    context_id: str
    state: State
    changed_at_ms: int
    follows_task: str
    follows_message: str
    after_reply: bool
    user: str
    facts: Mapping[str, object]  # the runner's
    text: str  # its start, if it has facts
    task_cost: TaskCost | None


def late_task_id(agent: str, turn_id: str) -> str:
    """Derive the id of the task that late output starts."""
    return hex_id("corral.gateway.late-task/1", agent, turn_id)


def task_id(client: str, message_id: str) -> str:
    """Derive the id of the task that a message starts."""
    return hex_id("corral.gateway.task/1", client, message_id)


def context_id(client: str, message_id: str) -> str:
    """Derive the context id for a message that has none."""
    return hex_id("corral.gateway.context/1", client, message_id)


def channel(client: str, context_id: str) -> str:
    """Derive the cowboy channel. Clients that choose the same context id get different ones."""
    return derive_channel(client, context_id)


def scope_chat(client: str, chat: Chat) -> Chat:
    """Derive the place that cowboy sees. Clients that name the same place get different ones."""
    chat = replace(chat, client=client if chat.room or chat.webhook else "")
    if not chat.place:
        return chat
    return replace(chat, place=hex_id("corral.gateway.place/1", client, chat.place))


def status_id(task_id: str, generation: int) -> str:
    """Derive the id of a task's status message."""
    return f"{task_id}-{generation}"


def entry_key(client: str, message_id: str) -> str:
    """Derive the `message_id` field of the inbox entry that carries a message."""
    return hex_id("corral.gateway.entry/1", client, message_id)


def cancel_key(task_id: str) -> str:
    """Derive the `message_id` field of the inbox entry that cancels a task."""
    return hex_id("corral.gateway.cancel/1", task_id)


def fingerprint(agent: str, send: Send) -> bytes:
    """Hash the fields that must match when a message id is resent (32 bytes)."""
    fields: list[str | bytes] = [
        agent,
        send.text,
        _optional(send.context_id),
        _optional(send.task_id),
    ]
    if send.attachments:  # an empty field would change the fingerprints that are stored
        fields.append(send.attachments)
    return digest("corral.gateway.message/1", *fields)


def seal_fingerprint(plain: bytes, key: bytes) -> bytes:
    """Key a fingerprint, which outlives its text, so that it cannot confirm a guess (32 bytes)."""
    if not key:
        return plain
    key_id = digest("corral.gateway.key-id/1", key)[:4]
    return _SEALED + key_id + hmac.digest(key, plain, "sha256")[:24]


def matches_fingerprint(stored: bytes, plain: bytes, key: bytes) -> bool:
    """Older rows are not keyed. After the key has changed, the message id alone decides."""
    sealed = seal_fingerprint(plain, key)
    # The first 8 bytes are `_SEALED` and the key's id.
    has_other_key = stored.startswith(_SEALED) and stored[:8] != sealed[:8]
    return has_other_key or stored in {sealed, plain}


def _optional(text: str | None) -> str:
    return "-" if text is None else f"+{text}"


# Outbox outcomes. Any other outcome fails the task.
_OUTCOMES: Final[Mapping[str, State | None]] = {
    "completed": State.COMPLETED,
    "input_required": State.INPUT_REQUIRED,
    "cancelled": State.CANCELED,
    "progress": State.WORKING,
    # Nothing ran.
    "attachments_invalid": State.REJECTED,
    "audio_not_understood": State.REJECTED,
    "content_too_large": State.REJECTED,
    "metadata_invalid": State.REJECTED,
    "kind_unknown": State.REJECTED,
    "not_steered": State.REJECTED,
    # These leave the task unchanged.
    "held": None,
    "cancel_applied": None,
    "cancel_too_late": None,
    "cancel_unknown": None,
}


def state_for_outcome(outcome: str) -> State | None:
    """Map an outbox outcome to a task state, or to None if the task is unaffected."""
    return _OUTCOMES.get(outcome, State.FAILED)


def can_transition(state: State, target: State) -> bool:
    return target in TRANSITIONS[state]


def accepts(state: State, reported: State) -> bool:
    """Whether a state reported by the agent applies to a task that is in `state`.

    A question is its turn's reply. A second reply, which a Redis failover can cause, is ignored.
    """
    if state is State.INPUT_REQUIRED:
        return reported is State.CANCELED
    is_progress = state is State.WORKING and reported is State.WORKING
    return can_transition(state, reported) or is_progress
