"""Turn states, transitions and outcomes, and the parsing of inbox entries.

No I/O and no clock. `machine` applies these rules, and `store` writes the changes.

The state table (a test compares it with `TRANSITIONS`):

| state | meaning | goes to |
| --- | --- | --- |
| `received` | the row is committed, nothing has started | `dispatched`, `empty`, `replying` |
| `dispatched` | committed before the hand-over to the runner | `replying`, `interrupted` |
| `interrupted` | its run is certainly over, its outcome unknown | `dispatched`, `replying` |
| `replying` | reply or notice persisted, not confirmed | `replying`, and the four intents below |
| `held` | waits for the operator; the sender was notified | `dispatched`, `replying` |
| `done` | the sender got a reply or a notice | |
| `empty` | no usable content: acknowledged, counted, nothing sent | |
| `dead` | given up: a copy is in the dead-letter stream | |
| `cancelled` | cancelled by its sender, who was notified | |

A `replying` turn carries its intent, the state it enters once the outbox has confirmed: `done`,
`held`, `dead` or `cancelled`. A notice can replace its reply first (`replying` itself).

One edge is not in the table because it leaves the state alone: a dispatched turn whose run
provably never started is dispatched again under the next attempt number.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from struct import Struct
from typing import NamedTuple

from corral.core.failures.texts import AUDIO_NOT_UNDERSTOOD
from corral.core.ids import digest
from corral.core.wire import attachments
from corral.core.wire.commands import LEADING_SETTING_KIND
from corral.core.wire.steering import STEER_ID, STEER_KIND
from corral.core.wire.waits import REPORT_FIELD


class State(StrEnum):
    """State of a turn; see the module's table."""

    RECEIVED = "received"
    DISPATCHED = "dispatched"
    INTERRUPTED = "interrupted"
    REPLYING = "replying"
    HELD = "held"
    DONE = "done"
    EMPTY = "empty"
    DEAD = "dead"
    CANCELLED = "cancelled"


TRANSITIONS: Mapping[State, frozenset[State]] = {
    State.RECEIVED: frozenset({State.DISPATCHED, State.EMPTY, State.REPLYING}),
    State.DISPATCHED: frozenset({State.REPLYING, State.INTERRUPTED}),
    State.INTERRUPTED: frozenset({State.DISPATCHED, State.REPLYING}),
    State.REPLYING: frozenset(
        {State.REPLYING, State.DONE, State.HELD, State.DEAD, State.CANCELLED}
    ),
    State.HELD: frozenset({State.DISPATCHED, State.REPLYING}),
    State.DONE: frozenset(),
    State.EMPTY: frozenset(),
    State.DEAD: frozenset(),
    State.CANCELLED: frozenset(),
}
TERMINAL = frozenset(state for state, nexts in TRANSITIONS.items() if not nexts)


class Ack(StrEnum):
    """The acknowledgement state of an inbox entry, independent of its turn's state."""

    UNACKED = "unacked"
    ACKED = "acked"
    FORGOTTEN = "forgotten"  # out of attempts; retried on redelivery and once a minute


class Kind(StrEnum):
    """The type of an inbox entry."""

    MESSAGE = "message"
    CANCEL = "cancel"


class Slot(StrEnum):
    """Whether an outbox entry is the agent's reply or a notice from cowboy."""

    REPLY = "reply"
    NOTICE = "notice"


class Outcome(StrEnum):
    """Why a turn ended as it did; stable API, in every outbox entry."""

    COMPLETED = "completed"
    INPUT_REQUIRED = "input_required"
    FAILED = "failed"
    INTERRUPTED = "interrupted"
    EXIT_NONZERO = "exit_nonzero"
    TIMEOUT = "timeout"
    OUTPUT_INVALID = "output_invalid"
    REPLY_TOO_LARGE = "reply_too_large"
    START_FAILED = "start_failed"
    CONTENT_TOO_LARGE = "content_too_large"
    METADATA_INVALID = "metadata_invalid"
    KIND_UNKNOWN = "kind_unknown"
    CANCELLED = "cancelled"
    POISONED = "poisoned"
    OUTBOX_REFUSED = "outbox_refused"
    HELD = "held"
    ABANDONED = "abandoned"
    PAYLOAD_LOST = "payload_lost"
    REPLY_LOST = "reply_lost"
    CANCEL_APPLIED = "cancel_applied"
    CANCEL_TOO_LATE = "cancel_too_late"
    CANCEL_UNKNOWN = "cancel_unknown"
    EMPTY = "empty"
    REPLY_BLANK = "reply_blank"
    LIMIT_EXCEEDED = "limit_exceeded"
    AGENT_ERROR = "agent_error"
    APPROVAL_EXPIRED = "approval_expired"
    ATTACHMENTS_INVALID = "attachments_invalid"
    BACKGROUND_STOPPED = "background_stopped"
    AUDIO_NOT_UNDERSTOOD = "audio_not_understood"
    NOT_STEERED = "not_steered"


REPLY_OUTCOMES = frozenset({Outcome.COMPLETED, Outcome.INPUT_REQUIRED, Outcome.FAILED})

NOTICES: Mapping[Outcome, str] = {
    Outcome.INTERRUPTED: "The agent was interrupted while working on this. The outcome is unknown.",
    Outcome.EXIT_NONZERO: "The agent ended with an error.",
    Outcome.TIMEOUT: "The agent ran out of time and was stopped.",
    Outcome.OUTPUT_INVALID: "The agent's output could not be used.",
    Outcome.REPLY_TOO_LARGE: "The agent's reply was larger than allowed.",
    Outcome.START_FAILED: "The agent could not be started.",
    Outcome.CONTENT_TOO_LARGE: "The message is larger than this agent accepts.",
    Outcome.METADATA_INVALID: "A field of the message is too long or not valid text.",
    Outcome.KIND_UNKNOWN: "This kind of message is not supported.",
    Outcome.CANCELLED: "Cancelled.",
    Outcome.POISONED: "The agent was interrupted on every attempt. Ask the operator for help.",
    Outcome.OUTBOX_REFUSED: "The reply could not be delivered. Ask the operator for it.",
    Outcome.HELD: "The agent was interrupted; an operator will decide whether to retry.",
    Outcome.ABANDONED: "An operator ended this request.",
    Outcome.PAYLOAD_LOST: "The message was removed before it was read.",
    Outcome.REPLY_LOST: "The agent replied, but a storage failure lost the reply. If you did not "
    "receive it, check what the agent did before you ask again.",
    Outcome.CANCEL_APPLIED: "The request was cancelled.",
    Outcome.CANCEL_TOO_LATE: "Too late to cancel: the request has already ended.",
    Outcome.CANCEL_UNKNOWN: "No such request to cancel.",
    Outcome.REPLY_BLANK: "The agent finished without a reply.",
    Outcome.LIMIT_EXCEEDED: "The agent exceeded a resource limit.",
    Outcome.AGENT_ERROR: "The agent reported an error.",
    Outcome.APPROVAL_EXPIRED: "This answer was not applied: the agent has stopped, or the request "
    "timed out or was already answered. Send a new message to continue.",
    Outcome.ATTACHMENTS_INVALID: "The attachments are malformed, or this agent accepts none.",
    Outcome.BACKGROUND_STOPPED: "The agent's background work was stopped, so it will not report on "
    "it. Ask it to check what was done.",
    Outcome.AUDIO_NOT_UNDERSTOOD: AUDIO_NOT_UNDERSTOOD,
    Outcome.NOT_STEERED: "No running turn could take this message, so the agent did not get it.",
}
# These say that nothing ran, which holds only for the turn's last attempt.
NOT_RUN_OUTCOMES = (Outcome.START_FAILED, Outcome.PAYLOAD_LOST, Outcome.AUDIO_NOT_UNDERSTOOD)
NOT_TRANSCRIBED = "The audio could not be transcribed, so the agent did not get it."
RAN_EARLIER = "An earlier attempt was interrupted, and may have done part of the work."


def has_earlier_run(starts: int, started_at_ms: int | None) -> bool:
    """Whether a turn was started before its current attempt."""
    current_starts = 0 if started_at_ms is None else 1
    return starts > current_starts


# ---------------------------------------------------------------- entries

ZERO_ID = b"\0" * 16
_PACKED = Struct(">QQ")
METADATA_FIELDS = ("sender", "channel", "thread", "message_id", "traceparent")
_METADATA_KEYS = tuple(name.encode() for name in METADATA_FIELDS)
APPROVAL_FIELD = "corral_approval"
EXPIRES_FIELD = "corral_expires_at_ms"
COST_FIELD = "corral_cost_micros"
HEARD_FIELD = "corral_heard"  # only in the ledger: in the outbox, it is part of `content`
WORK_FIELD = "corral_work"  # likewise: it follows the first paragraph of a notice
CHAT_KEY = b"corral_chat"
REPORT_KEY = REPORT_FIELD.encode()
RESENT_KEY = b"corral_resent"  # the producer saw Redis lose this message and has no reply to it
LARGE_BYTES = 32 * 1024  # from this size, a message or reply counts against the byte limits
_LEADING_SETTING_KIND = LEADING_SETTING_KIND.encode()
_STEER_KIND = STEER_KIND.encode()
_APPROVAL_KEY = APPROVAL_FIELD.encode()
_ATTACHMENTS_KEY = attachments.FIELD.encode()


def pack_id(text: bytes) -> bytes:
    """Pack `b"<ms>-<seq>"` into 16 sortable bytes. A sequence may not fit a SQLite integer."""
    ms, _, seq = text.partition(b"-")
    return int(ms).to_bytes(8, "big") + int(seq or 0).to_bytes(8, "big")


def unpack_id(packed: bytes) -> bytes:
    """The inverse of `pack_id`."""
    return b"%d-%d" % _PACKED.unpack(packed)


def parse_entry_time_ms(entry: str) -> int:
    return int(entry.partition("-")[0])


def previous_id(packed: bytes) -> bytes:
    """The largest id below this one; the zero id stays."""
    value = int.from_bytes(packed, "big")
    return max(value - 1, 0).to_bytes(16, "big")


def next_id(packed: bytes) -> bytes:
    """The smallest id above this one."""
    value = int.from_bytes(packed, "big")
    return min(value + 1, (1 << 128) - 1).to_bytes(16, "big")


class Entry(NamedTuple):  # one per message: a frozen dataclass is five times slower to create
    """An inbox entry as read from Redis. `fields` is None if the entry was trimmed."""

    entry: bytes  # packed id
    fields: Mapping[bytes, bytes] | None

    @property
    def size(self) -> int:
        return sum(map(len, self.fields.values())) if self.fields else 0


@dataclass(frozen=True, slots=True)
class Limits:
    """Size limits of an inbox entry."""

    content_max_bytes: int
    metadata_max_bytes: int
    attachments_max_bytes: int = attachments.FIELD_MAX_BYTES


class _ParsedFields(NamedTuple):
    kind: Kind
    content: bytes | None
    identity: bytes | None  # digests of message_id and of the message; None without an id
    cancels: bytes | None
    refusal: Outcome | None
    sender: bytes | None
    channel: bytes | None
    thread: bytes | None
    message_id: bytes | None
    traceparent: bytes | None


class Parsed(_ParsedFields):
    """A parsed inbox entry. `refusal` is set if it is invalid.

    The attributes below are not tuple items, because callers may unpack the ten fields.
    """

    attachments: bytes | None = None
    approval: bytes | None = None  # id of the permission request that this message answers
    chat: bytes | None = None  # see `core.wire.chats`


def _check_metadata(value: bytes, limit: int) -> tuple[bytes | None, bool]:
    """Return a routing field and whether it is valid: text, without NUL, within the limit."""
    if len(value) > limit:
        return None, False
    try:
        value.decode()
    except UnicodeDecodeError:
        return value, False
    return value, b"\0" not in value


def message_key(message_id: bytes) -> bytes:
    """Return the 16-byte digest of the producer's message id: the first half of an identity."""
    return digest("cowboy/message-id/1", message_id)[:16]


def parse(fields: Mapping[bytes, bytes], limits: Limits) -> Parsed:
    """Parse an entry. Never raises: an unusable entry has no content, or has a refusal."""
    get = fields.get
    content = get(b"content", b"")
    is_metadata_valid = True
    metadata: list[bytes | None] = []
    for name in _METADATA_KEYS:
        value = get(name)
        if value is not None:
            value, is_valid = _check_metadata(value, limits.metadata_max_bytes)
            is_metadata_valid = is_metadata_valid and is_valid
        metadata.append(value)
    sender, channel, thread, message_id, traceparent = metadata
    cancels = get(b"cancels")
    if cancels is not None:
        cancels, is_valid = _check_metadata(cancels, limits.metadata_max_bytes)
        is_metadata_valid = is_metadata_valid and is_valid

    kind_text = get(b"kind", b"message")
    refusal: Outcome | None = None
    kind = Kind.MESSAGE
    if kind_text == b"cancel":
        kind = Kind.CANCEL
        content = b""
    elif kind_text == _STEER_KIND:
        fields = {**fields, _APPROVAL_KEY: STEER_ID}
    elif kind_text == _LEADING_SETTING_KIND:
        kind_text = b"message"  # an older gateway may have sent the same message as one
    elif kind_text != b"message":
        refusal = Outcome.KIND_UNKNOWN
    if not is_metadata_valid:
        refusal = Outcome.METADATA_INVALID
    elif len(content) > limits.content_max_bytes:
        refusal = Outcome.CONTENT_TOO_LARGE

    identity = None
    if message_id:  # an empty id counts as none, or equal messages would be duplicates
        parts = (kind_text, content, sender or b"", channel or b"", thread or b"", cancels or b"")
        identity = message_key(message_id) + digest("cowboy/message/1", *parts)[:16]
    parsed = Parsed(
        kind,
        content if refusal is None and content.strip() else None,
        identity,
        cancels,
        refusal,
        sender,
        channel,
        thread,
        message_id,
        traceparent,
    )
    if (_ATTACHMENTS_KEY in fields or _APPROVAL_KEY in fields) and kind is Kind.MESSAGE:
        parsed = _with_extras(parsed, fields, limits)
    if CHAT_KEY in fields and len(fields[CHAT_KEY]) <= limits.metadata_max_bytes:
        parsed.chat = fields[CHAT_KEY]
    return parsed


def _with_extras(parsed: Parsed, fields: Mapping[bytes, bytes], limits: Limits) -> Parsed:
    """Add the attachments and the approval id, which are part of the message's identity."""
    attached = fields.get(_ATTACHMENTS_KEY, b"")
    approval = fields.get(_APPROVAL_KEY, b"")
    content = fields.get(b"content", b"")
    refusal = parsed.refusal
    if parsed.identity is not None and (attached or approval):
        extras_digest = digest("cowboy/message-extras/1", parsed.identity, attached, approval)
        parsed = parsed._replace(identity=parsed.identity[:16] + extras_digest[:16])
    limit = limits.attachments_max_bytes
    _, is_approval_valid = _check_metadata(approval, limits.metadata_max_bytes)
    if not is_approval_valid:
        refusal = Outcome.METADATA_INVALID
    elif attached != b"[]" and not attachments.fits(attached, content, limit):
        refusal = Outcome.CONTENT_TOO_LARGE if limit else Outcome.ATTACHMENTS_INVALID
    try:
        has_files = refusal is None and bool(attachments.decode(attached))
    except attachments.AttachmentError:
        return parsed._replace(content=None, refusal=Outcome.ATTACHMENTS_INVALID)
    if refusal is not None:
        return parsed._replace(content=None, refusal=refusal)
    if has_files or approval:  # then blank text does not make the message empty
        parsed = parsed._replace(content=content)
        parsed.attachments = attached if has_files else None
        parsed.approval = approval or None
    return parsed


# ---------------------------------------------------------------- names


def turn_id(agent: str, source: str, incarnation: int, entry: bytes) -> str:
    """Return `<agent>.<source>.<stream epoch>.<entry id>`."""
    return f"{agent}.{source}.{incarnation}.{unpack_id(entry).decode()}"


def parse_turn_id(text: str) -> tuple[str, str, int, bytes]:
    """Return the agent, source, stream epoch and packed entry id. Raises ValueError."""
    agent, source, epoch, entry = text.split(".")
    return agent, source, int(epoch), pack_id(entry.encode())


def classify_id(text: str) -> str:
    """Classify an id by its form: `entry`, `turn`, or a producer's `message` id."""
    try:
        if re.fullmatch("[0-9]{1,20}-[0-9]{1,20}", text):
            pack_id(text.encode())
            return "entry"
        parse_turn_id(text)
    except ValueError, OverflowError:
        return "message"
    return "turn"
