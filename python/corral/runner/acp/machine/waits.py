"""Wait between turns: for an answer, for background work, or until the idle timeout."""

from corral.core.wire.decisions import EXPIRED
from corral.core.wire.work import WorkKind
from corral.runner.acp.machine import effects, events, own_turns, stop_notes, stops, work
from corral.runner.acp.machine.state import Reporting, State
from corral.runner.protocol.messages import PrepareRequest, RunResult
from corral.runner.replies.markdown import format_duration

BACKGROUND_SCAN_S = 2.0
FIRST_SCAN_S = 0.05
WAITING_MAX = 64
EXITED = "the agent stopped"


def must_wait(state: State, request: PrepareRequest) -> bool:
    """Whether a new request must wait for a turn that the agent is running without one."""
    order = request.order
    if state.now.question is not None or order.clears:
        return False
    if isinstance(state.agent, Reporting):
        return True
    # The turn may fail, and its retry comes first. With a subagent it may last for hours.
    if not state.settings.auto_continue or state.inventory.list_items(WorkKind.SUBAGENT):
        return False
    has_own_turn = bool(state.inventory.list_items(WorkKind.TURN))
    is_for_model = bool(order.text or request.attachments)
    return has_own_turn and is_for_model


def add_waiting_turn(state: State, event: events.RequestRefused) -> None:
    """Remember a request that waits for an unprompted turn, because it fails if that one fails."""
    if event.request.origin.start_by_ms:  # an automatic retry has its place in the order
        return
    state.waiting.setdefault(event.request.turn, None)
    if len(state.waiting) > WAITING_MAX:
        del state.waiting[next(iter(state.waiting))]


def find_notice(state: State, request: PrepareRequest) -> RunResult | None:
    """Return the failure notice for a request that waited for an unprompted turn, if that failed.

    Such a request must not run.
    """
    notice = state.waiting.get(request.turn)
    if notice is None or state.failed_origin is None:
        return None
    has_retry = bool(notice.failure.safe_stop_ms)
    is_same_sender = request.sender == state.failed_origin.sender
    return notice if has_retry or is_same_sender else None


def claim(state: State, event: events.Claimed) -> None:
    """Give a turn exclusive use of the conversation, and stop waiting."""
    state.waiting.pop(event.turn, None)
    state.released_s = None
    state.emit(effects.ClearTimer(effects.Timer.WAIT))


def end_turn(state: State, _event: events.TurnEnded) -> None:
    """Record the end of a request's turn, and post the notice that was held back for its reply."""
    state.turn_ended_s = state.now.mono_s
    if state.held_notice is not None:
        state.emit(effects.PostNotice(state.held_notice))
        state.held_notice = None


def release(state: State, event: events.Released) -> None:
    """Go back to waiting after a turn or a cancel, or close a conversation that has no process."""
    if state.closing is not None:
        return
    if not event.has_process:
        state.emit(effects.Then(events.CloseRequested()))
        return
    state.released_s = state.now.mono_s
    state.emit(effects.Then(events.WaitResumed()))


def resume_waiting(state: State, _event: events.ActivitySeen | events.PermissionAsked) -> None:
    """Start the wait anew after the agent has done or asked something, unless a turn is running."""
    state.emit(effects.AnnounceActivity())
    if state.is_claimed:
        work.mark_working(state)
    else:
        _ask_and_wait(state)


def _ask_and_wait(state: State) -> None:
    """Post any question of the agent's that no turn will ask, and set the timer between turns."""
    stop_notes.send_note(state)
    if state.now.question is None and state.has_late_output:
        state.emit(effects.AskLate())
    state.emit(effects.Then(events.QuestionsAsked()))


def set_timer(state: State, _event: events.QuestionsAsked) -> None:
    """Set the timer between turns: for a question's expiry, the next poll, or the idle timeout."""
    if state.is_claimed:
        return
    work.mark_working(state)
    if state.has_background_work:
        state.emit(effects.WatchDisk())
    if question := state.now.question:
        state.emit(effects.RecordQuestion())
        _wait(state, question.expires_at_s - state.now.mono_s, events.QuestionTimerFired())
    elif state.has_background_work:
        # Scan often at first. An agent's own helper may outlive a turn by a moment, and until its
        # end is seen, other people's edits count as this conversation's.
        interval_s = min(max(state.idle_s, FIRST_SCAN_S), BACKGROUND_SCAN_S)
        left_s = state.settings.background_timeout_s - state.idle_s
        _wait(state, min(left_s, interval_s), events.PollTimerFired())
    else:
        if state.has_late_output:
            state.emit(effects.PostPushes())
        _wait(state, state.settings.idle_timeout_s, events.IdleTimerFired())


def _wait(state: State, delay_s: float, event: events.Event) -> None:
    """Set the timer between turns, so that `event` happens after the delay."""
    state.emit(effects.SetTimer(effects.Timer.WAIT, delay_s, event))


def expire_question(state: State, _event: events.QuestionTimerFired) -> None:
    """Close a question that nobody has answered in time, and cancel what has asked it."""
    state.emit(effects.CloseQuestion(EXPIRED), effects.Then(events.QuestionCancelled()))


def poll_work(state: State, _event: events.PollTimerFired) -> None:
    """Check what runs in the background, and close an agent that is dead or past its time limit."""
    limit_s = state.settings.background_timeout_s
    own_turns.rescan_work(state)
    if state.now.has_died:
        state.emit(effects.Then(events.CloseRequested()))
    elif state.has_background_work and state.idle_s >= limit_s:
        reason = f"its limit is {format_duration(limit_s)}; see background_timeout_s"
        state.emit(effects.Then(events.CloseRequested(reason)))
    else:
        own_turns.check_endings(state)
        state.emit(effects.Then(events.WaitResumed()))


def wait_again(state: State, _event: events.WaitResumed) -> None:
    """Start the next wait between turns, and end what an earlier stop had to put off."""
    work.check_caps(state)
    _ask_and_wait(state)
    stops.end_deferred(state)


def expire_idle(state: State, _event: events.IdleTimerFired) -> None:
    """End an idle agent, unless it has started a command without saying so."""
    own_turns.rescan_work(state)
    if state.has_background_work:
        _ask_and_wait(state)
    else:
        state.emit(effects.Then(events.CloseRequested()))


def close_after_exit(state: State, _event: events.AgentExited) -> None:
    """Close the conversation after its agent has exited between turns."""
    if not state.is_claimed:  # otherwise the turn reports it
        state.emit(effects.CloseQuestion(EXITED), effects.Then(events.CloseRequested()))
