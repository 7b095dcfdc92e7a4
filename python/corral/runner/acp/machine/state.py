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
from corral.runner.acp.machine.events import AgentTraits
from corral.runner.acp.machine.fieldless import Fieldless
from corral.runner.acp.machine.inventory import Inventory
from corral.runner.acp.machine.items import Item, Origin
from corral.runner.acp.machine.snapshot import Snapshot
from corral.runner.protocol.messages import PrepareRequest, RunResult
from corral.runner.replies.outcome import AgentError

PromptResult = str | AgentError | None  # a stop reason, or None if the runner has given it up


class Settings(NamedTuple):
    """The configuration that the state machine reads, from the source of the requests."""

    late_output: bool
    auto_continue: bool
    idle_timeout_s: float
    background_timeout_s: float


# ------------------------------------------------------------ the phases of a request


class Preparing(NamedTuple):
    """The phase of a person's or schedule's request before its prompt is sent to the agent."""

    follow_up: PrepareRequest | None = None


class Confirming(NamedTuple):
    """The phase of a request whose slash command waits for a person's approval."""

    follow_up: PrepareRequest | None = None


class Withdrawn(Fieldless):
    """The phase of a request that was cancelled before its prompt was sent."""


class Running(NamedTuple):
    """The phase of a request whose prompt is with the agent, or waits at a question."""

    follow_up: PrepareRequest | None = None


class Cancelling(Fieldless):
    """The phase of a request that was cancelled, until the agent responds to its prompt."""


class Ended(NamedTuple):
    """The phase of a request whose prompt has ended, with a stop reason or an error."""

    result: PromptResult = None


class Cancelled(NamedTuple):
    """The phase of a cancelled request whose prompt has ended."""

    result: PromptResult


class Uncollected(NamedTuple):
    """The phase of a finished request whose reply could not be posted.

    Its question was cancelled, so no turn was left to take the reply.
    """

    result: PromptResult


OpenPhase = Preparing | Confirming | Running
FinalPhase = Ended | Cancelled | Uncollected


@dataclass(slots=True, eq=False)
class Request:
    """One request to the agent, from its start to its result. Questions make it span turns."""

    phase: OpenPhase | Withdrawn | Cancelling | FinalPhase = field(default_factory=Ended)
    sender: bytes | None = None
    chat: Chat = field(default_factory=Chat)
    origin: Origin | None = None  # that its work gets; None until its prompt is sent
    denied: bool = False  # one of its tool calls was denied
    is_steered: bool = False  # it was sent a correction
    has_delegated: bool = False  # it has started a subagent
    is_end_reported: bool = False  # a sign has said that its turn is over

    @property
    def is_running(self) -> bool:
        """Whether the agent has the prompt, and has not responded."""
        return isinstance(self.phase, Running | Cancelling)

    @property
    def is_cancelled(self) -> bool:
        """Whether this request was cancelled, at whichever phase."""
        return isinstance(self.phase, Withdrawn | Cancelling | Cancelled | Uncollected)

    @property
    def follow_up(self) -> PrepareRequest | None:
        """The words that a person added when denying a tool call or answering a question.

        They are sent to the agent next, within this request.
        """
        return self.phase.follow_up if isinstance(self.phase, OpenPhase) else None

    @property
    def result(self) -> PromptResult:
        """How the request's prompt has ended, or None if it has no result yet."""
        return self.phase.result if isinstance(self.phase, FinalPhase) else None

    @property
    def has_stop_reason(self) -> bool:
        """Whether the prompt has ended without an error."""
        return isinstance(self.result, str)

    @property
    def expects_failure(self) -> bool:
        """Whether the agent's next report of a failed turn is about this request's prompt."""
        may_have_failed = self.is_running or isinstance(self.result, AgentError)
        return may_have_failed and not self.is_end_reported


# ------------------------------------------------------------ the phases of the agent


class TurnProgress(Enum):
    """Whether the agent has said yet that its turn for a prompt has started, or ended.

    Those messages arrive apart from the prompt's response, before or after it.
    """

    EXPECTED = auto()  # no sign of its start has arrived
    OPEN = auto()
    ENDED = auto()
    OVERTAKEN = auto()  # a turn of its own has begun, before the prompt's response was read


class OwnCycle(Enum):
    """Whether text that arrives during a prompt may belong to an unprompted turn instead.

    An agent may finish a round of what it was doing by itself before it starts on the prompt.
    That round's text is then split from the reply, and posted as a separate message.
    """

    POSSIBLE = auto()
    ENDED = auto()  # the text so far was such a cycle's, if more follows
    IMPOSSIBLE = auto()


class Idle(Fieldless):
    """The phase of an agent that runs no turn. Its background commands and timers may go on."""


@dataclass(slots=True)
class Answering:
    """The phase of an agent that works on the prompt of a request."""

    progress: TurnProgress
    own_cycle: OwnCycle = OwnCycle.IMPOSSIBLE


@dataclass(slots=True)
class Reporting:
    """The phase of an agent that the runner has prompted because background commands ended."""

    progress: TurnProgress
    turn: Item


@dataclass(slots=True)
class Informing:
    """The phase of an agent that is being told that a person has stopped its failed request."""

    progress: TurnProgress


class Trailing(Fieldless):
    """The phase of an agent that has responded to a prompt, but not yet ended that turn."""


class OwnTurn(NamedTuple):
    """The phase of an agent that has started a turn by itself, without any prompt."""

    turn: Item  # not in the inventory if it is for a goal, or was stopped
    unread_endings: Sequence[Item] = ()  # the ended work that has started it


class Dead(Fieldless):
    """The phase of an agent that has died during a prompt."""


class CommandsOnly(Fieldless):
    """The phase after a stop has killed the agent's program, while its commands go on."""


OwnPrompt = Reporting | Informing
Prompted = Answering | Reporting | Informing
AgentPhase = Idle | Prompted | Trailing | OwnTurn | Dead | CommandsOnly


class CloseStep(IntEnum):
    """How far the shutdown of the agent's process has come. It only moves forward."""

    EXITING = auto()  # the agent may end by itself
    STOPPING = auto()  # somebody is told of its end, so its work is killed first
    KILLING = auto()  # that has begun, and its further output is dropped
    CLOSED = auto()


class Closing(NamedTuple):
    """The shutdown of the agent's process. With a `reason`, the chat gets a notice."""

    step: CloseStep
    reason: str = ""


class ToolBan(NamedTuple):
    """The period after a stop in which the agent may use no tool without a request.

    The agent takes a stopped command for a failed one, and might run it again. `stopped` has the
    requests whose commands or subagents were stopped.
    """

    until_s: float
    stopped: Sequence[Origin]


class Trigger(NamedTuple):
    """The end of a command, subagent or timer, which may make the agent start a turn unprompted.

    The agent does not say why it starts a turn, so the latest trigger counts as the cause.
    """

    item: Item
    until_s: float  # infinite while a turn runs
    unread_endings: Sequence[Item] = ()  # what has ended after the turn that started it


@dataclass(slots=True)
class State:
    """Everything that the machine knows of one conversation.

    Its properties answer for the moment `now`, which is that of the last event.
    """

    settings: Settings
    traits: AgentTraits = field(default_factory=AgentTraits)
    request: Request = field(default_factory=Request)
    agent: AgentPhase = field(default_factory=Idle)
    closing: Closing | None = None
    tool_ban: ToolBan | None = None
    inventory: Inventory = field(default_factory=Inventory)
    is_watched: bool = False  # see `WatchStarted`

    # The latest prompt's origin.
    prompt_origin: Origin = field(default_factory=Origin)
    # The origin of the prompt that has left the background work. Its sender approves own turns.
    background_origin: Origin = field(default_factory=Origin)
    # The origin of the work that has caused the latest own turn, or has ended since.
    last_cause: Origin | None = None
    trigger: Trigger | None = None

    # How many requests in a row have failed.
    failure_count: int = 0
    # The origin of a turn that has failed, as long as only slash commands have followed it.
    failed_origin: Origin | None = None
    # The origin of a failed task that was stopped since, until the model is told.
    unannounced_stop: Origin | None = None
    # The turns that wait for an own turn, each with the notice that it gets if that has failed.
    waiting: dict[str, RunResult | None] = field(default_factory=dict)
    # A failed own turn's notice, which must follow the running prompt's reply.
    held_notice: RunResult | None = None
    # The kind and reset time of the failure that was the last message, to avoid repeating it.
    posted_failure: tuple[str, int] | None = None

    # The own turns since the last post, of which the producer has yet to hear.
    unreported_turns: int = 0
    # How many reports each task has had.
    report_counts: Counter[object] = field(default_factory=Counter)
    # Work that was asked for by this Unix time, as before a `!new`, gets a notice and no report.
    retired_ms: int = 0

    # The task that is charged for the agent's model calls.
    payer: str = ""
    # The tasks that may spend no more, and those among them whose stop has had no notice.
    capped: set[str] = field(default_factory=set)
    untold_caps: list[str] = field(default_factory=list)

    # The monotonic times of the last post, the last turn's end, and the last release.
    posted_s: float = 0.0
    turn_ended_s: float = 0.0
    released_s: float | None = None  # None while a turn or a cancel has the conversation

    # The snapshot and the effects of the event that is being applied.
    now: Snapshot = field(default_factory=Snapshot)
    effects: list[Effect] = field(default_factory=list)

    def emit(self, *effects: Effect) -> None:
        """Add effects to those that the current event returns."""
        self.effects += effects

    def is_capped(self, origin: Origin) -> bool:
        """Whether this request's task has reached its cost cap."""
        return origin.charged_task in self.capped

    def is_stopped_at_cap(self, origin: Origin) -> bool:
        """Whether this request's task has reached its cost cap, and its stop has begun."""
        return self.is_capped(origin) and origin.charged_task not in self.untold_caps

    def take_untold_cap(self, task: str) -> bool:
        """Return whether this task's stop at its cap lacks a notice. The caller gives it one."""
        is_untold = task in self.untold_caps
        if is_untold:
            self.untold_caps.remove(task)
        return is_untold

    @property
    def is_claimed(self) -> bool:
        """Whether a turn, a cancel or the shutdown is using the conversation."""
        return self.released_s is None

    @property
    def has_late_output(self) -> bool:
        """Whether the chat gets what the agent writes or asks between turns."""
        if self.closing is not None and self.closing.step is CloseStep.CLOSED:
            return False
        return self.settings.late_output and self.is_watched

    @property
    def is_between_prompts(self) -> bool:
        """Whether no prompt runs, so that the agent's output becomes a message of its own."""
        return self.has_late_output and not self.request.is_running

    @property
    def is_turn_open(self) -> bool:
        """Whether the agent has signalled the start of a turn, and not yet its end."""
        if isinstance(self.agent, Prompted):
            return self.agent.progress in (TurnProgress.OPEN, TurnProgress.OVERTAKEN)
        return isinstance(self.agent, Trailing | OwnTurn)

    @property
    def is_model_busy(self) -> bool:
        """Whether the agent works on a request's prompt, or on any other turn."""
        return isinstance(self.agent, Answering) or self.is_turn_open

    @property
    def idle_s(self) -> float:
        """The seconds since the last request's turn has ended."""
        return self.now.mono_s - self.turn_ended_s

    @property
    def cause(self) -> Origin:
        """The request whose command, subagent or timer caused the latest unprompted turn.

        This is a best guess, because the agent does not say.
        """
        return self.last_cause or self.failed_origin or self.background_origin

    @property
    def pending_trigger(self) -> Trigger | None:
        """The latest end of a command, subagent or timer, while it may still cause a turn."""
        if self.trigger is None or self.now.mono_s >= self.trigger.until_s:
            return None
        return self.trigger

    @property
    def unread_endings(self) -> list[Item]:
        """The ended commands and subagents that the agent tracks, and has yet to react to."""
        unread_endings = list(self.agent.unread_endings) if isinstance(self.agent, OwnTurn) else []
        if trigger := self.pending_trigger:
            unread_endings += trigger.unread_endings
        return unread_endings

    @property
    def own_origin(self) -> Origin:
        """The request that gets the commands and subagents which start between prompts.

        They belong to the person who approves their tool calls.
        """
        return (
            self.cause
            if self.cause.sender == self.background_origin.sender
            else self.background_origin
        )

    @property
    def awaits_retry(self) -> bool:
        """Whether the agent's turn has failed, and its request may be retried automatically.

        That retry must learn what the agent has done by itself in the meantime.
        """
        return self.failed_origin is not None and self.settings.auto_continue

    @property
    def forbids_tools(self) -> bool:
        """Whether a recent stop still bans the agent from using tools without a request."""
        return self.tool_ban is not None and self.now.mono_s < self.tool_ban.until_s

    @property
    def forbids_turn(self) -> bool:
        """Whether an unprompted turn now must be cancelled.

        It would only react to a stop, or continue a task that was stopped at its cost cap.
        """
        if self.is_stopped_at_cap(self.cause):
            return True
        if self.tool_ban is None or not self.forbids_tools:
            return False
        return any(self.cause.shares_task(origin) for origin in self.tool_ban.stopped)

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
        if self.request.follow_up is not None:
            return True
        return self.closing is not None

    @property
    def background(self) -> list[Item]:
        """The commands, subagents and timers that run in the background.

        Those of a running or interrupted prompt are left out, because that prompt's notice lists
        them.
        """
        if isinstance(self.agent, Answering | Dead):
            return [item for item in self.inventory.items if item.origin is not self.prompt_origin]
        return self.inventory.items

    @property
    def earlier_work(self) -> list[Item]:
        """The commands, subagents and timers that earlier requests have left running."""
        return [item for item in self.inventory.lasting if item.origin is not self.request.origin]

    @property
    def has_running_work(self) -> bool:
        """Whether something that the model has started goes on outside a prompt."""
        return self.inventory.has_own_calls or any(not item.is_helper for item in self.background)

    @property
    def may_react(self) -> bool:
        """Whether a command or subagent runs, or has just ended, so the agent may yet react."""
        return self.now.mono_s < self.inventory.reacts_until_s

    @property
    def owes_report(self) -> bool:
        """Whether the agent has yet to react to a command or subagent that it tracks."""
        return self.inventory.owes_report and self.may_react

    @property
    def has_background_work(self) -> bool:
        """Whether outside a prompt the agent writes, or something runs or has just ended."""
        if not self.has_late_output:
            return False
        if self.now.draft is not None or self.may_react:
            return True
        return self.inventory.has_own_calls or bool(self.inventory.endings.items)

    @property
    def has_work_to_lose(self) -> bool:
        """Whether a kill would lose something that runs, the news of its end, or unposted text."""
        if not self.has_background_work:
            return False
        draft = self.now.draft
        if draft is not None and (draft.has_output or draft.is_growing):
            return True
        return self.has_running_work or self.owes_report

    @property
    def has_open_work(self) -> bool:
        """Whether something runs in the background, or its end is still to be reported.

        Unlike `has_background_work`, this is false during the time to react if no report is owed.
        """
        if not self.has_background_work:
            return False
        if self.now.draft is not None or self.inventory.unreported:
            return True
        return self.has_work_to_lose

    @property
    def may_change_files(self) -> bool:
        """Whether the agent, or what it runs in the background, may write files between prompts.

        Unlike `has_background_work`, this leaves out timers and the time to react.
        """
        if not self.has_late_output:
            return False
        if self.now.draft is not None or self.inventory.has_own_calls:
            return True
        return any(item.kind is not WorkKind.TIMER for item in self.inventory.items)

    def would_interrupt(self, *, has_exited: bool) -> bool:
        """Whether ending the agent's process cuts something short, so the chat needs a notice.

        If the agent `has_exited` already, its commands were killed too.
        """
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
