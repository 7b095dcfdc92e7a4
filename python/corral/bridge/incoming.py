"""Types that intake passes to the ledger: a classified transaction and its result."""

import base64
import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from enum import StrEnum
from typing import Any, Final, Protocol

from corral.bridge import ids
from corral.core.chat.grammar import PLAIN_REQUEST, Parsed, Summary, has_command_mark, parse_message

# Keys that the event queue adds to an event. Their values are reasons, and they only restrict it.
UNTRUSTED: Final = "corral.untrusted"  # it must not answer a question
REFUSED: Final = "corral.refused"  # it must not reach an agent
# After a restore, the agents whose reply is in the room: to it as a request, and as a command.
ANSWERED_BY: Final = "corral.answered_by"
COMMAND_ANSWERED_BY: Final = "corral.command_answered_by"


@dataclass(frozen=True, slots=True)
class Attachment:
    """A file in a message. The type and size are the sender's claims."""

    uri: str
    name: str
    media_type: str
    size: int = 0
    encrypted: Mapping[str, Any] | None = field(default=None, hash=False, repr=False)

    @classmethod
    def embed(cls, data: bytes, name: str, media_type: str) -> Attachment:
        """Return a file that is stored with its job, as a `data:` URI."""
        return cls(f"data:;base64,{base64.b64encode(data).decode()}", name, media_type, len(data))

    def read_embedded(self) -> bytes:
        return base64.b64decode(self.uri.partition(",")[2])


def pack_attachments(files: Sequence[Attachment]) -> str | None:
    return json.dumps([asdict(file) for file in files]) if files else None


def unpack_attachments(stored: str | None) -> list[Attachment]:
    return [Attachment(**fields) for fields in json.loads(stored or "[]")]


# Per-event classes are not frozen: a frozen instance takes three times as long to create.


@dataclass(slots=True, unsafe_hash=True)
class Mention:
    """A message that addresses an agent; one per addressed ghost.

    `position` is the event's index in the transaction. The ledger makes it a job, or the answer
    to a question that the agent asked the same sender.
    """

    event_id: str
    room_id: str
    sender: str
    ghost: str
    text: str
    position: int
    reply_to: str | None = None
    thread_root: str | None = None
    traceparent: str | None = None
    # Filled in by `intake.stages.prompts`:
    attachments: tuple[Attachment, ...] = ()
    quote: str = ""  # the message that this one replies to, formatted for the agent
    quoted_thread: str | None = None  # the thread of the ghost's message that it replies to
    follows: str | None = None  # `m.in_reply_to`, even if that is only a thread's fallback
    context_key: str | None = None  # None: the room's context
    age_s: float | None = None
    direct: bool = False  # written in a direct chat, without a mention or thread
    may_answer: bool = True
    quotes_question: bool = False  # it replies or reacts to an agent's question
    answer_only: bool = False  # a yes or no that must not become a job
    history: str = ""  # the room's recent messages, formatted for the agent
    mergeable: bool = False  # may share a turn with its sender's other waiting messages
    plain: bool = False  # answered as in a chat: without quote or placeholder
    retry_of: str | None = None  # the job that this `!retry` repeats
    untrusted: str | None = None  # the reason why it must not answer a question
    ambiguous: bool = False  # a command that names none of the room's several agents
    quoted_id: str | None = None  # our id of the question that it replies to
    needs_mention: bool = False  # it has none, and somebody else may have written since a question
    addressed: bool = True  # False: it is meant for the agent only if it answers a question
    interrupts: str | None = None  # the request that it cancels before it runs
    time_zone: str | None = None  # from the sender's profile; read only for a new schedule
    separate: bool = False  # it has `corral.separate`, so it is no follow-up
    is_command: bool = False  # it asks for no work of its own
    retry_with: tuple[str, ...] = ()  # the follow-ups that go with `retry_of`
    retry_events: tuple[str, ...] = ()  # the messages of all those jobs
    has_thread_gap: bool = False  # its thread has messages that the agent does not get
    steers: bool = False  # it is meant for its sender's running turn
    # The text that was last parsed, and the result.
    last_parse: tuple[str, Parsed] | None = field(default=None, compare=False, repr=False)
    unsent: tuple[Mention, ...] = ()  # of a retry: the messages that run after it
    # Of a reply to a task's message: its row in `bridge_pulls` or `bridge_issues`.
    pull: str | None = None
    issue: str | None = None
    follows_ended_turn: bool = False  # by reply or thread; set only if its sender owes an answer

    @property
    def parsed(self) -> Parsed:
        """The text as its agent reads it."""
        if self.last_parse is None or self.last_parse[0] != self.text:
            self.last_parse = (self.text, parse_message(self.text, is_for_agent=True))
        return self.last_parse[1]

    @property
    def summary(self) -> Summary:
        """The kind of message that its agent gets."""
        if not has_command_mark(self.text):
            return PLAIN_REQUEST
        return self.parsed.summarise(has_files=bool(self.attachments))

    @property
    def prompt(self) -> str:
        if not self.quote and not self.history:
            return self.text
        additions = [text for text in (self.quote, self.history) if text]
        return "\n\n".join([self.text, *additions])


@dataclass(frozen=True, slots=True)
class Cancel:
    """A request to cancel the job of `target`, which is a request or a ghost's event.

    `by_power`: the sender's power level allows cancelling other people's jobs.
    `otherwise`: the notice to post if there is nothing to cancel.
    """

    event_id: str
    room_id: str
    sender: str
    target: str
    position: int
    by_power: bool = False
    otherwise: RoomNotice | None = None
    ghost: str = ""  # set if intake chose the target: a redelivery must not choose another
    only_ghost: bool = False  # other agents that got the same message keep it
    whole_turn: bool = False  # also cancel the messages that wait to be merged with the target
    withdraws: bool = False  # a running target takes its sender's queued messages with it

    def applies_to(self, ghost: str) -> bool:
        return not self.only_ghost or ghost == self.ghost


@dataclass(frozen=True, slots=True)
class Continuation:
    """A message in a thread, without a mention: an answer, if that thread has an open question."""

    event_id: str
    room_id: str
    sender: str
    thread_root: str
    text: str
    position: int

    def to(self, ghost: str) -> Mention:
        return Mention(
            event_id=self.event_id,
            room_id=self.room_id,
            sender=self.sender,
            ghost=ghost,
            text=self.text,
            position=self.position,
            thread_root=self.thread_root,
        )


@dataclass(frozen=True, slots=True)
class Redaction:
    """`target` was redacted: its job is dropped, or cancelled if it has started."""

    event_id: str
    room_id: str
    sender: str
    target: str
    position: int
    by_power: bool = False


@dataclass(frozen=True, slots=True)
class Edit:
    """A new version of a request. `otherwise` is posted if the old one was already sent."""

    event_id: str
    mention: Mention  # has the original's event id
    sent_ms: int
    otherwise: RoomNotice | None = None


@dataclass(frozen=True, slots=True)
class Refusal:
    """A request that policy refuses. Its sender gets one notice."""

    mention: Mention
    reason: str  # a value of corral.bridge.domain.Reason


@dataclass(frozen=True, slots=True)
class Ignored:
    """An event that needs no action. `reason` is a metric label."""

    event_id: str
    reason: str
    position: int


class NoticeKind(StrEnum):
    WELCOME = "welcome"
    JOINED = "joined"  # recorded instead of a welcome; nothing is posted
    ENCRYPTED = "encrypted"
    FOLLOW = "follow"  # join the successor of an upgraded room
    MOVED = "moved"  # the ghost has joined it; nothing is posted
    WAITING = "waiting"
    DELAYED = "delayed"  # says what a request waits for
    AUTH_FAILED = "auth_failed"
    AGENT_REMOVED = "agent_removed"  # the ledger keeps one for each room and ghost
    RETRY = "retry"  # names what a retry repeats
    RETRY_PARTIAL = "retry_partial"  # likewise, if a follow-up was left out
    RETRY_UNCLEAR = "retry_unclear"
    WITHDRAWN = "withdrawn"
    HOW_TO_STOP = "how_to_stop"
    HOW_TO_ANSWER = "how_to_answer"
    HELP = "help"
    PLAIN_HELP = "plain_help"  # to the word alone, which may have been meant for the agent
    NEAR_MISS = "near_miss"  # its text is stored with it
    AGENTS = "agents"
    STATUS = "status"
    NEW = "new"
    GUEST = "guest"  # somebody enters a direct chat, which ends its conversations
    NOTHING_TO_CANCEL = "nothing_to_cancel"
    EDIT_TOO_LATE = "edit_too_late"
    THREAD_GAP = "thread_gap"
    COMMAND_EDITED = "command_edited"
    REACTION_UNENCRYPTED = "reaction_unencrypted"
    ASIDE = "aside"  # a message waits for its sender's approval
    SCHEDULE = "schedule"  # its text is stored with it
    HELD = "held"  # likewise
    NOW = "now"  # likewise; the outcome of `!now`
    STEERING = "steering"  # likewise; a hint about `!now` that is no final reply
    COMMAND_REPLY = "command_reply"  # likewise; the agent's, to a command during a turn
    BEHIND_QUESTION = "behind_question"  # likewise
    OFFER = "offer"  # likewise; of `corral handoff`, for its sender's direct chat
    PULL_STOP = "pull_stop"  # likewise; the reply to a stop of a pull request's follow-ups
    ISSUE_STOP = "issue_stop"  # likewise, of an issue task
    STOP_ALL = "stop_all"  # likewise, to `!stop all`
    TASKS_GO_ON = "tasks_go_on"  # likewise; a bare stop has left issue tasks alone
    PULLS = "pulls"
    DROP = "drop"  # it becomes ISSUE_STOP with its reply
    ISSUE = "issue"  # it holds its command until the tasks are accepted
    ALERT = "alert"  # likewise; it never expires
    # These end background work, and are posted only if there was some.
    END_LOOPS = "end_loops"  # after NEW or GUEST
    OVER_BUDGET = "over_budget"
    ACCESS_LOST = "access_lost"
    TASK_STOPPED = "task_stopped"
    RETRY_DROPPED = "retry_dropped"  # it only tells the agent, and is never posted


RETRY_CONFIRMATIONS: Final = (NoticeKind.RETRY, NoticeKind.RETRY_PARTIAL)
# The message that these reply to may also get the agent's reply.
SIDE_NOTES: Final = (
    *RETRY_CONFIRMATIONS,
    NoticeKind.WITHDRAWN,
    NoticeKind.HOW_TO_STOP,
    NoticeKind.TASKS_GO_ON,
)


@dataclass(frozen=True, slots=True)
class RoomNotice:
    """Something a ghost does in a room without calling its agent, once per `notice_id`."""

    notice_id: str
    kind: str  # a `NoticeKind`, or the kind of a room command
    room_id: str
    ghost: str
    sender: str = ""
    reply_to: str | None = None
    thread_root: str | None = None
    context_key: str | None = None  # the context that NEW resets or MOVED carries over
    position: int = 0
    command: Mention | None = field(default=None, repr=False)  # of SCHEDULE, ISSUE or DROP
    # The message of a room command that is not stored. The loop breaker refuses it with a notice.
    asked: Mention | None = field(default=None, repr=False, compare=False)
    edited_ms: int | None = None  # set if `command` comes from an edit of this time
    by_power: bool = False  # the sender's power level allows pausing other people's schedules
    named_jobs: tuple[str, ...] = ()  # its text is followed by a list of their messages
    refers_to: str | None = None  # the event that a bare `!now` or a task's stop replies to
    body: str | None = None  # its Markdown, which must not repeat anybody's text
    any_agent: bool = False  # its message named none of the room's several agents
    selection: str = ""  # of `!issues`: "all", or issues' numbers

    @classmethod
    def in_reply(cls, kind: str, message: Mention) -> RoomNotice:
        """Return the notice that replies to a message. A message gets one from each agent."""
        return cls(
            notice_id=ids.room_notice("command", message.event_id, message.ghost),
            kind=kind,
            room_id=message.room_id,
            ghost=message.ghost,
            sender=message.sender,
            reply_to=message.event_id,
            thread_root=message.thread_root,
            context_key=message.context_key or message.room_id,
            position=message.position,
            any_agent=message.ambiguous,
        )


Classified = Mention | Refusal | Cancel | Continuation | Redaction | Ignored | RoomNotice | Edit


@dataclass(slots=True, unsafe_hash=True)
class EventDigest:
    """A 32-byte digest of the fields of an event that a retry must not change."""

    event_id: str
    digest: bytes
    redacted: bool = False


@dataclass(frozen=True, slots=True)
class Incoming:
    """A transaction, classified. `body_digest` is the SHA-256 of the exact bytes."""

    txn_id: str
    body_digest: bytes
    events: tuple[EventDigest, ...]
    classified: tuple[Classified, ...]


@dataclass(frozen=True, slots=True)
class Committed:
    """The transaction is stored. `epoch` is above 0 if its id was used for other events."""

    accepted: int = 0
    denied: int = 0
    controls: int = 0
    ignored: int = 0
    epoch: int = 0
    answers: tuple[Mention, ...] = field(default=(), compare=False)  # to agents' questions
    asides: int = 0  # accepted messages that get a hint


@dataclass(frozen=True, slots=True)
class Replay:
    """The transaction was already stored. `exact`: with the same bytes."""

    exact: bool


@dataclass(frozen=True, slots=True)
class Conflict:
    """The id was used for other events, and the setting is to reject that: HTTP 409."""


Admitted = Committed | Replay | Conflict


class Admission(Protocol):
    """Stores transactions durably."""

    async def admit(self, incoming: Incoming) -> Admitted:
        """Commit the transaction. `StorageError` if it failed or the outcome is unknown."""

    async def fresh(self, mentions: Sequence[Mention]) -> Sequence[Mention]:
        """Return the mentions that have never been admitted."""


class EncryptedEvents(Protocol):
    """Stores the events of encrypted rooms until they can be decrypted and admitted."""

    async def split(self, events: Sequence[Any]) -> tuple[list[Any], list[Any]]:
        """Return the events to classify now, and those to `store`."""

    async def store(self, events: Sequence[Any]) -> None:
        """Commit the events that are new. On `CorralError`, retry."""
