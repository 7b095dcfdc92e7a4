"""What the machine asks of its shell. Effects are named as commands, and performed in order.

An effect that learns something returns an event, which is applied before the next effect. Only a
`SlowEffect` waits, and other events are applied meanwhile.
"""

from collections.abc import Sequence, Set
from enum import Enum, auto
from typing import Any, NamedTuple

from corral.runner.acp.machine.events import Cancel, Event, Scope
from corral.runner.acp.machine.fieldless import Fieldless
from corral.runner.acp.machine.items import Command, Item, ListedCall, Reported
from corral.runner.protocol.messages import PrepareRequest, RunResult
from corral.runner.replies.outcome import AgentError
from corral.runner.supervision.process_table import Key
from corral.runner.vendors.work_signs import Result

# ------------------------------------------------------------ the order of events


class Then(NamedTuple):
    """Apply this event, with a new snapshot, once the effects before it are done."""

    event: Event


class Timer(Enum):
    WAIT = auto()  # between turns: a question's expiry, the next poll, or the idle timeout
    SETTLE = auto()  # for processes that are about to exit


class SetTimer(NamedTuple):
    timer: Timer
    delay_s: float
    event: Event


class ClearTimer(NamedTuple):
    timer: Timer


# ------------------------------------------------------------ late output


class AddToMessage(NamedTuple):
    update: dict[str, Any]


class AddNotice(NamedTuple):
    """Add the agent's warning, which is no reason for a message of its own."""

    update: dict[str, Any]


class DropEcho(NamedTuple):
    """Remove an error that the agent has written as a message."""

    error: str | AgentError


class EndMessage(Fieldless):
    """Post the message, unless the rate limit makes it wait."""


class FlushMessage(Fieldless):
    pass


class PostNothing(Fieldless):
    """Post the reply that a producer does not show, with the cost and the count of own turns."""


class PostNotice(NamedTuple):
    notice: RunResult


class PostEndings(NamedTuple):
    """Tell the sender of the request, if that is known, that this work has ended."""

    ended: Sequence[Item]
    request: PrepareRequest | None = None
    remark: str = ""


class RouteOutput(NamedTuple):
    """Send further output to this request's sender."""

    request: PrepareRequest


class UpdateReservation(Fieldless):
    """Store the notice that a kill would leave true."""


OutputEffect = (
    AddToMessage
    | AddNotice
    | DropEcho
    | EndMessage
    | FlushMessage
    | PostNothing
    | PostNotice
    | PostEndings
    | RouteOutput
    | UpdateReservation
)

# ------------------------------------------------------------ the reply, and questions


class AddToReply(NamedTuple):
    update: dict[str, Any]


class SplitReply(NamedTuple):
    """Post the reply's text so far as late output."""

    is_own_turns: bool


class DropEchoFromReply(NamedTuple):
    error: str


class NoteInReply(NamedTuple):
    sentence: str


class PassOnOpenCalls(Fieldless):
    """Let late output know the prompt's open tool calls."""


class PostReplyLate(Fieldless):
    pass


class RefuseTimer(NamedTuple):
    """Tell the model and the person why a timer will not fire."""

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
    """Post the agent's oldest open request as a question."""


class RecordQuestion(Fieldless):
    pass


class DetachQuestion(Fieldless):
    """Keep the question open, although its prompt has ended."""


class CloseQuestion(NamedTuple):
    """Tell the asker and the model why the question ends without an answer."""

    reason: str


class DropQuestion(NamedTuple):
    erases_record: bool = False


class CancelRequests(NamedTuple):
    """Respond `cancelled` to the agent's open permission requests and forms."""

    keeps_async: bool = False


QuestionEffect = (
    AskLate | RecordQuestion | DetachQuestion | CloseQuestion | DropQuestion | CancelRequests
)

# ------------------------------------------------------------ records


class ListUpdate(NamedTuple):
    """Show an update to the prompt's list of calls."""

    update: dict[str, Any]
    is_listed: bool


class StoreList(Fieldless):
    pass


class EndList(NamedTuple):
    is_finished: bool


class EraseList(Fieldless):
    pass


class MarkOutlived(NamedTuple):
    """The call's result is unknown until the work that it has started ends."""

    call: ListedCall


class SettleCall(NamedTuple):
    call: ListedCall
    result: Result


class MarkOtherWork(NamedTuple):
    has_any: bool


class StoreWork(NamedTuple):
    """Record what the next process must know if these items are lost."""

    items: Sequence[Item]


class StoreUnfinished(NamedTuple):
    task: str


class StoreOwnCall(NamedTuple):
    """Keep for a failed task's retry that the agent has made this call by itself since."""

    facts: dict[str, str]
    has_failed: bool


class StoreOwnReply(Fieldless):
    """Likewise, that the chat has got its text."""


class NoteEndings(NamedTuple):
    """Tell the model of this work's end with its next prompt."""

    ended: Sequence[Item]


class NoteCommand(NamedTuple):
    """Remember the command, in case the machine shuts down."""

    command: str


class MarkWorking(NamedTuple):
    """Say whether changed files may be this conversation's."""

    is_working: bool


RecordEffect = (
    ListUpdate
    | StoreList
    | EndList
    | EraseList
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
    pass


class NameCommand(NamedTuple):
    """Read a command line. Returns `CommandNamed`."""

    item: Command
    pid: int


class ClaimProcesses(NamedTuple):
    """Count these earlier processes as the latest request's."""

    keys: Set[Key]


class ExplainError(NamedTuple):
    """Word the notice of an own turn that has failed. Returns `FailureExplained`."""

    error: str | AgentError
    task: str


class CheckReviews(Fieldless):
    """Returns `ReviewFailed` if the turn's last calls lacked their automatic review."""


class DiscardReviews(Fieldless):
    pass


class CheckEndings(NamedTuple):
    """Read what the session knows. Returns `EndingsChecked`."""

    ended: Sequence[Item]


class StartReport(NamedTuple):
    """Send the prompt for a report in the background. `ReportEnded` follows."""

    turn: Item
    ended: Sequence[Item]
    request: PrepareRequest


class StartStopNote(NamedTuple):
    """Tell the model in the background that this task was stopped. `StopNoteEnded` follows."""

    request: PrepareRequest


class InterruptTurn(Fieldless):
    """Send `session/cancel` in the background."""


class ExpectCost(Fieldless):
    pass


class KillProgram(Fieldless):
    """Kill the program behind the adapter, and give up a report that it works on."""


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
    """Returns `GoalCleared` if the agent confirms it."""

    cancels_turn: bool = False


class CancelSubagents(NamedTuple):
    """Cancel their sessions, and wait a moment for their end."""

    items: Sequence[Reported]


class CancelTurn(Fieldless):
    pass


class CancelPrompt(NamedTuple):
    """Cancel the prompt, and end the commands of a `Scope.REQUEST`. Returns `CancelSent`."""

    cancel: Cancel


class AwaitPrompt(Fieldless):
    pass


class AwaitCost(Fieldless):
    pass


class EndRequestCommands(Fieldless):
    pass


class EndCommands(NamedTuple):
    items: Sequence[Command]


class KillAllWork(NamedTuple):
    """End everything, and leave the agent no moment to call its model about that."""

    has_goal: bool


class AwaitClose(Fieldless):
    pass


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
    pass


class WatchDisk(Fieldless):
    pass


class PostPushes(Fieldless):
    """Give a message to the pushes of work that has ended without one."""


class PostLeftovers(NamedTuple):
    """Say what outlives a cancel at a question, where no turn has a notice to say it in."""

    scope: Scope


class PostCost(Fieldless):
    pass


class Release(Fieldless):
    """End the claim of a cancel. `Released` follows."""


class FreeSession(Fieldless):
    """Let a new process have the session, while this one's commands go on."""


class BeginClosing(NamedTuple):
    """Leave the pool, and close the agent in the background. `CloseStarted` follows."""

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

QuickEffect = OutputEffect | ReplyEffect | QuestionEffect | RecordEffect | AgentEffect | PoolEffect
Effect = Then | SetTimer | ClearTimer | QuickEffect | SlowEffect
