"""What can happen to a conversation. Events are named in the past tense."""

import math
from collections.abc import Sequence
from enum import Enum, auto
from typing import Any, NamedTuple

from corral.core.failures.kinds import Leftover
from corral.core.wire.chats import Chat
from corral.core.wire.work import Query
from corral.runner.acp.machine.fieldless import Fieldless
from corral.runner.acp.machine.items import CallUpdate, Command, Item
from corral.runner.protocol.messages import PrepareRequest, RunResult
from corral.runner.replies.outcome import AgentError
from corral.runner.vendors.work_signs import Sign

Event = tuple[Any, ...]  # any of the events below; `transitions.RULES` lists them


class Traits(NamedTuple):
    """What a running agent does and can do. See `vendors.default.Vendor`."""

    starts_own_turns: bool = False  # when work that it tracks ends, and it marks their end
    reports_all_calls: bool = False
    reports_cost_after_cancel: bool = False
    pursues_goals_alone: bool = False
    can_restore: bool = False  # a new process could continue the session
    can_end_program: bool = False  # its commands outlive the program behind its adapter
    has_timers: bool = False


class Scope(Enum):
    """What a cancel is aimed at."""

    REQUEST = auto()  # the latest request, with its commands
    OWN_TURN = auto()  # what the agent does without a request; no command ends


class Cancel(NamedTuple):
    """One cancel, as it passes from step to step."""

    scope: Scope
    expects_cost: bool = False


class StopOrder(NamedTuple):
    """A person's stop of background work."""

    query: Query
    sender: bytes | None
    task: str = ""


# ------------------------------------------------------------ a request and its prompt


class AgentStarted(NamedTuple):
    traits: Traits


class WatchStarted(NamedTuple):
    """The first prompt is near. Later processes may be commands, and later output is no replay."""

    sender: bytes | None
    traits: Traits


class RequestAccepted(NamedTuple):
    sender: bytes | None
    chat: Chat
    continues_previous: bool = False  # with the answers to an async form


class ConfirmationAsked(Fieldless):
    """The prompt is a command that a person must approve first."""


class ConfirmationEnded(Fieldless):
    pass


class PromptReady(NamedTuple):
    """The agent's output, processes and tool calls are this prompt's from now on."""

    request: PrepareRequest  # without its content
    is_command: bool = False
    has_other_processes: bool = False
    signs: Sequence[Sign] = ()  # of a goal that it sets or clears


class PromptSent(Fieldless):
    """The prompt, or one of its follow-ups, goes to the agent."""


class PromptSteered(Fieldless):
    pass


class CallDenied(Fieldless):
    pass


class FollowUpQueued(NamedTuple):
    """The words of a denial or an answer are to be sent next."""

    request: PrepareRequest
    chat: Chat | None = None  # replaces the request's


class FollowUpTaken(Fieldless):
    pass


class AgentResponded(NamedTuple):
    """The agent has responded to the prompt or a follow-up, without an error."""

    stop_reason: str


class PromptAnswered(Fieldless):
    """No follow-up is left."""


class PromptEnded(NamedTuple):
    result: str | AgentError | None  # a stop reason, or None if the runner has given it up
    has_async_forms: bool = False


class ErrorReturned(Fieldless):
    """The request's turn ends with the agent's error."""


# ------------------------------------------------------------ the agent's messages


class UpdateArrived(NamedTuple):
    """A `session/update` with output or a tool call. The other fields are read from `update`."""

    update: dict[str, Any]
    kind: str
    call: CallUpdate | None = None
    signs: Sequence[Sign] = ()
    is_output: bool = True
    is_delegation: bool = False


class UpdateListed(NamedTuple):
    """The prompt's list of calls has seen the update."""

    arrived: UpdateArrived
    is_listed: bool


class SignsArrived(NamedTuple):
    signs: Sequence[Sign]


class UsageArrived(NamedTuple):
    signs: Sequence[Sign] = ()
    ends_own_cycle: bool = False
    has_cost: bool = False
    has_answer: bool = False  # the latest prompt has text


class PermissionAsked(Fieldless):
    """A permission request or form waits for an answer."""


class AgentExited(Fieldless):
    pass


# ------------------------------------------------------------ processes


class ClockRead(Fieldless):
    """Nothing has happened. The state gets a new snapshot, for a query."""


class ProcessesScanned(NamedTuple):
    grace_s: float = math.inf  # for the agent to react, once no work is left
    adopts: bool = False  # a running prompt's processes become items too


class SettleTimerFired(Fieldless):
    pass


class CommandNamed(NamedTuple):
    item: Command
    text: str


# ------------------------------------------------------------ own turns and late output


class MessageEnded(NamedTuple):
    """A message of late output is complete, and about to be posted."""

    has_answer: bool


class OutputStored(NamedTuple):
    result: RunResult
    is_message: bool  # the agent's text, question or failure, and no note of the runner's


class ReviewFailed(NamedTuple):
    error: AgentError


class FailureExplained(NamedTuple):
    notice: RunResult


class EndingsChecked(NamedTuple):
    unread: Sequence[Item]  # whose result the model lacks
    is_in_terminal: bool = False


class ReportReady(NamedTuple):
    ended: Sequence[Item]
    request: PrepareRequest


class ReportEnded(NamedTuple):
    error: AgentError | None = None


class ReportSettled(Fieldless):
    """The failure of a report, if any, is posted."""


class ReportPosted(Fieldless):
    pass


class StopNoteEnded(Fieldless):
    pass


# ------------------------------------------------------------ between requests


class Claimed(NamedTuple):
    """A turn has the conversation until it is `Released`."""

    turn: str = ""


class RequestRefused(NamedTuple):
    """The request must wait for an own turn."""

    request: PrepareRequest


class TurnEnded(Fieldless):
    """A turn that has run has its result."""


class Released(NamedTuple):
    has_process: bool = True


class ActivitySeen(Fieldless):
    """The agent has done something without a prompt."""


class QuestionsAsked(Fieldless):
    pass


class QuestionTimerFired(Fieldless):
    pass


class PollTimerFired(Fieldless):
    pass


class WaitResumed(Fieldless):
    """The conversation was released, or its work was polled."""


class IdleTimerFired(Fieldless):
    pass


# ------------------------------------------------------------ a cancel, step by step


class QuestionCancelled(Fieldless):
    """The turn that shows the open question was cancelled."""


class CancelRequested(NamedTuple):
    scope: Scope


class CancelSent(NamedTuple):
    cancel: Cancel
    has_ended_commands: bool


class CancelAwaited(NamedTuple):
    """The agent has responded, or its time is up."""

    cancel: Cancel


class CancelFinished(NamedTuple):
    scope: Scope


class QuestionCancelFinished(NamedTuple):
    scope: Scope


class LeftoversFound(NamedTuple):
    leftovers: Sequence[Leftover]


class GoalCleared(Fieldless):
    pass


# ------------------------------------------------------------ a stop of background work


class StopOrdered(NamedTuple):
    order: StopOrder


class KillAnnounced(NamedTuple):
    """The disk watch is about to kill processes: those of the `items`, or a request's."""

    items: Sequence[Item] = ()


class ItemsKilled(NamedTuple):
    items: Sequence[Item]


class ItemsCancelled(NamedTuple):
    """The goal, subagents and turn among the items were asked to end."""

    items: Sequence[Item]
    is_busy: bool  # with a request


class ItemsEnded(NamedTuple):
    items: Sequence[Item]


# ------------------------------------------------------------ closing


class CloseRequested(NamedTuple):
    reason: str = ""  # for a notice
    is_expected: bool = False  # a person has asked for it, or gets another notice


class CloseStarted(Fieldless):
    pass


class PromptAbandoned(NamedTuple):
    has_exited: bool = False


class ProcessesClosed(Fieldless):
    pass


class LastMessagePosted(Fieldless):
    pass
