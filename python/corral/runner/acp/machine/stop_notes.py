"""Tell the model that its failed task was stopped, before other work can start a turn.

That task still looks open in the model's history, and any turn would take it up. Only a prompt can
add to the history, so the runner sends one, and drops its text. It stays there even if it fails.
"""

from corral.core.wire.work import Action, WorkKind
from corral.runner.acp.machine import effects, events, signs
from corral.runner.acp.machine.events import StopOrder
from corral.runner.acp.machine.state import Idle, Informing, State, Trailing


def is_left_open(state: State, order: StopOrder) -> bool:
    """Whether a person's stop ends a failed request that the model would still try to finish.

    That request looks open in the model's history.
    """
    if order.query.action is not Action.STOP_TASK or state.failed_origin is None:
        return False
    return any(
        one.belongs_to(order.task)
        for one in (state.failed_origin, state.prompt_origin, state.cause)
    )


def owe_note(state: State) -> None:
    """Remember that the model must be told that a person has stopped its failed request."""
    state.unannounced_stop = state.failed_origin
    if state.traits.starts_own_turns:
        signs.cancel_own_turn(state)  # it has taken up that task already


def send_note(state: State) -> None:
    """Tell the model that a person has stopped its failed request, if it does not know yet.

    The note is sent only if a command, subagent or timer could start a turn, and once the agent
    can take a prompt.
    """
    stopped = state.unannounced_stop
    if stopped is None or stopped.request is None or not _may_start_turn(state):
        return
    if state.is_claimed or state.now.question is not None:
        return
    # An agent may not end its turn while a subagent runs.
    is_held = isinstance(state.agent, Trailing) and _has_subagent(state)
    if isinstance(state.agent, Idle) or is_held:
        state.unannounced_stop = None
        state.agent = Informing(signs.expect_turn(state))
        state.emit(effects.StartStopNote(stopped.request))


def end_note(state: State, _event: events.StopNoteEnded) -> None:
    """Record that the agent has responded to the note that its failed request was stopped."""
    if not isinstance(state.agent, Informing):
        return
    signs.leave_prompt(state, state.agent.progress)
    state.emit(effects.PostCost(), effects.Then(events.ActivitySeen()))


def end_cycle(state: State) -> None:
    """Count the note about a stop as answered when the model pauses, if a subagent runs.

    The note tells the model that its failed request was stopped. An ACP adapter may hold its
    response back for the subagent, whose output must not be dropped.
    """
    if isinstance(state.agent, Informing) and _has_subagent(state):
        signs.leave_prompt(state, state.agent.progress)


def _has_subagent(state: State) -> bool:
    return bool(state.inventory.list_items(WorkKind.SUBAGENT))


def _may_start_turn(state: State) -> bool:
    """Whether a running command, subagent or timer could make the agent start a turn by itself."""
    if not state.traits.starts_own_turns:
        return False
    if state.pending_trigger is not None:
        return True
    return any(item.wakes_agent or item.kind is WorkKind.TIMER for item in state.inventory.items)
