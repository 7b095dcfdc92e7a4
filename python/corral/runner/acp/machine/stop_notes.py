"""Tell the model that its failed task was stopped, before other work can start a turn.

That task still looks open in the model's history, and any turn would take it up. Only a prompt can
add to the history, so the runner sends one, and drops its text. It stays there even if it fails.
"""

from corral.core.wire.work import Action, WorkKind
from corral.runner.acp.machine import effects, events, signs
from corral.runner.acp.machine.events import StopOrder
from corral.runner.acp.machine.state import Idle, Informing, State, Trailing


def is_left_open(state: State, order: StopOrder) -> bool:
    """Whether the model's history ends in an error of the task that is being stopped."""
    if order.query.action is not Action.STOP_TASK or state.failed is None:
        return False
    return any(one.belongs_to(order.task) for one in (state.failed, state.prompter, state.cause))


def note_stop(state: State) -> None:
    state.untold_stop = state.failed
    if state.traits.starts_own_turns:
        signs.cancel_own_turn(state)  # it has taken up that task already


def send_note(state: State) -> None:
    """Send the note if it is owed, work could start a turn, and the agent can take a prompt."""
    stopped = state.untold_stop
    if stopped is None or stopped.request is None or not _may_start_turn(state):
        return
    if state.is_claimed or state.now.question is not None:
        return
    # An agent may not end its turn while a subagent runs.
    is_held = isinstance(state.agent, Trailing) and _has_subagent(state)
    if isinstance(state.agent, Idle) or is_held:
        state.untold_stop = None
        state.agent = Informing(signs.expect_turn(state))
        state.emit(effects.StartStopNote(stopped.request))


def end_note(state: State, _event: events.StopNoteEnded) -> None:
    if not isinstance(state.agent, Informing):
        return
    signs.leave_prompt(state, state.agent.progress)
    state.emit(effects.PostCost(), effects.Then(events.ActivitySeen()))


def end_cycle(state: State) -> None:
    """An adapter may hold the note's response for a subagent, whose report must not be dropped."""
    if isinstance(state.agent, Informing) and _has_subagent(state):
        signs.leave_prompt(state, state.agent.progress)


def _has_subagent(state: State) -> bool:
    return bool(state.inventory.list_items(WorkKind.SUBAGENT))


def _may_start_turn(state: State) -> bool:
    if not state.traits.starts_own_turns:
        return False
    if state.pending_trigger is not None:
        return True
    return any(item.wakes_agent or item.kind is WorkKind.TIMER for item in state.inventory.items)
