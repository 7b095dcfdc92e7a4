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
    """The prompt that started a command, subagent or timer, and so whom that belongs to.

    `request` has the sender and the chat, but no content.
    """

    sender: bytes | None = None
    asked_ms: int = 0
    task: str = ""  # see `Chat.task`
    request: PrepareRequest | None = None
    charged_task: str = ""  # its `task`, or its turn if the producer has named none

    def belongs_to(self, task: str) -> bool:
        """Whether this prompt is the request named `task`, or a retry. "" matches nothing."""
        return bool(task) and task in (self.task, self.charged_task)

    def shares_task(self, other: Origin) -> bool:
        """Whether two prompts are the same, or are attempts at the same named request.

        Not every sender of requests names them.
        """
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
        """Whether the tool call has completed or failed."""
        return self.status in ("completed", "failed")


@dataclass(slots=True, eq=False)
class OpenCall:
    """A tool call whose end the agent has not reported."""

    start: CallUpdate
    prompt: Origin | None  # None in a turn of the agent's own
    facts: dict[str, str] = field(default_factory=dict)
    command_lines: list[str] = field(default_factory=list)  # an update may have only a title
    background_key: str = ""  # the vendor's name for it, once it runs in the background
    item: Command | None = None  # that has its processes

    @property
    def runs_command(self) -> bool:
        return bool(self.background_key) or self.facts.get("kind") == "execute"

    @property
    def is_background(self) -> bool:
        return bool(self.background_key) or "background" in self.facts

    @property
    def text(self) -> str:
        """The call's command line, or else its title."""
        return self.facts.get("command") or self.facts.get("title", "")

    @property
    def detaches(self) -> bool:
        """Whether the command line itself leaves a process running, as with `&` or `nohup`.

        A daemon that a tool starts for itself does not count.
        """
        return any(map(_DETACHES.search, self.command_lines))

    @property
    def kills(self) -> bool:
        """Whether the command line signals other processes, as `kill` and `pkill` do."""
        return any(map(_KILLS.search, self.command_lines))


class StopState(IntEnum):
    """Whether a command, subagent or timer was stopped, and by whom.

    A higher value overrides a lower one.
    """

    NONE = auto()
    ABANDONED = auto()  # its task was stopped, and has left it running
    DISMISSED = auto()  # the agent has asked for its end
    STOPPED = auto()  # by the runner
    DEFERRED = auto()  # likewise, but it has yet to be ended, once no other work would end with it


@dataclass(slots=True, eq=False, kw_only=True)
class Item:
    """One thing that an agent has running: a command, subagent, timer, goal or unprompted turn.

    A goal is a mode in which the agent prompts itself until a condition holds. `text` describes
    it in one short line without secrets. Times are Unix times.
    """

    kind: WorkKind
    origin: Origin
    text: str = ""
    started_ms: int = 0
    turn_number: int = 0  # of the turn in which it began
    listed_call: ListedCall | None = None  # that started it, if a prompt made that call
    stop: StopState = StopState.NONE
    is_awaited: bool = False  # the model has asked for it, and nobody has been told of its end
    wakes_agent: bool = False  # the agent tracks it, and starts a turn at its end

    @property
    def is_stopped(self) -> bool:
        return self.stop >= StopState.STOPPED

    @property
    def is_helper(self) -> bool:
        """Whether the agent's program has started this for itself, without its model."""
        return False

    def raise_stop(self, stop: StopState) -> None:
        """Mark this as stopped in the given way, unless a stronger `StopState` is set."""
        self.stop = max(self.stop, stop)


class Discovery(Enum):
    """How the runner has learned of a command."""

    CALL = auto()
    SCAN = auto()  # no call has named it, so its text is a command line from /proc
    HELPER = auto()  # likewise, and the agent's program has started it, not its model


@dataclass(slots=True, eq=False, kw_only=True)
class Command(Item):
    """A running command, as a tree of processes.

    It is alive while those processes exist, whatever the adapter has reported.
    """

    source: Discovery = Discovery.CALL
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
        """Whether the agent's program has started this for itself, without its model."""
        return self.source is Discovery.HELPER

    @property
    def is_detached(self) -> bool:
        """Whether its tool call has put it in the background, as with `&`.

        The call's end and exit status then say nothing about the command.
        """
        return self.call is not None and self.call.detaches

    @property
    def has_lasted(self) -> bool:
        """Whether it has run long enough to count as a background command."""
        return self.seen_ms >= self.counts_from_ms


@dataclass(slots=True, eq=False, kw_only=True)
class ReportedItem(Item):
    """A subagent, a timer, or a goal with which the agent keeps prompting itself.

    It lives inside the agent's program, so the runner knows only what the agent has said about
    it, which is in `sign`.
    """

    sign: Started
    expires_ms: int = 0  # if set, it is over unless a turn runs by then

    @property
    def due_ms(self) -> int:
        """The Unix ms at which this fires if it is a one-off timer, or else 0."""
        return 0 if self.sign.repeats else self.sign.due_ms
