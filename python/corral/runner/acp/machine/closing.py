"""End the agent's process, and decide whether the channel must hear of that."""

from corral.core.wire.work import WorkKind
from corral.runner.acp.machine import commands, effects, events, work
from corral.runner.acp.machine.events import CancelScope
from corral.runner.acp.machine.state import CloseStep, Closing, State


def begin_close(state: State, event: events.CloseRequested) -> None:
    """Begin to shut the agent down, with a notice if that unexpectedly ends what it runs."""
    if state.closing is not None:
        if event.is_expected:
            _advance(state, CloseStep.STOPPING)
        return
    commands.scan(state)
    reason = event.reason
    has_exited = state.now.has_died
    is_unexplained = not reason and not event.is_expected
    if is_unexplained and state.would_interrupt(has_exited=has_exited):
        reason = "the agent exited" if has_exited else "the agent was shut down"
    if not reason:
        work.take_over_unread_endings(state)
    if reason or event.is_expected:
        state.closing = Closing(CloseStep.STOPPING, reason)
    else:
        state.closing = Closing(CloseStep.EXITING)
    state.emit(effects.ClearTimer(effects.Timer.WAIT), effects.DropQuestion())
    state.emit(effects.BeginClosing(has_turn=state.is_claimed))
    state.released_s = None


def cancel_request(state: State, _event: events.CloseStarted) -> None:
    """Cancel whatever the agent is doing when its shutdown starts."""
    if not state.request.is_cancelled:
        scope = CancelScope.REQUEST if state.request.is_running else CancelScope.OWN_TURN
        state.emit(effects.Then(events.CancelRequested(scope)))


def kill_work(state: State, event: events.PromptAbandoned) -> None:
    """Kill an agent that is being stopped, together with its background commands.

    If it outlived them, the agent would take their end for a result, and report on it.
    """
    is_stopping = state.closing is not None and state.closing.step is CloseStep.STOPPING
    if is_stopping and state.inventory.items and not event.has_exited:
        _advance(state, CloseStep.KILLING)
        state.emit(effects.KillAllWork(has_goal=bool(state.inventory.list_items(WorkKind.GOAL))))


def close_output(state: State, _event: events.ProcessesClosed) -> None:
    """Post what the agent has last written outside a request, once its processes are gone."""
    _advance(state, CloseStep.CLOSED)
    state.emit(effects.FlushMessage(), effects.Then(events.LastMessagePosted()))


def post_last_endings(state: State, _event: events.LastMessagePosted) -> None:
    """Tell the chat of ended background commands that the closed agent cannot report on."""
    if ended := state.inventory.endings.take():
        state.emit(effects.PostEndings(ended))
    state.emit(effects.UpdateKillNotice())


def _advance(state: State, step: CloseStep) -> None:
    """Move the shutdown on to this step, unless it is further already."""
    closing = state.closing or Closing(step)
    state.closing = closing._replace(step=max(closing.step, step))
