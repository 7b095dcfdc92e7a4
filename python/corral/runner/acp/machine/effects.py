"""What the machine asks of its shell. Effects are named as commands, and performed in order.

An effect that learns something returns an event, which is applied before the next effect. Only a
`SlowEffect` waits, and other events are applied meanwhile.
"""

from collections.abc import Sequence, Set
from enum import Enum, auto
from typing import Any, NamedTuple

from corral.runner.acp.machine.events import Cancel, CancelScope, Event
from corral.runner.acp.machine.fieldless import Fieldless
from corral.runner.acp.machine.items import Command, Item, ListedCall, ReportedItem
from corral.runner.protocol.messages import PrepareRequest, RunResult
from corral.runner.replies.outcome import AgentError
from corral.runner.supervision.process_table import Key
from corral.runner.vendors.work_signs import Result

# ------------------------------------------------------------ the order of events


class Then(NamedTuple):
    """Feed a further event to the state machine, once the effects before this one are done.

    It comes with a new reading of the time and the other outside facts.
    """

    event: Event


class Timer(Enum):
    """The timers of a conversation. Setting one replaces its earlier setting."""

    WAIT = auto()  # between turns: a question's expiry, the next poll, or the idle timeout
    SETTLE = auto()  # for processes that are about to exit


class SetTimer(NamedTuple):
    """Start a timer that feeds `event` to the state machine after a delay.

    Setting the same timer again, or clearing it, cancels that.
    """

    timer: Timer
    delay_s: float
    event: Event


class ClearTimer(NamedTuple):
    """Cancel a timer, if it is set."""

    timer: Timer


# ------------------------------------------------------------ late output


class AddToMessage(NamedTuple):
    """Add the agent's output to the chat message that it is writing outside any request."""

    update: dict[str, Any]


class AddNotice(NamedTuple):
    """Add a warning of the agent's to the next message that it posts outside a request.

    A warning is no reason for a message of its own.
    """

    update: dict[str, Any]


class DropEcho(NamedTuple):
    """Remove an error's text from the message that the agent is writing outside a request.

    Some agents write an error as a message too, and its notice would repeat it.
    """

    error: str | AgentError


class EndMessage(Fieldless):
    """Post what the agent has written outside a request, unless the rate limit makes it wait."""


class FlushMessage(Fieldless):
    """Post what the agent has written outside a request now, whatever the rate limit."""


class PostQuietReply(Fieldless):
    """Post a reply that the chat does not show, to pass on the cost of unprompted turns.

    It also says how many turns the agent has run without a prompt.
    """


class PostNotice(NamedTuple):
    """Post a notice to the chat, as a message that answers no request."""

    notice: RunResult


class PostEndings(NamedTuple):
    """Tell the chat that these background commands or subagents have ended.

    With a `request`, its sender is addressed.
    """

    ended: Sequence[Item]
    request: PrepareRequest | None = None
    remark: str = ""


class RouteOutput(NamedTuple):
    """Address whatever the agent writes between requests to this request's sender."""

    request: PrepareRequest


class UpdateKillNotice(Fieldless):
    """Store the notice that the chat gets if the runner is killed now, or remove it."""


OutputEffect = (
    AddToMessage
    | AddNotice
    | DropEcho
    | EndMessage
    | FlushMessage
    | PostQuietReply
    | PostNotice
    | PostEndings
    | RouteOutput
    | UpdateKillNotice
)

# ------------------------------------------------------------ the reply, and questions


class AddToReply(NamedTuple):
    """Add an update of the agent's to the reply of the running prompt."""

    update: dict[str, Any]


class SplitReply(NamedTuple):
    """Post the reply's text so far as a separate message, and start the reply anew."""

    is_own_turns: bool


class DropEchoFromReply(NamedTuple):
    """Remove an error's text from the end of the agent's reply, so the chat sees it only once.

    Some agents write an error into their reply too, and the failure's notice would repeat it.
    """

    error: str


class NoteInReply(NamedTuple):
    """Add a sentence of the runner's own to the reply."""

    sentence: str


class PassOnOpenCalls(Fieldless):
    """Keep following the tool calls that an ended prompt has left open.

    Their further updates go to the messages that the agent posts between requests.
    """


class PostReplyLate(Fieldless):
    """Post a finished prompt's reply as a separate message, because no turn will collect it."""


class RefuseTimer(NamedTuple):
    """Tell the model and the person why a timer that the agent has set will not fire."""

    because: str


ReplyEffect = (
    AddToReply
    | SplitReply
    | DropEchoFromReply
    | NoteInReply
    | PassOnOpenCalls
    | PostReplyLate
    | RefuseTimer
)


class AskLate(Fieldless):
    """Post the agent's oldest open permission request or form as a question, outside any turn."""


class RecordQuestion(Fieldless):
    """Store the agent's open question, so that the next runner can withdraw it after a kill."""


class DetachQuestion(Fieldless):
    """Keep the agent's question to a person open, although its prompt has ended."""


class CloseQuestion(NamedTuple):
    """Tell the person and the model why the agent's question ends without an answer."""

    reason: str


class DropQuestion(NamedTuple):
    """Forget the agent's open question to a person, without telling anybody."""

    erases_record: bool = False


class CancelRequests(NamedTuple):
    """Respond `cancelled` to the agent's open permission requests and forms."""

    keeps_async: bool = False


QuestionEffect = (
    AskLate | RecordQuestion | DetachQuestion | CloseQuestion | DropQuestion | CancelRequests
)

# ------------------------------------------------------------ records


class UpdateCallList(NamedTuple):
    """Pass an update to the prompt's list of tool calls, which an interruption's notice shows.

    Without `is_listed`, the update is only observed, and adds nothing to the list.
    """

    update: dict[str, Any]
    is_listed: bool


class StoreCallList(Fieldless):
    """Write the prompt's list of tool calls to disk."""


class EndCallList(NamedTuple):
    """Close the prompt's list of tool calls, as finished or as interrupted."""

    is_finished: bool


class EraseCallList(Fieldless):
    """Delete the prompt's list of tool calls, also from disk."""


class MarkOutlived(NamedTuple):
    """Mark a tool call as having started a command or subagent that still runs.

    Its result is unknown until that ends.
    """

    call: ListedCall


class SettleCall(NamedTuple):
    """Record the result of a tool call whose background command or subagent has now ended."""

    call: ListedCall
    result: Result


class MarkOtherWork(NamedTuple):
    """Record whether a background command, subagent or timer runs beside the prompt.

    While one does, a request that a kill interrupts is not retried.
    """

    has_any: bool


class StoreWork(NamedTuple):
    """Store which background commands, subagents and timers are running.

    The agent's next process can then be told if they are lost.
    """

    items: Sequence[Item]


class StoreUnfinished(NamedTuple):
    """Store that a turn which the agent began unprompted has failed, so a retry can resume it.

    `task` names the request whose background command or subagent caused that turn.
    """

    task: str


class StoreOwnCall(NamedTuple):
    """Store a tool call that the agent made unprompted after a failure, to tell the retry of it."""

    facts: dict[str, str]
    has_failed: bool


class StoreOwnReply(Fieldless):
    """Store that the agent has replied unprompted after a failure, to tell the retry of it."""


class NoteEndings(NamedTuple):
    """Tell the model with its next prompt that these background commands or subagents ended."""

    ended: Sequence[Item]


class NoteCommand(NamedTuple):
    """Remember a command line, to judge later whether the agent may have caused a reboot."""

    command: str


class MarkWorking(NamedTuple):
    """Record whether the agent is active, so that changed files may count as its doing."""

    is_working: bool


RecordEffect = (
    UpdateCallList
    | StoreCallList
    | EndCallList
    | EraseCallList
    | MarkOutlived
    | SettleCall
    | MarkOtherWork
    | StoreWork
    | StoreUnfinished
    | StoreOwnCall
    | StoreOwnReply
    | NoteEndings
    | NoteCommand
    | MarkWorking
)

# ------------------------------------------------------------ the agent


class CountReplay(Fieldless):
    """Count an update that only repeats the history of a restored session."""


class NameCommand(NamedTuple):
    """Read a process's command line, to describe a running command. Returns `CommandNamed`."""

    item: Command
    pid: int


class ClaimProcesses(NamedTuple):
    """Count these earlier processes as the latest request's, so that its cancel ends them."""

    keys: Set[Key]


class ExplainError(NamedTuple):
    """Write the chat's notice for a failed unprompted turn. Returns `FailureExplained`."""

    error: str | AgentError
    task: str


class CheckReviews(Fieldless):
    """Check whether the agent's automatic approval review failed for the last tool calls.

    Returns `ReviewFailed` if they did.
    """


class DiscardReviews(Fieldless):
    """Forget the failures of the agent's automatic approval review, so they cause no notice."""


class CheckEndings(NamedTuple):
    """Find out which of these ended background commands the model already knows about.

    Returns `EndingsChecked`.
    """

    ended: Sequence[Item]


class StartReport(NamedTuple):
    """Prompt the agent with the news that its background commands have ended.

    This runs in the background, and `ReportEnded` follows.
    """

    turn: Item
    ended: Sequence[Item]
    request: PrepareRequest


class StartStopNote(NamedTuple):
    """Prompt the agent with the news that a person has stopped its failed request.

    This runs in the background, and `StopNoteEnded` follows.
    """

    request: PrepareRequest


class InterruptTurn(Fieldless):
    """Interrupt the agent's turn with `session/cancel`, without waiting for that to be sent."""


class ExpectCost(Fieldless):
    """Forget that a cost was reported, so that `AwaitCost` waits for the next report."""


class KillProgram(Fieldless):
    """Kill the agent's program, such as `claude`, but not the ACP adapter in front of it.

    A running prompt about ended background commands is given up.
    """


AgentEffect = (
    CountReplay
    | NameCommand
    | ClaimProcesses
    | ExplainError
    | CheckReviews
    | DiscardReviews
    | CheckEndings
    | StartReport
    | StartStopNote
    | InterruptTurn
    | ExpectCost
    | KillProgram
)


class ClearGoal(NamedTuple):
    """Ask the agent to drop its goal, a mode in which it prompts itself until a condition holds.

    Returns `GoalCleared` if the agent confirms it.
    """

    cancels_turn: bool = False


class CancelSubagents(NamedTuple):
    """Cancel the sessions of these subagents, and wait a moment for their end."""

    items: Sequence[ReportedItem]


class CancelTurn(Fieldless):
    """Send `session/cancel` for a turn that has no request."""


class CancelPrompt(NamedTuple):
    """Cancel the running prompt and, if a request is cancelled, end its commands.

    That is the case for `CancelScope.REQUEST`. Returns `CancelSent`.
    """

    cancel: Cancel


class AwaitPrompt(Fieldless):
    """Wait a few seconds for the agent's response to a cancelled prompt."""


class AwaitCost(Fieldless):
    """Wait a moment for the agent to say what a cancelled prompt has cost.

    Some agents send that only after their response.
    """


class EndRequestCommands(Fieldless):
    """End the commands that the latest request has started."""


class EndCommands(NamedTuple):
    """End the processes of these commands."""

    items: Sequence[Command]


class KillAllWork(NamedTuple):
    """Kill the agent's commands and its program at once.

    The agent gets no moment in which to call its model about the end of those commands.
    """

    has_goal: bool


class AwaitClose(Fieldless):
    """Wait until the agent's shutdown is complete."""


SlowEffect = (
    ClearGoal
    | CancelSubagents
    | CancelTurn
    | CancelPrompt
    | AwaitPrompt
    | AwaitCost
    | EndRequestCommands
    | EndCommands
    | KillAllWork
    | AwaitClose
)

# ------------------------------------------------------------ the conversation in its pool


class AnnounceActivity(Fieldless):
    """Tell whoever watches the conversation that the agent has done something between turns."""


class WatchDisk(Fieldless):
    """Have the free disk space watched, because background commands may fill the disk."""


class PostPushes(Fieldless):
    """Tell the chat of any git pushes by background commands that ended without a message."""


class PostLeftovers(NamedTuple):
    """Tell the chat what still runs after the agent's question was cancelled.

    No turn runs then whose notice could say it.
    """

    scope: CancelScope


class PostCost(Fieldless):
    """Pass on a cost of model calls that no message has reported yet."""


class Release(Fieldless):
    """Free the conversation for the next request after a cancel. `Released` follows."""


class FreeSession(Fieldless):
    """Let a new agent process resume the session, while this process's commands go on."""


class BeginClosing(NamedTuple):
    """Take the agent out of the pool of running agents, and shut it down in the background.

    `CloseStarted` follows.
    """

    has_turn: bool


PoolEffect = (
    AnnounceActivity
    | WatchDisk
    | PostPushes
    | PostLeftovers
    | PostCost
    | Release
    | FreeSession
    | BeginClosing
)

# ------------------------------------------------------------ spending


class ChargeTask(NamedTuple):
    """Count the agent's model calls for this task from now on."""

    task: str


class ReserveCapNotice(NamedTuple):
    """Store the notice that a task is stopped at its cost cap, in case the runner is killed."""

    task: str
    items: Sequence[Item]  # its work


class PostCapNotice(NamedTuple):
    """Post that notice, now that the task's work is stopped."""

    task: str
    items: Sequence[Item]


SpendingEffect = ChargeTask | ReserveCapNotice | PostCapNotice

QuickEffect = (
    OutputEffect
    | ReplyEffect
    | QuestionEffect
    | RecordEffect
    | AgentEffect
    | PoolEffect
    | SpendingEffect
)
Effect = Then | SetTimer | ClearTimer | QuickEffect | SlowEffect
