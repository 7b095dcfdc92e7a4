"""The pieces of an agent's work, and the requests and tool calls that have started them."""

import re
from dataclasses import dataclass, field
from enum import Enum, IntEnum, auto
from typing import Final, NamedTuple, Protocol

from corral.core.wire.work import WorkKind
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.supervision.process_table import Key
from corral.runner.vendors.work_signs import Started

_DETACHES: Final = re.compile(r"(?<![&<>|])&(?![&>])|\b(?:setsid|nohup)\b")
_KILLS: Final = re.compile(
    r"(?:^|[;&|(]|\b(?:xargs|then|do))\s*(?:p?kill|killall|fuser -k)\b(?! -0)", re.MULTILINE
)


@dataclass(frozen=True, slots=True, eq=False)
class Origin:
    """The prompt that has started some work. `request` has its sender and chat, but no content."""

    sender: bytes | None = None
    asked_ms: int = 0
    task: str = ""  # see `Chat.task`
    request: PrepareRequest | None = None

    def belongs_to(self, task: str) -> bool:
        return bool(task) and self.task == task

    def shares_task(self, other: "Origin") -> bool:
        """Whether both are one task. Not every producer names its tasks."""
        return self is other or self.belongs_to(other.task)


class ListedCall(Protocol):
    """An entry in a prompt's list of tool calls. The machine only passes it back in effects."""

    id: str


class CallUpdate(NamedTuple):
    """What one `session/update` says about a tool call."""

    id: str
    facts: dict[str, str]  # see `tool_calls.summarise`
    command: str = ""
    is_start: bool = False
    status: str = ""
    exit_status: int | None = None
    is_subagents: bool = False

    @property
    def is_end(self) -> bool:
        return self.status in ("completed", "failed")


@dataclass(slots=True, eq=False)
class OpenCall:
    """A tool call whose end the agent has not reported."""

    start: CallUpdate
    prompt: Origin | None  # None in a turn of the agent's own
    facts: dict[str, str] = field(default_factory=dict)
    command_lines: list[str] = field(default_factory=list)  # an update may have only a title
    background_key: str = ""  # the vendor's name for it, once it runs in the background
    item: "Command | None" = None  # that has its processes

    @property
    def runs_command(self) -> bool:
        return bool(self.background_key) or self.facts.get("kind") == "execute"

    @property
    def is_background(self) -> bool:
        return bool(self.background_key) or "background" in self.facts

    @property
    def text(self) -> str:
        return self.facts.get("command") or self.facts.get("title", "")

    @property
    def detaches(self) -> bool:
        """Whether the command line itself leaves something running, unlike a tool's own daemon."""
        return any(map(_DETACHES.search, self.command_lines))

    @property
    def kills(self) -> bool:
        return any(map(_KILLS.search, self.command_lines))


class Stop(IntEnum):
    """How far an item is from being wanted."""

    NONE = auto()
    ABANDONED = auto()  # its task was stopped, and has left it running
    DISMISSED = auto()  # the agent has asked for its end
    STOPPED = auto()  # by the runner
    DEFERRED = auto()  # likewise, but it has yet to be ended, once no other work would end with it


@dataclass(slots=True, eq=False, kw_only=True)
class Item:
    """One piece of work. `text` is one short line without secrets. Times are Unix times."""

    kind: WorkKind
    origin: Origin
    text: str = ""
    started_ms: int = 0
    turn_number: int = 0  # of the turn in which it began
    listed_call: ListedCall | None = None  # that started it, if a prompt made that call
    stop: Stop = Stop.NONE
    is_awaited: bool = False  # the model has asked for it, and nobody has been told of its end
    wakes_agent: bool = False  # the agent tracks it, and starts a turn at its end

    @property
    def is_stopped(self) -> bool:
        return self.stop >= Stop.STOPPED

    @property
    def is_helper(self) -> bool:
        return False

    def raise_stop(self, stop: Stop) -> None:
        self.stop = max(self.stop, stop)


class Source(Enum):
    """How a command became known."""

    CALL = auto()
    SCAN = auto()  # no call has named it, so its text is a command line from /proc
    HELPER = auto()  # likewise, and the agent's program has started it, not its model


@dataclass(slots=True, eq=False, kw_only=True)
class Command(Item):
    """A tree of processes. It is alive while they exist, whatever the adapter has reported."""

    source: Source = Source.CALL
    call: OpenCall | None = None
    call_id: str = ""  # empty once another call has the same id
    exit_status: int | None = None
    processes: set[Key] = field(default_factory=set)
    sessions: set[int] = field(default_factory=set)
    seen_ms: int = 0  # when it was last seen alive
    counts_from_ms: int = 0  # if it is gone by then, it was no work of its own
    settles_ms: int = 0  # processes that exit by then were only the tail of their call

    @property
    def is_helper(self) -> bool:
        return self.source is Source.HELPER

    @property
    def is_detached(self) -> bool:
        """Whether its call's end and exit status are not its own."""
        return self.call is not None and self.call.detaches

    @property
    def has_lasted(self) -> bool:
        return self.seen_ms >= self.counts_from_ms


@dataclass(slots=True, eq=False, kw_only=True)
class Reported(Item):
    """A subagent, timer or goal. It lives inside the agent, so only `sign` is known of it."""

    sign: Started
    expires_ms: int = 0  # if set, it is over unless a turn runs by then

    @property
    def due_ms(self) -> int:
        """The time of a timer that fires once, or 0."""
        return 0 if self.sign.repeats else self.sign.due_ms
