"""Take a request from its acceptance to the end of its prompt."""

from corral.core.failures.kinds import Kind, is_model_error
from corral.core.wire.work import WorkKind
from corral.runner.acp.machine import commands, effects, events, signs, work
from corral.runner.acp.machine.items import Origin
from corral.runner.acp.machine.state import (
    Answering,
    Cancelled,
    Confirming,
    Dead,
    Ended,
    OpenPhase,
    OwnCycle,
    Preparing,
    Request,
    Running,
    State,
    TurnProgress,
)
from corral.runner.replies.outcome import AgentError

CORRECTION_LOST = "The work was interrupted, so your correction may not have reached the agent."
GOAL_REFUSED = "The goal ends here, because this agent's source has no `late_output`."


def learn_traits(state: State, event: events.AgentStarted) -> None:
    """Store how the started agent behaves, such as whether it starts turns without a prompt."""
    state.traits = event.traits


def start_watch(state: State, event: events.WatchStarted) -> None:
    """Begin to treat the agent's new processes as commands, and its output as no replay."""
    state.traits = event.traits
    state.is_watched = True
    state.background_origin = Origin(event.sender)


def accept_request(state: State, event: events.RequestAccepted) -> None:
    """Make a new request the conversation's latest."""
    origin = state.request.origin if event.continues_previous else None
    state.request = Request(Preparing(), event.sender, event.chat, origin)


def begin_confirmation(state: State, _event: events.ConfirmationAsked) -> None:
    """Hold the request's prompt back until a person has approved its slash command."""
    if isinstance(state.request.phase, Preparing):
        state.request.phase = Confirming(state.request.follow_up)


def end_confirmation(state: State, _event: events.ConfirmationEnded) -> None:
    """Let the request go on after the answer to its confirmation, unless it was cancelled."""
    if isinstance(state.request.phase, Confirming):
        state.request.phase = Preparing(state.request.follow_up)


def begin_prompt(state: State, event: events.PromptReady) -> None:
    """Hand the conversation to a request's prompt, which owns all that starts from now on.

    Processes that already run are recorded first, as commands of earlier requests.
    """
    inventory = state.inventory
    request = event.request
    has_older_work = state.has_background_work
    if inventory.items or event.has_other_processes:
        commands.scan(state, 0.0, adopts=True)
    inventory.items = inventory.lasting
    state.prompt_origin = Origin(
        request.sender, state.now.wall_ms, request.origin.task, request, event.charged_task
    )
    state.request.origin = state.prompt_origin
    if not has_older_work:
        state.background_origin = state.prompt_origin
    state.agent = Answering(signs.expect_turn(state))
    state.last_cause = None
    state.trigger = None
    state.tool_ban = None
    state.posted_failure = None
    if not event.is_command:
        state.failed_origin = None
        state.unannounced_stop = None
    work.store_inventory(state)
    signs.apply_signs(state, event.signs)


def mark_sent(state: State, _event: events.PromptSent) -> None:
    """Record that the request's prompt is now with the agent."""
    if isinstance(state.request.phase, OpenPhase):
        state.request.phase = Running(state.request.follow_up)
    if isinstance(state.agent, Answering) and state.has_late_output:
        state.agent.own_cycle = OwnCycle.POSSIBLE
    work.check_caps(state)


def mark_steered(state: State, _event: events.PromptSteered) -> None:
    """Record that a person has sent a correction into the running prompt."""
    state.request.is_steered = True


def mark_denied(state: State, _event: events.CallDenied) -> None:
    """Record that one of the request's tool calls was denied."""
    state.request.denied = True


def queue_follow_up(state: State, event: events.FollowUpQueued) -> None:
    """Keep the words that a person added when denying a tool call or answering a question.

    They are sent as a further prompt, once the agent has responded to the current one.
    """
    request = state.request
    if isinstance(request.phase, OpenPhase):
        request.phase = request.phase._replace(follow_up=event.request)
    if event.chat is not None:
        request.chat = event.chat


def take_follow_up(state: State, _event: events.FollowUpTaken) -> None:
    """Clear a person's queued added words, which are being sent, and expect a turn for them."""
    request = state.request
    if isinstance(request.phase, OpenPhase):
        request.phase = request.phase._replace(follow_up=None)
    if request.is_running and isinstance(state.agent, Answering):
        request.denied = False
        state.agent.progress = signs.expect_turn(state)


def note_lost_correction(state: State, event: events.AgentResponded) -> None:
    """Warn in the reply that a correction sent into a since interrupted prompt may be lost."""
    if state.request.is_steered and event.stop_reason == "cancelled":
        state.emit(effects.NoteInReply(CORRECTION_LOST))
    state.request.is_steered = False


def is_response_void(state: State, *, has_died: bool) -> bool:
    """Whether a prompt's response must be ignored, as it only means that the agent has died.

    An ACP adapter that holds its response back for a subagent also sends it when the program
    behind it dies. `has_died` says whether that program is gone.
    """
    return has_died and bool(state.inventory.list_items(WorkKind.SUBAGENT))


def refuse_goal(state: State, _event: events.PromptAnswered) -> None:
    """Stop the agent from prompting itself towards a goal, if the chat would not see that.

    The prompt may have set such a goal, but messages between requests are turned off.
    """
    if state.has_late_output or not state.traits.pursues_goals_alone:
        return
    state.emit(effects.ClearGoal(cancels_turn=True))
    if WorkKind.GOAL in state.inventory.reported_kinds:
        state.emit(effects.NoteInReply(GOAL_REFUSED))


def end_prompt(state: State, event: events.PromptEnded) -> None:
    """Record a prompt's result, and move the request and the agent to their next phases."""
    request = state.request
    result = event.result
    was_running = request.is_running
    # An agent may also report `cancelled` when it stops at a denial, which is a regular end.
    has_agent_aborted = result == "cancelled" and not request.denied
    was_aborted = request.is_cancelled or has_agent_aborted
    request.phase = Cancelled(result) if request.is_cancelled else Ended(result)
    if was_running and state.closing is None and isinstance(state.agent, Answering):
        _end_answer(state, state.agent.progress)
    state.emit(effects.EndCallList(is_finished=request.has_stop_reason and not was_aborted))
    if isinstance(result, AgentError):
        state.failure_count += 1
        state.failed_origin = state.prompt_origin
        state.held_notice = None  # the request's own notice says enough
    elif was_running:
        state.failure_count = 0
    work.mark_working(state)
    _settle_open_requests(state, has_async_forms=event.has_async_forms)


def _end_answer(state: State, progress: TurnProgress) -> None:
    """Move the agent on from working on a request's prompt to its next phase.

    Commands that still run count as background commands now, even if their tool calls are open.
    """
    inventory = state.inventory
    state.emit(effects.PassOnOpenCalls())
    commands.adopt_trees(state, commands.assign_processes(state))
    inventory.open_calls.clear()
    inventory.turn_number += 1
    signs.await_next_turn(state)
    if state.now.has_died:
        state.agent = Dead()
    else:
        signs.leave_prompt(state, progress)
    work.refresh(state, 0.0)
    state.emit(effects.UpdateKillNotice())
    # Older work stays its starter's, unless this prompt has left work of its own. That may have
    # ended already, if the agent has yet to react.
    left = list(inventory.items)
    if (trigger := state.pending_trigger) and not state.request.is_cancelled:
        left.append(trigger.item)
    if any(item.origin is state.prompt_origin for item in left):
        state.background_origin = state.prompt_origin


def _settle_open_requests(state: State, *, has_async_forms: bool) -> None:
    """Cancel the permission requests and forms that an ended prompt has left open.

    Forms that do not block the agent stay, and so do the requests of what runs in the
    background.
    """
    request = state.request
    question = state.now.question
    if request.is_cancelled or not request.has_stop_reason:
        state.emit(effects.CancelRequests())
    elif request.result == "end_turn" and has_async_forms:
        state.emit(effects.CancelRequests(keeps_async=True))
        if state.has_late_output and question is not None and question.is_async:
            state.emit(effects.SplitReply(is_own_turns=False))
    elif not state.has_late_output:
        state.emit(effects.CancelRequests())
    elif question is None:
        return  # any open request is asked late, once the turn has ended
    elif question.outlives_prompt:
        state.emit(effects.DetachQuestion(), effects.PostReplyLate())
    else:
        state.emit(effects.CancelRequests())


def close_after_error(state: State, _event: events.ErrorReturned) -> None:
    """Close the agent after a failed request, unless it runs something in the background.

    A second failure in a row closes it all the same, if a new process or login could be the cure.
    """
    commands.scan(state, adopts=True)
    error = state.request.result
    kind = error.failure.kind if isinstance(error, AgentError) else Kind.UNKNOWN
    may_need_restart = kind == Kind.LOGIN or not is_model_error(kind)
    has_work = bool(state.inventory.lasting)
    is_worth_keeping = state.failure_count == 1 or not may_need_restart
    if has_work and is_worth_keeping:
        return
    # A turn of its own may have begun. If that has done nothing, it needs no notice.
    loses_work = has_work or state.inventory.has_own_calls
    state.emit(effects.Then(events.CloseRequested(is_expected=not loses_work)))
