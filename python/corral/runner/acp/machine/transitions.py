"""The machine's entry: `apply_event` runs the rule for one event, and returns its effects."""

from collections.abc import Callable, Sequence
from typing import Any, Final

from corral.runner.acp.machine import (
    cancels,
    caps,
    closing,
    commands,
    events,
    own_turns,
    prompts,
    stop_notes,
    stops,
    updates,
    waits,
)
from corral.runner.acp.machine.effects import Effect
from corral.runner.acp.machine.items import CallUpdate
from corral.runner.acp.machine.snapshot import Snapshot
from corral.runner.acp.machine.state import State
from corral.runner.vendors.work_signs import Ended, Sign, Turn

RULES: Final[dict[type, Callable[[State, Any], None]]] = {
    events.AgentStarted: prompts.learn_traits,
    events.WatchStarted: prompts.start_watch,
    events.RequestAccepted: prompts.accept_request,
    events.ConfirmationAsked: prompts.begin_confirmation,
    events.ConfirmationEnded: prompts.end_confirmation,
    events.PromptReady: prompts.begin_prompt,
    events.PromptSent: prompts.mark_sent,
    events.PromptSteered: prompts.mark_steered,
    events.CallDenied: prompts.mark_denied,
    events.FollowUpQueued: prompts.queue_follow_up,
    events.FollowUpTaken: prompts.take_follow_up,
    events.AgentResponded: prompts.note_lost_correction,
    events.PromptAnswered: prompts.refuse_goal,
    events.PromptEnded: prompts.end_prompt,
    events.ErrorReturned: prompts.close_after_error,
    events.UpdateArrived: updates.route_update,
    events.UpdateListed: updates.apply_update,
    events.SignsArrived: updates.route_signs,
    events.UsageArrived: updates.apply_usage,
    events.ClockRead: lambda _state, _event: None,
    events.ProcessesScanned: commands.apply_scan,
    events.SettleTimerFired: commands.scan_settling,
    events.CommandNamed: commands.name_command,
    events.MessageEnded: own_turns.end_message,
    events.OutputStored: own_turns.record_output,
    events.ReviewFailed: own_turns.report_review_failure,
    events.FailureExplained: own_turns.post_failure,
    events.EndingsChecked: own_turns.report_endings,
    events.ReportReady: own_turns.begin_report,
    events.ReportEnded: own_turns.end_report,
    events.ReportSettled: own_turns.leave_reporting,
    events.ReportPosted: own_turns.post_report_cost,
    events.StopNoteEnded: stop_notes.end_note,
    events.RequestRefused: waits.add_waiting_turn,
    events.Claimed: waits.claim,
    events.TurnEnded: waits.end_turn,
    events.Released: waits.release,
    events.ActivitySeen: waits.resume_waiting,
    events.PermissionAsked: waits.resume_waiting,
    events.QuestionsAsked: waits.set_timer,
    events.QuestionTimerFired: waits.expire_question,
    events.PollTimerFired: waits.poll_work,
    events.WaitResumed: waits.wait_again,
    events.IdleTimerFired: waits.expire_idle,
    events.AgentExited: waits.close_after_exit,
    events.QuestionCancelled: cancels.cancel_question,
    events.CancelRequested: cancels.begin_cancel,
    events.CancelSent: cancels.await_agent,
    events.CancelAwaited: cancels.check_agent_stopped,
    events.CancelFinished: cancels.finish_cancel,
    events.QuestionCancelFinished: cancels.finish_question_cancel,
    events.LeftoversFound: cancels.scan_leftovers,
    events.GoalCleared: cancels.forget_goal,
    events.StopOrdered: stops.apply_order,
    events.KillAnnounced: stops.expect_kill,
    events.ItemsKilled: stops.end_killed,
    events.ItemsCancelled: stops.end_commands,
    events.ItemsEnded: stops.finish_stop,
    events.CapReached: caps.reach_cap,
    events.CapLifted: caps.lift_cap,
    events.CapsChecked: caps.stop_untold,
    events.TurnCapped: caps.stop_after_turn,
    events.CloseRequested: closing.begin_close,
    events.CloseStarted: closing.cancel_request,
    events.PromptAbandoned: closing.kill_work,
    events.ProcessesClosed: closing.close_output,
    events.LastMessagePosted: closing.post_last_endings,
}

_ALWAYS_SCANNED: Final = frozenset(
    {
        events.ProcessesScanned,
        events.SettleTimerFired,
        events.ErrorReturned,
        events.MessageEnded,
        events.ReportSettled,
        events.PollTimerFired,
        events.IdleTimerFired,
        events.CancelRequested,
        events.CancelFinished,
        events.LeftoversFound,
        events.ItemsEnded,
        events.CloseRequested,
    }
)


def apply_event(state: State, event: events.Event, now: Snapshot) -> list[Effect]:
    """Run the rule for one event, which changes the state, and return the effects to perform."""
    state.now = now
    state.effects = []
    RULES[type(event)](state, event)
    if not isinstance(event, events.ClockRead):  # whose effects nobody performs
        caps.update_payer(state)
    return state.effects


def needs_scan(state: State, event: events.Event) -> bool:
    """Whether the rule for this event needs the agent's processes. Reading them is slow."""
    match event:
        case events.UpdateArrived(call=call):
            return call is not None and call.status == "failed"  # the agent may have died
        case _ if state.closing is not None:
            return False
        case events.UpdateListed(arrived):
            return _may_end_call(state, arrived.call) or _may_end_work(state, arrived.signs)
        case events.SignsArrived(signs):
            return _may_end_work(state, signs)
        case events.PromptReady():
            return bool(state.inventory.items) or event.has_other_processes
        case events.PromptEnded():
            return state.request.is_running
    return type(event) in _ALWAYS_SCANNED


def _may_end_call(state: State, update: CallUpdate | None) -> bool:
    """Whether the update ends a tool call with which a command may have begun or ended."""
    if update is None or not update.is_end:
        return False
    if state.inventory.items or update.facts.get("kind") == "execute":
        return True
    call = state.inventory.open_calls.get(update.id)
    return call is not None and (call.runs_command or call.prompt is None)


def _may_end_work(state: State, signs: Sequence[Sign]) -> bool:
    """Whether the agent says that a command, subagent, timer or turn has ended.

    A turn counts only if it may leave commands running.
    """
    if Turn.ENDED in signs and state.inventory.running_calls:
        return True
    return any(isinstance(sign, Ended) for sign in signs)
