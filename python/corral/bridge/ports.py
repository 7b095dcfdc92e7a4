"""Interfaces from the worker to A2A and Matrix. Intake's types are in `incoming`.

Implementations return one of the listed types and raise only `asyncio.CancelledError`; any other
exception is an internal error. `code` is a stable word without message content. Times are in
seconds unless the name says otherwise.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, Final, Protocol

from corral.core.chat.commands import AgentKind
from corral.core.wire.a2a import TaskState as TaskState  # noqa: PLC0414  re-exported
from corral.core.wire.chats import Chat
from corral.core.wire.costs import TaskCost
from corral.core.wire.run_facts import NO_FACTS, RunFacts
from corral.core.wire.status_facts import Failure, Todo
from corral.core.wire.waits import Wait

# ---- A2A --------------------------------------------------------------------------------------


TASK_ENDED: Final = frozenset(
    {TaskState.COMPLETED, TaskState.FAILED, TaskState.CANCELED, TaskState.REJECTED}
)


@dataclass(frozen=True, slots=True)
class Artifact:
    """An artifact of a result. One of `text`, `data` and `url` is set."""

    artifact_id: str
    name: str
    text: str | None = None
    data: bytes | None = None
    media_type: str = "text/plain"
    url: str | None = None
    structured: bool = field(default=False, compare=False)  # `data` is the JSON of a data part


@dataclass(frozen=True, slots=True)
class TaskView:
    """A snapshot of a task. `text` comes from its status or final message, and may be empty."""

    task_id: str
    context_id: str
    state: TaskState
    text: str = ""
    artifacts: tuple[Artifact, ...] = ()
    # The status message's id and the status timestamp, if given: they identify a question.
    status_id: str = field(default="", compare=False)
    status_time: str = field(default="", compare=False)
    notice: str = ""  # the outcome, if `text` is the server's notice and not the agent's words
    cost: float = 0.0  # so far, if the agent reports it
    cost_pending: bool = False  # the task has ended, but its cost is still to come
    task_cost: TaskCost | None = None  # with its retries and own turns; it replaces `cost`
    asks_approval: bool = field(default=False, compare=False)  # for a tool, if that is known
    wait: Wait | None = None  # why its turn has not started, if the agent says so
    actions: str = ""  # what a cancelled turn had done, likewise
    is_unstarted: bool = False  # it is known to have been cancelled before anything ran
    failure: Failure | None = None  # what `notice` says; up to release 0.5, only a text was stored
    todo: Todo | None = None
    reports_progress: bool | None = None  # None: the agent does not say
    auto_continue: bool = False  # the agent says that it has this setting
    facts: RunFacts = NO_FACTS
    approval_id: str | None = field(default=None, compare=False)  # stays after an unclear answer


@dataclass(frozen=True, slots=True)
class Submission:
    """A message to an agent. `task_id` is set when it continues a task that asked for input.

    Without a `context_id`, the agent chooses one. `user` is the sender's MXID.
    """

    agent: str
    message_id: str
    context_id: str | None
    task_id: str | None
    text: str
    user: str
    traceparent: str | None = None
    files: tuple[Artifact, ...] = ()
    question_id: str | None = None  # the status message that this message answers
    timeout_s: float | None = field(default=None, compare=False)  # extends the request timeout
    schedule_context: Mapping[str, object] | None = field(default=None, compare=False)
    chat: Chat | None = field(default=None, compare=False)


@dataclass(frozen=True, slots=True)
class NotSent:
    """Not sent, or rejected for lack of capacity (`full`). Safe to retry with the same id."""

    code: str
    full: bool = False


@dataclass(frozen=True, slots=True)
class PossiblySent:
    """Possibly sent. Retried only if the agent is idempotent."""

    code: str


@dataclass(frozen=True, slots=True)
class Refused:
    """The agent refused before it executed anything. `reason` is content-free."""

    code: str
    reason: str = ""


@dataclass(frozen=True, slots=True)
class AuthFailed:
    """The peer rejected our credentials (401, 403). The call had no effect and uses no attempt."""

    code: str


@dataclass(frozen=True, slots=True)
class Task:
    """The agent returned a task, which may have ended already."""

    view: TaskView


@dataclass(frozen=True, slots=True)
class Reply:
    """The agent replied with a message and created no task."""

    text: str
    context_id: str
    artifacts: tuple[Artifact, ...] = ()


@dataclass(frozen=True, slots=True)
class TaskGone:
    """The agent does not know the task, or has purged it."""

    code: str = "task_not_found"


@dataclass(frozen=True, slots=True)
class Unreachable:
    """No usable response. Safe to retry."""

    code: str


@dataclass(frozen=True, slots=True)
class Canceled:
    """The agent accepted the cancellation; the view has the task's new state."""

    view: TaskView


@dataclass(frozen=True, slots=True)
class NotCancelable:
    """The task has ended, or the agent does not support cancellation."""

    code: str = "task_not_cancelable"


@dataclass(frozen=True, slots=True)
class NotFound:
    """The agent lists no task with our message id. The message may still have arrived."""


@dataclass(frozen=True, slots=True)
class Unsupported:
    """The agent does not support the operation. A2A 0.3 cannot list tasks."""


SendResult = Task | Reply | NotSent | PossiblySent | Refused | AuthFailed
GetResult = Task | TaskGone | Unreachable | AuthFailed
CancelResult = Canceled | NotCancelable | TaskGone | NotSent | PossiblySent | AuthFailed
FindResult = Task | NotFound | Unsupported | Unreachable | AuthFailed


@dataclass(frozen=True, slots=True)
class Card:
    """An agent card. `idempotent_for_s` is how long the agent deduplicates a message id."""

    name: str
    protocol: str  # "1.0" or "0.3"
    idempotent_for_s: float | None = None
    lists_tasks: bool = False
    streams: bool = field(default=False, compare=False)  # `Subscriptions.watch` can be used
    schedule_context: bool = field(default=False, compare=False)  # it wants one with each message
    chat: bool = field(default=False, compare=False)  # it wants each message's chat described
    turn_timeout_s: float | None = field(default=None, compare=False)
    approval_timeout_s: float | None = field(default=None, compare=False)
    # Set if the agent reports what its tasks wait for, and its runner times their turns.
    wait_timeout_s: float | None = field(default=None, compare=False)
    steering: bool = field(default=False, compare=False)  # it honours `Chat.steer`
    late_output: bool = field(default=False, compare=False)
    declared_kind: AgentKind | None = field(default=None, compare=False)
    missing_commands: tuple[str, ...] = field(default=(), compare=False)
    has_background_work: bool = field(default=False, compare=False)  # see `core.wire.work`
    follows_pulls: bool = field(default=False, compare=False)  # see `core.wire.pulls`
    # Its `processes_max`, if it takes issue tasks; see `core.wire.issues`.
    issue_processes: int = field(default=0, compare=False)
    is_outdated_gateway: bool = field(default=False, compare=False)  # it gets no new request

    @property
    def agent_kind(self) -> AgentKind | None:
        """None if the agent is behind one of Corral's gateways, and that does not say."""
        if self.declared_kind:
            return self.declared_kind
        if self.approval_timeout_s:  # no other runner has one
            return AgentKind.ACP
        is_gateway = self.chat or self.steering or self.late_output
        return None if is_gateway else AgentKind.OTHER

    @property
    def uses_command_table(self) -> bool:
        return self.agent_kind in (AgentKind.ACP, AgentKind.CHAT)


CardResult = Card | Unreachable | AuthFailed | Refused


class Agents(Protocol):
    """The A2A client. `agent` is an agent's key in the settings."""

    async def card(self, agent: str) -> CardResult:
        """Return the agent's card, cached while fresh. `Refused` means that it is unusable."""

    async def send(self, submission: Submission) -> SendResult:
        """Call `SendMessage` without retries, requesting an immediate response."""

    async def get(self, agent: str, task_id: str) -> GetResult: ...

    async def cancel(self, agent: str, task_id: str) -> CancelResult:
        """Call `CancelTask` without retries."""

    async def find(self, agent: str, context_id: str, message_id: str) -> FindResult:
        """Search the context's tasks for the one that our message created."""


class Subscriptions(Protocol):
    """Implemented by `Agents` whose cards can have `streams` set."""

    async def watch(self, agent: str, task_id: str, changed: Callable[[bool], None]) -> None:
        """Call `changed` for each event until the stream ends; True if the task stopped working."""


@dataclass(frozen=True, slots=True)
class LateTask:
    """A task that the agent started. `after_reply`: the task that it follows had ended by then."""

    cursor: int
    task_id: str
    context_id: str
    follows_task: str
    follows_message: str
    after_reply: bool
    user: str
    facts: RunFacts = NO_FACTS
    notice: str = ""  # the text of an event among them
    cost_report: TaskCost | None = None  # if it carries nothing else


class LateOutput(Protocol):
    """Implemented by `Agents` that support the late-output extension."""

    async def card(self, agent: str) -> CardResult: ...

    def sends_late_output(self, agent: str) -> bool:
        """Whether the card that was last fetched declares the extension. Makes no request."""

    async def list_late(self, agent: str, after: int) -> list[LateTask] | Unreachable | AuthFailed:
        """Return the next tasks past a cursor. Without any, the agent waits a while for one."""


# ---- Matrix -----------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Sent:
    """The homeserver has the event, from this attempt or an earlier one with the same id."""

    event_id: str


@dataclass(frozen=True, slots=True)
class Joined:
    """The ghost is in the room."""


@dataclass(frozen=True, slots=True)
class Limited:
    """HTTP 429: retry after `retry_after_ms`."""

    retry_after_ms: int
    code: str = "limited"


@dataclass(frozen=True, slots=True)
class TooLarge:
    """HTTP 413: a retry at this size cannot succeed."""

    code: str = "too_large"


@dataclass(frozen=True, slots=True)
class Forbidden:
    """The ghost lacks permission in the room."""

    code: str


@dataclass(frozen=True, slots=True)
class Uploaded:
    """`uri` is the content's `mxc:` address."""

    uri: str
    file: Mapping[str, Any] | None = None  # the `EncryptedFile`, in an encrypted room


@dataclass(frozen=True, slots=True)
class Pins:
    """The pinned events of a room, in order."""

    event_ids: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Found:
    """The result of searching for an event that we sent. `event_id` is None if there is none."""

    event_id: str | None


class Reader(Enum):
    """Whether a user can read what a ghost posts next."""

    READY = auto()
    NEW_DEVICE = auto()  # yes, but one device cannot read earlier events, nor edits of them
    NO_DEVICE = auto()  # not until a device of theirs can receive the key
    NO_ENCRYPTION = auto()  # no: they have never had a device


Problem = Limited | TooLarge | Forbidden | Unreachable | AuthFailed
PostResult = Sent | Problem
JoinResult = Joined | Problem
FindEventResult = Found | Problem
PinsResult = Pins | Problem
UploadResult = Uploaded | Problem

Content = Mapping[str, Any]


class Rooms(Protocol):
    """The Matrix client. `ghost` is an agent's key in the settings, not an MXID."""

    async def send(
        self, ghost: str, room_id: str, txn_id: str, event_type: str, content: Content
    ) -> PostResult:
        """Send without retries. A ghost's repeated `txn_id` creates no second event."""

    async def join(self, ghost: str, room_id: str) -> JoinResult: ...

    async def find(self, ghost: str, room_id: str, our_id: str) -> FindEventResult:
        """Search the room's recent events for ours with `our_id` in its content."""

    async def pins(self, ghost: str, room_id: str) -> PinsResult: ...

    async def set_pins(self, ghost: str, room_id: str, event_ids: Sequence[str]) -> PostResult: ...

    async def upload(self, ghost: str, data: bytes, media_type: str, name: str) -> UploadResult: ...

    async def power_level(self, room_id: str, user: str) -> int | None:
        """Return the user's power level, or None if it is unknown."""


@dataclass(frozen=True, slots=True)
class Place:
    """Where to post an event: as a reply to `reply_to` unless that is empty, in any thread."""

    room_id: str
    reply_to: str
    thread_root: str | None = None
    notify: str | None = None  # the user who gets a notification
    canceled_by: str | None = None  # named in the notice of a cancellation
    header: str = ""  # names the origin of a job that has no event to reply to
    note: str = ""  # follows the text of a notice or question
    answer_code: str = ""  # shown with a question where people cannot reply to it
    is_brief: bool = False  # an earlier question has said how to answer
    hint: str = ""  # Markdown that replaces a notice's usual text


class Contents(Protocol):
    """Builds `m.room.message` contents, each carrying `our_id`.

    The same text must always give the same parts, because their transaction ids are numbered.
    """

    def answer(self, place: Place, text: str, *, failed: bool, our_id: str) -> Sequence[Content]:
        """Build an agent's reply: one event, or several if it is too large."""

    def edit(
        self, place: Place, primary: str, text: str, *, failed: bool, our_id: str
    ) -> Sequence[Content]:
        """Edit the placeholder `primary` into the reply. Further parts follow as replies."""

    def notice(self, place: Place, reason: str, *, our_id: str) -> Content:
        """The generic text for a stable reason (`corral.bridge.domain.Reason`)."""

    def edit_notice(self, place: Place, primary: str, reason: str, *, our_id: str) -> Content: ...

    def placeholder(self, place: Place, *, our_id: str) -> Content: ...

    def threaded(self, place: Place, text: str, *, kind: str, our_id: str) -> Content:
        """A `question` at `place`, or `progress` in its thread, as `kind` says."""

    def fits(self, artifact: Artifact) -> bool:
        """Whether the artifact's text fits in one event. Otherwise it must be uploaded."""

    def artifact(
        self, place: Place, artifact: Artifact, uri: str | None, *, our_id: str
    ) -> Content:
        """`uri` is the upload's address; None when the artifact is text or a link."""
