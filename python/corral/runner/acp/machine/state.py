"""The state of one conversation. Only the rules in this package write it.

The latest request has a phase:

| phase | its prompt | holds | next |
| --- | --- | --- | --- |
| `Preparing` | is not sent yet | a follow-up | `Confirming`, `Running`, `Withdrawn`, `Ended` |
| `Confirming` | waits for a person's approval | a follow-up | `Preparing`, `Withdrawn` |
| `Withdrawn` | was cancelled before it was sent | | `Cancelled` |
| `Running` | is with the agent, or at a question | a follow-up | `Cancelling`, `Ended` |
| `Cancelling` | is with the agent, which must stop | | `Cancelled` |
| `Ended` | has a stop reason or an error | that result | `Cancelled`, `Uncollected` |
| `Cancelled` | likewise, and was cancelled | that result | |
| `Uncollected` | has a reply that no turn has taken | that result | |

So has the agent, which also works without a request:

| phase | the agent | holds | next |
| --- | --- | --- | --- |
| `Idle` | runs no turn; background work may go on | | any but `Trailing` and `Dead` |
| `Answering` | works on a request's prompt | its turn | `Idle`, `Trailing`, `OwnTurn`, `Dead` |
| `Reporting` | was told that work has ended | its turn | `Idle`, `Trailing`, `OwnTurn` |
| `Informing` | was told that a task is stopped | its turn | `Idle`, `Trailing` |
| `Trailing` | has responded, but not ended that turn | | `Idle`, or any with a prompt |
| `OwnTurn` | has started a turn by itself | its cause | `Idle`, `Trailing`, `Answering` |
| `Dead` | has died during a prompt | | |
| `CommandsOnly` | has lost its program to a stop | | |

A stop can lead to `CommandsOnly` whenever no request runs. `Closing` can begin in any phase, and
freezes the agent's phase and its inventory.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum, IntEnum, auto
from typing import NamedTuple

from corral.core.wire.chats import Chat
from corral.core.wire.work import WorkKind
from corral.runner.acp.machine.effects import Effect
from corral.runner.acp.machine.events import Traits
from corral.runner.acp.machine.fieldless import Fieldless
from corral.runner.acp.machine.inventory import Inventory
from corral.runner.acp.machine.items import Item, Origin
from corral.runner.acp.machine.snapshot import Snapshot
from corral.runner.protocol.messages import PrepareRequest, RunResult
from corral.runner.replies.outcome import AgentError

PromptResult = str | AgentError | None  # a stop reason, or None if the runner has given it up


class Settings(NamedTuple):
    """The source's settings that the rules read."""

    late_output: bool
    auto_continue: bool
    idle_timeout_s: float
    background_timeout_s: float


# ------------------------------------------------------------ the phases of a request


class Preparing(NamedTuple):
    follow_up: PrepareRequest | None = None


class Confirming(NamedTuple):
    follow_up: PrepareRequest | None = None


class Withdrawn(Fieldless):
    pass


class Running(NamedTuple):
    follow_up: PrepareRequest | None = None


class Cancelling(Fieldless):
    pass


class Ended(NamedTuple):
    result: PromptResult = None


class Cancelled(NamedTuple):
    result: PromptResult


class Uncollected(NamedTuple):
    result: PromptResult


OpenPhase = Preparing | Confirming | Running
FinalPhase = Ended | Cancelled | Uncollected


@dataclass(slots=True, eq=False)
class Request:
    """One request to the agent, from its start to its result. Questions make it span turns."""

    phase: OpenPhase | Withdrawn | Cancelling | FinalPhase = field(default_factory=Ended)
    sender: bytes | None = None
    chat: Chat = field(default_factory=Chat)
    origin: Origin | None = None  # of its work, once a prompt of it was sent
    denied: bool = False  # one of its tool calls was denied
    is_steered: bool = False  # it was sent a correction
    has_delegated: bool = False  # it has started a subagent
    is_end_reported: bool = False  # by a sign, which can follow its response

    @property
    def is_running(self) -> bool:
        """Whether the agent has the prompt, and has not responded."""
        return isinstance(self.phase, Running | Cancelling)

    @property
    def is_cancelled(self) -> bool:
        return isinstance(self.phase, Withdrawn | Cancelling | Cancelled | Uncollected)

    @property
    def follow_up(self) -> PrepareRequest | None:
        """The words of a denial or an answer, to be sent next."""
        return self.phase.follow_up if isinstance(self.phase, OpenPhase) else None

    @property
    def result(self) -> PromptResult:
        return self.phase.result if isinstance(self.phase, FinalPhase) else None

    @property
    def has_stop_reason(self) -> bool:
        """Whether the prompt has ended without an error."""
        return isinstance(self.result, str)

    @property
    def expects_failure(self) -> bool:
        """Whether the next sign of a failed turn is about this prompt."""
        may_have_failed = self.is_running or isinstance(self.result, AgentError)
        return may_have_failed and not self.is_end_reported


# ------------------------------------------------------------ the phases of the agent


class Progress(Enum):
    """What the agent's signs have said about the turn for a prompt."""

    EXPECTED = auto()
    OPEN = auto()
    ENDED = auto()
    OVERTAKEN = auto()  # a turn of its own has begun, before the prompt's response was read


class OwnCycle(Enum):
    """An agent may finish work of its own before it starts on the prompt."""

    POSSIBLE = auto()
    ENDED = auto()
    IMPOSSIBLE = auto()


class Idle(Fieldless):
    pass


@dataclass(slots=True)
class Answering:
    progress: Progress
    own_cycle: OwnCycle = OwnCycle.IMPOSSIBLE


@dataclass(slots=True)
class Reporting:
    progress: Progress
    turn: Item


@dataclass(slots=True)
class Informing:
    progress: Progress


class Trailing(Fieldless):
    pass


class OwnTurn(NamedTuple):
    turn: Item  # not in the inventory if it is for a goal, or was stopped
    news: Sequence[Item] = ()  # the ended work that has started it


class Dead(Fieldless):
    pass


class CommandsOnly(Fieldless):
    pass


OwnPrompt = Reporting | Informing
Prompted = Answering | Reporting | Informing
AgentPhase = Idle | Prompted | Trailing | OwnTurn | Dead | CommandsOnly


class CloseStep(IntEnum):
    EXITING = auto()  # the agent may end by itself
    STOPPING = auto()  # somebody is told of its end, so its work is killed first
    KILLING = auto()  # that has begun, and its further output is dropped
    CLOSED = auto()


class Closing(NamedTuple):
    """The end of the agent's process. With a `reason`, the channel gets a notice."""

    step: CloseStep
    reason: str = ""


class Guard(NamedTuple):
    """The time after a stop in which the agent may use no tool.

    It takes a stopped command for a failed one, and might run it again.
    """

    until_s: float
    stopped: Sequence[Origin]


class Trigger(NamedTuple):
    """The end of some work, to which the agent may react with its next own turn."""

    item: Item
    until_s: float  # infinite while a turn runs
    news: Sequence[Item] = ()  # what has ended after the turn that started it


@dataclass(slots=True)
class State:
    """One conversation. Queries answer for the moment `now`, which is that of the last event."""

    settings: Settings
    traits: Traits = field(default_factory=Traits)
    request: Request = field(default_factory=Request)
    agent: AgentPhase = field(default_factory=Idle)
    closing: Closing | None = None
    guard: Guard | None = None
    inventory: Inventory = field(default_factory=Inventory)
    is_watched: bool = False  # see `WatchStarted`
    # Whose work it is:
    prompter: Origin = field(default_factory=Origin)  # of the latest prompt
    starter: Origin = field(default_factory=Origin)  # of what the agent does between prompts
    last_cause: Origin | None = None  # of the latest own turn, or of work that has ended since
    trigger: Trigger | None = None
    # Failures:
    failure_count: int = 0  # of requests in a row
    failed: Origin | None = None  # a turn of it has failed, and only commands have followed
    untold_stop: Origin | None = None  # that task was stopped, and the model does not know
    # The turns that wait for an own turn, each with the notice that it gets if that has failed.
    waiting: dict[str, RunResult | None] = field(default_factory=dict)
    held_notice: RunResult | None = None  # of an own turn; it follows the running prompt's reply
    posted_failure: tuple[str, int] | None = None  # kind and reset, if that was the last message
    # Own turns:
    unreported_turns: int = 0  # since the producer was last told
    report_counts: Counter[object] = field(default_factory=Counter)  # by task
    retired_ms: int = 0  # work that began by then gets a notice, and no report
    # Monotonic times:
    posted_s: float = 0.0
    turn_ended_s: float = 0.0
    released_s: float | None = None  # None while a turn or a cancel has the conversation
    # The event that is being applied:
    now: Snapshot = field(default_factory=Snapshot)
    effects: list[Effect] = field(default_factory=list)

    def emit(self, *effects: Effect) -> None:
        self.effects += effects

    @property
    def is_claimed(self) -> bool:
        return self.released_s is None

    @property
    def has_late_output(self) -> bool:
        """Whether what the agent writes or asks between turns is posted."""
        if self.closing is not None and self.closing.step is CloseStep.CLOSED:
            return False
        return self.settings.late_output and self.is_watched

    @property
    def is_between_prompts(self) -> bool:
        """Whether the agent's output is late output now."""
        return self.has_late_output and not self.request.is_running

    @property
    def is_turn_open(self) -> bool:
        if isinstance(self.agent, Prompted):
            return self.agent.progress in (Progress.OPEN, Progress.OVERTAKEN)
        return isinstance(self.agent, Trailing | OwnTurn)

    @property
    def is_model_busy(self) -> bool:
        return isinstance(self.agent, Answering) or self.is_turn_open

    @property
    def idle_s(self) -> float:
        """The time since the last turn."""
        return self.now.mono_s - self.turn_ended_s

    @property
    def cause(self) -> Origin:
        """The request whose work has caused the agent's latest own turn, as far as is known."""
        return self.last_cause or self.failed or self.starter

    @property
    def pending_trigger(self) -> Trigger | None:
        """The trigger, if the agent may yet start a turn for it."""
        if self.trigger is None or self.now.mono_s >= self.trigger.until_s:
            return None
        return self.trigger

    @property
    def unread_news(self) -> list[Item]:
        """The ended work that the agent has tracked, and on which it has yet to report."""
        news = list(self.agent.news) if isinstance(self.agent, OwnTurn) else []
        if trigger := self.pending_trigger:
            news += trigger.news
        return news

    @property
    def own_origin(self) -> Origin:
        """Of work that begins between prompts. It belongs to the person who approves it."""
        return self.cause if self.cause.sender == self.starter.sender else self.starter

    @property
    def awaits_retry(self) -> bool:
        """Whether a retry may come, which must learn what the agent does by itself until then."""
        return self.failed is not None and self.settings.auto_continue

    @property
    def forbids_tools(self) -> bool:
        return self.guard is not None and self.now.mono_s < self.guard.until_s

    @property
    def forbids_turn(self) -> bool:
        """Whether a turn that the agent starts now is its reaction to a stop."""
        if self.guard is None or not self.forbids_tools:
            return False
        return any(self.cause.shares_task(origin) for origin in self.guard.stopped)

    @property
    def is_turn_stopped(self) -> bool:
        """Whether the agent works without a request, and was told to stop."""
        return isinstance(self.agent, OwnTurn | Reporting) and self.agent.turn.is_stopped

    @property
    def is_interrupted(self) -> bool:
        """Whether the agent is being stopped, so that its requests are cancelled, not asked."""
        # Once a cancelled prompt has ended, a request may come from background work.
        if self.request.is_cancelled and not self.is_between_prompts:
            return True
        if self.forbids_tools or self.is_turn_stopped:
            return True
        return self.request.follow_up is not None or self.closing is not None

    @property
    def background(self) -> list[Item]:
        """The items without those of a running or interrupted prompt, whose notice lists them."""
        if isinstance(self.agent, Answering | Dead):
            return [item for item in self.inventory.items if item.origin is not self.prompter]
        return self.inventory.items

    @property
    def earlier_work(self) -> list[Item]:
        """What requests before the latest have left."""
        return [item for item in self.inventory.lasting if item.origin is not self.request.origin]

    @property
    def has_running_work(self) -> bool:
        """Whether something that the model has started goes on outside a prompt."""
        return self.inventory.has_own_calls or any(not item.is_helper for item in self.background)

    @property
    def may_react(self) -> bool:
        return self.now.mono_s < self.inventory.reacts_until_s

    @property
    def owes_report(self) -> bool:
        """Whether the agent has yet to react to the end of its work."""
        return self.inventory.owes_report and self.may_react

    @property
    def has_background_work(self) -> bool:
        """Whether the agent writes, or work runs or has just ended, outside a prompt."""
        if not self.has_late_output:
            return False
        if self.now.draft is not None or self.may_react:
            return True
        return self.inventory.has_own_calls or bool(self.inventory.endings.items)

    @property
    def has_work_to_lose(self) -> bool:
        """Whether a kill would cost work, a report on it, or text that is not posted yet."""
        if not self.has_background_work:
            return False
        draft = self.now.draft
        if draft is not None and (draft.has_output or draft.is_growing):
            return True
        return self.has_running_work or self.owes_report

    @property
    def has_open_work(self) -> bool:
        """Like `has_background_work`, without the time to react where no report is owed."""
        if not self.has_background_work:
            return False
        if self.now.draft is not None or self.inventory.unreported:
            return True
        return self.has_work_to_lose

    @property
    def may_change_files(self) -> bool:
        """Like `has_background_work`, without timers and the time to react."""
        if not self.has_late_output:
            return False
        if self.now.draft is not None or self.inventory.has_own_calls:
            return True
        return any(item.kind is not WorkKind.TIMER for item in self.inventory.items)

    def would_interrupt(self, *, has_exited: bool) -> bool:
        """Whether the agent's end loses work. If it has exited, its commands were killed too."""
        if not self.has_background_work:
            return False
        if self.has_running_work:
            return True
        draft = self.now.draft
        if draft is None:
            return self.owes_report
        if self.traits.starts_own_turns and draft.is_growing:
            return True
        return self.owes_report and (has_exited or not draft.has_answer)
