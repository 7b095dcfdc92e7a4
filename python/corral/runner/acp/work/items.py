"""The items of a conversation's account of work, and how a notice names them. No I/O."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from corral.core.clock import wall_ms
from corral.core.wire.a2a import WORK_ENDING
from corral.core.wire.work import LOOPS, WorkKind
from corral.runner.acp.tools.tool_calls import format_code
from corral.runner.acp.work.work_log import CALLS_SHOWN_MAX, STARTED, Call
from corral.runner.supervision.processes import Key


class Origin(NamedTuple):
    """The request that has started some work."""

    sender: bytes | None = None
    asked_ms: int = 0
    task: str = ""  # see `Chat.task`

    def belongs_to(self, task: str) -> bool:
        return bool(task) and self.task == task


@dataclass(slots=True, eq=False)
class Item:
    """One piece of work. `text` is one short line without secrets. Times are Unix times."""

    kind: WorkKind
    text: str
    origin: Origin
    started_ms: int = field(default_factory=wall_ms)
    key: str = ""  # the vendor's name for it
    call: Call | None = None  # that started it, if a prompt made that call
    is_stop_deferred: bool = False  # it ends as soon as no other work would end with it
    is_session: bool = False  # of a subagent: `session/cancel` takes its key
    # Whether its end is news, and for whom:
    is_awaited: bool = False  # the model has asked for it, and nobody has been told of its end
    has_outlived_turn: bool = False
    wakes_agent: bool = False  # the agent tracks it, and starts a turn at its end
    is_stopped: bool = False  # by the runner
    is_abandoned: bool = False  # its task was stopped, and has left it running
    # Of a command:
    call_id: str = ""  # of the call that has started it
    is_detached: bool = False  # its call's end and exit status are not its own
    exit_status: int | None = None
    seen_ms: int = 0  # when it was last seen alive
    counts_from_ms: int = 0  # if it is gone by then, it was no work of its own
    processes: set[Key] = field(default_factory=set)
    sessions: set[int] = field(default_factory=set)
    is_unnamed: bool = False  # no call has named it, so `text` is a command line from /proc
    is_helper: bool = False  # the agent's program has started it, and not its model
    is_dismissed: bool = False  # the agent has asked for its end
    settles_ms: int = 0  # processes that exit by then were only the tail of their call
    # Of a timer or a goal:
    due_ms: int = 0  # of a timer that fires once
    expires_ms: int = 0  # if set, it is over unless a turn runs by then
    is_stored: bool = False

    def describe(self) -> str:
        if not self.text:
            return f"a {self.kind}"
        code = format_code(self.text)
        return code if self.kind is WorkKind.COMMAND else f"the {self.kind} {code}"


def describe_lost(items: Iterable[Item]) -> str:
    """Return the list for a notice that this work was cut short. Empty if it names nothing."""
    lists: dict[str, list[str]] = {STARTED: [], "Ended": []}
    for item in items:
        if item.kind is not WorkKind.TURN and not item.is_helper:
            lists["Ended" if item.kind in LOOPS else STARTED].append(item.describe())
    sentences = [
        f"{heading}: {', '.join(list(dict.fromkeys(names))[-CALLS_SHOWN_MAX:])}."
        for heading, names in lists.items()
        if names
    ]
    return " ".join([*sentences, WORK_ENDING]) if sentences else ""
