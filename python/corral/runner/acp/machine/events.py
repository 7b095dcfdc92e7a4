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


class AgentTraits(NamedTuple):
    """The behaviours in which agents differ, such as starting turns without a prompt.

    See `vendors.default.Vendor`.
    """

    starts_own_turns: bool = False  # when work that it tracks ends, and it marks their end
    reports_all_calls: bool = False
    reports_cost_after_cancel: bool = False
    pursues_goals_alone: bool = False
    can_restore: bool = False  # a new process could continue the session
    can_end_program: bool = False  # its commands outlive the program behind its adapter
    has_timers: bool = False


class CancelScope(Enum):
    """What a cancel is aimed at."""

    REQUEST = auto()  # the latest request, with its commands
    OWN_TURN = auto()  # what the agent does without a request; no command ends


class Cancel(NamedTuple):
    """One cancel in progress, which its events and effects pass from step to step."""

    scope: CancelScope
    expects_cost: bool = False


class StopOrder(NamedTuple):
    """A person's order to stop background commands, subagents or timers. `query` says which."""

    query: Query
    sender: bytes | None
    task: str = ""


# ------------------------------------------------------------ a request and its prompt


class AgentStarted(NamedTuple):
    """The agent's process has started, and has said which agent it is."""

    traits: AgentTraits


class WatchStarted(NamedTuple):
    """The runner has begun to watch the agent, just before the first prompt.

    From now on a new process may be a command, and output is no replay of the session's history.
    """

    sender: bytes | None
    traits: AgentTraits


class RequestAccepted(NamedTuple):
    """A new request has taken over the conversation."""

    sender: bytes | None
    chat: Chat
    continues_previous: bool = False  # with the answers to an async form


class ConfirmationAsked(Fieldless):
    """A person was asked to approve the request's slash command before it is sent."""


class ConfirmationEnded(Fieldless):
    """The person has approved or denied the request's slash command."""


class PromptReady(NamedTuple):
    """A request's prompt is about to be sent.

    The agent's output, processes and tool calls belong to this prompt from now on.
    """

    request: PrepareRequest  # without its content
    is_command: bool = False
    has_other_processes: bool = False
    signs: Sequence[Sign] = ()  # of a goal that it sets or clears
    charged_task: str = ""  # as in `Origin`


class PromptSent(Fieldless):
    """The request's prompt, or words that a person has added since, go to the agent."""


class PromptSteered(Fieldless):
    """A correction was sent into the running prompt, as by `!now`."""


class CallDenied(Fieldless):
    """One of the request's tool calls was denied."""


class FollowUpQueued(NamedTuple):
    """A person has added words when denying a tool call or answering the agent's question.

    They are sent to the agent as its next prompt.
    """

    request: PrepareRequest
    chat: Chat | None = None  # replaces the request's


class FollowUpTaken(Fieldless):
    """The words that a person added to a denial or an answer are about to be sent."""


class AgentResponded(NamedTuple):
    """The agent has responded without an error, to the prompt or to a person's added words."""

    stop_reason: str


class PromptAnswered(Fieldless):
    """The agent has responded to the prompt, and to all words that a person added since."""


class PromptEnded(NamedTuple):
    """The request's prompt is over, with a stop reason or an error."""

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
    """A `session/update` was noted in the prompt's list of tool calls, and can now be applied."""

    arrived: UpdateArrived
    is_listed: bool


class SignsArrived(NamedTuple):
    """The agent has said that a turn, subagent, timer or the like has started or ended.

    ACP has no message for that, so it comes in one that is specific to the agent's vendor.
    """

    signs: Sequence[Sign]


class UsageArrived(NamedTuple):
    """A `usage_update` has arrived, which can mark the end of a round of the model's output."""

    signs: Sequence[Sign] = ()
    ends_own_cycle: bool = False
    has_cost: bool = False
    has_answer: bool = False  # the latest prompt has text


class PermissionAsked(Fieldless):
    """The agent has sent a permission request or a form, and waits for the answer."""


class AgentExited(Fieldless):
    """The agent's process has exited."""


# ------------------------------------------------------------ processes


class ClockRead(Fieldless):
    """Nothing has happened, but the state needs the current time and facts to answer a query."""


class ProcessesScanned(NamedTuple):
    """The agent's processes were read anew from /proc. The event's `Snapshot` has them."""

    grace_s: float = math.inf  # for the agent to react, once no work is left
    adopts: bool = False  # a running prompt's processes become items too


class SettleTimerFired(Fieldless):
    """It is time to look again at processes that are about to exit."""


class CommandNamed(NamedTuple):
    """The command line of a command that no tool call has named was read from /proc."""

    item: Command
    text: str


# ------------------------------------------------------------ own turns and late output


class MessageEnded(NamedTuple):
    """A message that the agent wrote outside any request is complete, and about to be posted."""

    has_answer: bool


class OutputStored(NamedTuple):
    """A message that answers no request was stored, and will reach the chat."""

    result: RunResult
    is_message: bool  # the agent's text, question or failure, and no note of the runner's


class ReviewFailed(NamedTuple):
    """An unprompted turn has ended, and the automatic approval review of its last calls failed."""

    error: AgentError


class FailureExplained(NamedTuple):
    """The text is ready that tells the chat why a turn failed which the agent began unprompted."""

    notice: RunResult


class EndingsChecked(NamedTuple):
    """It is now known which ended background commands the model has already heard of."""

    unread: Sequence[Item]  # whose result the model lacks
    is_in_terminal: bool = False


class ReportReady(NamedTuple):
    """Earlier output is posted, so the agent can now be told that background commands ended."""

    ended: Sequence[Item]
    request: PrepareRequest


class ReportEnded(NamedTuple):
    """The agent has answered the prompt that told it of ended background commands, or failed."""

    error: AgentError | None = None


class ReportSettled(Fieldless):
    """The turn that told the agent of ended background commands can be wound up.

    Its failure, if any, has been posted, so the agent can leave the phase `Reporting`.
    """


class ReportPosted(Fieldless):
    """The chat has been sent the agent's reply to the news that its background commands ended."""


class StopNoteEnded(Fieldless):
    """The agent has finished with the prompt that told it that its failed request was stopped."""


# ------------------------------------------------------------ between requests


class Claimed(NamedTuple):
    """A turn has taken exclusive use of the conversation, and keeps it until `Released`."""

    turn: str = ""


class RequestRefused(NamedTuple):
    """A request was turned back for now, because the agent is busy with an unprompted turn."""

    request: PrepareRequest


class TurnEnded(Fieldless):
    """A request's turn has run, and has its result."""


class Released(NamedTuple):
    """The turn or cancel that has used the conversation has given it up."""

    has_process: bool = True


class ActivitySeen(Fieldless):
    """The agent has done something without a prompt."""


class QuestionsAsked(Fieldless):
    """The agent's open permission request or form, if any, is now a question in the chat.

    So the next wait can begin.
    """


class QuestionTimerFired(Fieldless):
    """The agent's question to a person has expired without an answer."""


class PollTimerFired(Fieldless):
    """It is time to check on the agent's background commands, subagents and timers."""


class WaitResumed(Fieldless):
    """The conversation goes back to waiting, after a turn or a check of what still runs."""


class IdleTimerFired(Fieldless):
    """The agent has been idle for `idle_timeout_s`."""


# ------------------------------------------------------------ a cancel, step by step


class QuestionCancelled(Fieldless):
    """A turn was cancelled while it showed the agent's question to a person."""


class CancelRequested(NamedTuple):
    """Somebody or something has asked to cancel the request, or the agent's unprompted turn."""

    scope: CancelScope


class CancelSent(NamedTuple):
    """The agent was told to stop, and the request's commands were signalled."""

    cancel: Cancel
    has_ended_commands: bool


class CancelAwaited(NamedTuple):
    """The agent has responded to a cancel, or its time for that is up."""

    cancel: Cancel


class CancelFinished(NamedTuple):
    """The agent has stopped in time after a cancel."""

    scope: CancelScope


class QuestionCancelFinished(NamedTuple):
    """The turn whose question was closed without an answer is now fully cancelled."""

    scope: CancelScope


class LeftoversFound(NamedTuple):
    """The processes that outlive a cancel were listed for its notice."""

    leftovers: Sequence[Leftover]


class GoalCleared(Fieldless):
    """The agent has confirmed that it has dropped its goal, and so stops prompting itself."""


# ------------------------------------------------------------ a stop of background work


class StopOrdered(NamedTuple):
    """A person has ordered a stop of background commands, subagents or timers."""

    order: StopOrder


class KillAnnounced(NamedTuple):
    """Processes are about to be killed because the disk is filling up.

    They are those of the commands in `items`, or a request's.
    """

    items: Sequence[Item] = ()


class ItemsKilled(NamedTuple):
    """These background commands were killed because the disk was filling up."""

    items: Sequence[Item]


class ItemsCancelled(NamedTuple):
    """During a stop, all that runs inside the agent was asked to end, so its commands are next.

    That is its subagents, an unprompted turn, and a goal, with which it keeps prompting itself.
    """

    items: Sequence[Item]
    is_busy: bool  # with a request


class ItemsEnded(NamedTuple):
    """A stop has done all that it can to end these commands, subagents and timers."""

    items: Sequence[Item]


# ------------------------------------------------------------ cost caps


class CapReached(NamedTuple):
    """A task has reached its cost cap, or its cost can no longer be counted."""

    task: str


class CapLifted(NamedTuple):
    """A capped task may spend again, as after a person's retry."""

    task: str


class CapsChecked(Fieldless):
    """It is time to look for work of capped tasks that nobody has stopped yet."""


class TurnCapped(NamedTuple):
    """A request's turn was cancelled at its task's cost cap, and will end with that notice."""

    task: str


# ------------------------------------------------------------ closing


class CloseRequested(NamedTuple):
    """The agent's process is to be shut down."""

    reason: str = ""  # for a notice
    is_expected: bool = False  # a person has asked for it, or gets another notice


class CloseStarted(Fieldless):
    """The shutdown of the agent's process has begun, in the background."""


class PromptAbandoned(NamedTuple):
    """The agent's shutdown no longer waits for its response to the running prompt."""

    has_exited: bool = False


class ProcessesClosed(Fieldless):
    """The shutdown has ended all of the agent's processes."""


class LastMessagePosted(Fieldless):
    """The last message that a closed agent wrote outside a request is posted."""
