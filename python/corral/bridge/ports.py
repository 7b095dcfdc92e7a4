"""Interfaces from the worker to A2A and Matrix. Intake's types are in `incoming`.

Implementations return one of the listed types and raise only `asyncio.CancelledError`; any other
exception is an internal error. `code` is a stable word without message content. Times are in
seconds unless the name says otherwise.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Final, Protocol

# ---- A2A --------------------------------------------------------------------------------------


class TaskState(StrEnum):
    """The states of an A2A task, for both versions of the protocol."""

    SUBMITTED = "submitted"
    WORKING = "working"
    INPUT_REQUIRED = "input-required"
    AUTH_REQUIRED = "auth-required"
    COMPLETED = "completed"
    FAILED = "failed"
    CANCELED = "canceled"
    REJECTED = "rejected"


TASK_ENDED: Final = frozenset(
    {TaskState.COMPLETED, TaskState.FAILED, TaskState.CANCELED, TaskState.REJECTED}
)


@dataclass(frozen=True, slots=True)
class Artifact:
    """One part of a result besides its text: `text`, `data` or `url` is set."""

    artifact_id: str
    name: str
    text: str | None = None
    data: bytes | None = None
    media_type: str = "text/plain"
    url: str | None = None
    structured: bool = field(default=False, compare=False)  # `data` is the JSON of a data part


@dataclass(frozen=True, slots=True)
class TaskView:
    """A task as the agent shows it. `text` is of its status or final message, perhaps empty."""

    task_id: str
    context_id: str
    state: TaskState
    text: str = ""
    artifacts: tuple[Artifact, ...] = ()
    # The status message's id and the status timestamp, if given: they identify a question.
    status_id: str = field(default="", compare=False)
    status_time: str = field(default="", compare=False)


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


@dataclass(frozen=True, slots=True)
class NeverLeft:
    """Not sent, or rejected for lack of capacity (`full`). Safe to retry with the same id."""

    code: str
    full: bool = False


@dataclass(frozen=True, slots=True)
class MayHaveLeft:
    """Possibly sent. Retried only if the agent is idempotent."""

    code: str


@dataclass(frozen=True, slots=True)
class Refused:
    """The agent refused before it executed anything. `reason` is content-free."""

    code: str
    reason: str = ""


@dataclass(frozen=True, slots=True)
class AuthFailed:
    """The other side does not accept us (401, 403): nothing was done, and nothing is spent."""

    code: str


@dataclass(frozen=True, slots=True)
class Task:
    """There is a task, perhaps ended already."""

    view: TaskView


@dataclass(frozen=True, slots=True)
class Reply:
    """The agent answered with a message, without a task."""

    text: str
    context_id: str
    artifacts: tuple[Artifact, ...] = ()


@dataclass(frozen=True, slots=True)
class TaskGone:
    """The agent does not know the task (any more)."""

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
    """The task is over, or the agent does not cancel."""

    code: str = "task_not_cancelable"


@dataclass(frozen=True, slots=True)
class NotFound:
    """The agent lists no task with our message id. It proves nothing."""


@dataclass(frozen=True, slots=True)
class Unsupported:
    """This agent cannot be asked that (0.3 has no list of tasks)."""


SendAnswer = Task | Reply | NeverLeft | MayHaveLeft | Refused | AuthFailed
GetAnswer = Task | TaskGone | Unreachable | AuthFailed
CancelAnswer = Canceled | NotCancelable | TaskGone | NeverLeft | MayHaveLeft | AuthFailed
FindAnswer = Task | NotFound | Unsupported | Unreachable | AuthFailed


@dataclass(frozen=True, slots=True)
class Card:
    """An agent card. `idempotent_for_s` is how long the agent deduplicates a message id."""

    name: str
    protocol: str  # "1.0" or "0.3"
    idempotent_for_s: float | None = None
    lists_tasks: bool = False
    streams: bool = field(default=False, compare=False)  # `Subscriptions.watch` can be used


CardAnswer = Card | Unreachable | AuthFailed | Refused


class Agents(Protocol):
    """The A2A side; `agent` is the key of the agents' table."""

    async def card(self, agent: str) -> CardAnswer:
        """The agent's card, from a cache while it is fresh. `Refused`: it can not be used."""

    async def send(self, submission: Submission) -> SendAnswer:
        """One `SendMessage`, at most: no retry inside. Asks for an immediate answer."""

    async def get(self, agent: str, task_id: str) -> GetAnswer: ...

    async def cancel(self, agent: str, task_id: str) -> CancelAnswer:
        """One `CancelTask`, at most."""

    async def find(self, agent: str, context_id: str, message_id: str) -> FindAnswer:
        """The task that our message made, by what the agent lists for the context."""


class Subscriptions(Protocol):
    """Implemented by `Agents` whose cards can have `streams` set."""

    async def watch(self, agent: str, task_id: str, changed: Callable[[bool], None]) -> None:
        """Call `changed` for each event until the stream ends; True if the task stopped working."""


# ---- Matrix -----------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Sent:
    """The homeserver has the event (now, or from an earlier try under the same id)."""

    event_id: str


@dataclass(frozen=True, slots=True)
class Joined:
    """The ghost is in the room."""


@dataclass(frozen=True, slots=True)
class Limited:
    """429: not before `retry_after_ms`."""

    retry_after_ms: int


@dataclass(frozen=True, slots=True)
class TooLarge:
    """413: it will never be accepted in this size."""

    code: str = "too_large"


@dataclass(frozen=True, slots=True)
class Forbidden:
    """The room does not let the ghost do that."""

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
    """An earlier event of ours with the id that was looked for; None: there is none."""

    event_id: str | None


Problem = Limited | TooLarge | Forbidden | Unreachable | AuthFailed
PostAnswer = Sent | Problem
JoinAnswer = Joined | Problem
FindEventAnswer = Found | Problem
PinsAnswer = Pins | Problem
UploadAnswer = Uploaded | Problem

Content = Mapping[str, Any]


class Rooms(Protocol):
    """The Matrix side; `ghost` is the key of the agents' table, not the MXID."""

    async def send(
        self, ghost: str, room_id: str, txn_id: str, event_type: str, content: Content
    ) -> PostAnswer:
        """One try. The same `txn_id` of a ghost makes one event."""

    async def join(self, ghost: str, room_id: str) -> JoinAnswer: ...

    async def find(self, ghost: str, room_id: str, our_id: str) -> FindEventAnswer:
        """The event of ours that carries `our_id` in its content, among the newest of the room."""

    async def pins(self, ghost: str, room_id: str) -> PinsAnswer: ...

    async def set_pins(self, ghost: str, room_id: str, event_ids: Sequence[str]) -> PostAnswer: ...

    async def upload(self, ghost: str, data: bytes, media_type: str, name: str) -> UploadAnswer: ...

    async def power_level(self, room_id: str, user: str) -> int | None:
        """None: not known."""


@dataclass(frozen=True, slots=True)
class Place:
    """Where an event of ours belongs: in reply to `reply_to`, in the thread if there is one."""

    room_id: str
    reply_to: str
    thread_root: str | None = None
    notify: str | None = None  # the user who gets a notification


class Contents(Protocol):
    """Builds `m.room.message` contents, each carrying `our_id`.

    The same text must always give the same parts, because their transaction ids are numbered.
    """

    def answer(self, place: Place, text: str, *, failed: bool, our_id: str) -> Sequence[Content]:
        """An agent's answer, split where it is too large for one event (at least one)."""

    def edit(
        self, place: Place, primary: str, text: str, *, failed: bool, our_id: str
    ) -> Sequence[Content]:
        """The placeholder `primary` becomes the answer; further parts follow as replies."""

    def notice(self, place: Place, reason: str, *, our_id: str) -> Content:
        """The generic text for a stable reason (`corral.bridge.domain.Reason`)."""

    def edit_notice(self, place: Place, primary: str, reason: str, *, our_id: str) -> Content: ...

    def placeholder(self, place: Place, *, our_id: str) -> Content: ...

    def threaded(self, place: Place, text: str, *, kind: str, our_id: str) -> Content:
        """A question or progress, in the thread of `place` (`kind`: `question`, `progress`)."""

    def fits(self, artifact: Artifact) -> bool:
        """Whether its text can be shown in one event; else it is to be uploaded."""

    def artifact(
        self, place: Place, artifact: Artifact, uri: str | None, *, our_id: str
    ) -> Content:
        """`uri` is the upload's address; None when the artifact is text or a link."""
