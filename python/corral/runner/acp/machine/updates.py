"""Decide whom an agent's message concerns: the reply, late output, or nobody."""

from collections.abc import Sequence

from corral.core.wire.work import WorkKind
from corral.runner.acp.machine import (
    cancels,
    commands,
    effects,
    events,
    own_turns,
    stop_notes,
    work,
)
from corral.runner.acp.machine.signs import apply_signs
from corral.runner.acp.machine.state import (
    Answering,
    CloseStep,
    CommandsOnly,
    Informing,
    OwnCycle,
    State,
)
from corral.runner.replies.markdown import format_duration
from corral.runner.vendors.work_signs import Sign, Started, Turn, TurnFailed


def route_update(state: State, event: events.UpdateArrived) -> None:
    """Add the agent's output to the prompt's reply or to a separate message, or drop it.

    A tool call that a stop forbids interrupts the agent's turn instead.
    """
    if state.request.is_running:
        _add_to_prompt(state, event)
    elif isinstance(state.agent, Informing) and not _is_from_subagent(event):
        if event.kind == "tool_call":
            state.emit(effects.InterruptTurn())
    elif event.kind == "tool_call" and _is_call_forbidden(state, event):
        state.emit(effects.InterruptTurn())
    elif event.kind == "agent_message_chunk" and (state.forbids_turn or state.is_turn_stopped):
        pass  # its comment on the stop was faster than the cancel
    elif _listens_between_prompts(state):
        if event.kind == "notice" and state.has_background_work:
            state.emit(effects.AddNotice(event.update))
        state.emit(effects.UpdateCallList(event.update, is_listed=False))
        state.emit(effects.Then(events.UpdateListed(event, is_listed=False)))
    elif event.kind.endswith(("_chunk", "tool_call")):
        state.emit(effects.CountReplay())


def _is_call_forbidden(state: State, event: events.UpdateArrived) -> bool:
    """Whether a recent stop forbids the tool call that the agent makes in this update."""
    if state.forbids_tools:
        return True
    return state.is_turn_stopped and not _is_from_subagent(event)


def _is_from_subagent(event: events.UpdateArrived) -> bool:
    return event.call is not None and event.call.is_subagents


def _listens_between_prompts(state: State) -> bool:
    """Whether the runner should handle what the agent sends while no prompt runs.

    It does not while a session's history is replayed, after the agent's program was killed, or
    while the agent merely confirms that it has stopped prompting itself.
    """
    if not state.is_watched or isinstance(state.agent, CommandsOnly):
        return False
    # Such an agent confirms that its goal is cleared as if in a turn.
    return state.traits.pursues_goals_alone or not state.now.is_clearing_goal


def _add_to_prompt(state: State, event: events.UpdateArrived) -> None:
    """Add an update to the running prompt's reply and to its list of tool calls."""
    agent = state.agent
    # Split only once more text follows: that cycle may have answered the prompt too.
    goes_on = event.kind in ("agent_message_chunk", "tool_call")
    if goes_on and isinstance(agent, Answering) and agent.own_cycle is OwnCycle.ENDED:
        agent.own_cycle = OwnCycle.POSSIBLE
        state.emit(effects.SplitReply(is_own_turns=True))
    if event.is_delegation:
        state.request.has_delegated = True
    # Agents report a call that they abort as failed or completed, and a lost one as failed.
    is_listed = not (state.is_interrupted or state.now.has_died)
    state.emit(effects.AddToReply(event.update), effects.UpdateCallList(event.update, is_listed))
    if event.call is not None or event.signs:
        state.emit(effects.Then(events.UpdateListed(event, is_listed)))


def apply_update(state: State, event: events.UpdateListed) -> None:
    """Update what is known to run from a `session/update`, and pass on its output.

    Output that belongs to no prompt goes into a chat message of its own.
    """
    arrived = event.arrived
    if arrived.call is not None:
        commands.track_call(state, arrived.call)
    apply_signs(state, arrived.signs)
    if arrived.call is not None:
        commands.follow_call(state, arrived.call, is_listed=event.is_listed)
    if event.is_listed:
        state.emit(effects.StoreCallList())
    is_output = state.is_between_prompts and arrived.is_output
    is_muted = state.closing is not None and state.closing.step is CloseStep.KILLING
    if is_output and not is_muted:
        state.emit(effects.AddToMessage(arrived.update))
    if is_output or arrived.signs:
        _act_on_signs(state, arrived.signs)


def route_signs(state: State, event: events.SignsArrived) -> None:
    """Apply a message without output, which says that a turn or subagent starts or ends.

    It can also be about a timer, or a goal with which the agent keeps prompting itself.
    """
    if _listens_between_prompts(state):
        apply_signs(state, event.signs)
        _act_on_signs(state, event.signs)


def apply_usage(state: State, event: events.UsageArrived) -> None:
    """Use a `usage_update` to tell the end of an unprompted turn from that of the prompt."""
    apply_signs(state, event.signs)
    if event.has_cost:
        stop_notes.end_cycle(state)
    agent = state.agent
    if event.ends_own_cycle and not state.request.is_running:
        cancels.lift_tool_ban(state)
        state.emit(effects.EndMessage(), effects.Then(events.ActivitySeen()))
    elif not isinstance(agent, Answering):
        return
    elif event.ends_own_cycle:
        if agent.own_cycle is OwnCycle.POSSIBLE:
            agent.own_cycle = OwnCycle.ENDED
    elif event.has_cost and event.has_answer:  # the prompt's cycle has ended
        agent.own_cycle = OwnCycle.IMPOSSIBLE


def _act_on_signs(state: State, signs: Sequence[Sign]) -> None:
    """Tell the chat what follows from the agent's news of its turns and timers.

    That is to refuse a timer, report a failure, or end a message. The list of what runs has been
    updated already.
    """
    if isinstance(state.agent, Informing):
        return
    for sign in signs:
        match sign:
            case Started(kind=WorkKind.TIMER):
                _check_timer(state, sign)
            case TurnFailed():
                own_turns.report_failure(state, sign)
            case Turn.STARTED if state.is_between_prompts:
                state.request.is_end_reported = True
                own_turns.report_silent_turns(state)
            case Turn.ENDED if state.is_between_prompts:
                state.request.is_end_reported = True
                if state.traits.starts_own_turns:
                    state.emit(effects.EndMessage())
    if not state.is_between_prompts:
        return
    if Turn.ENDED in signs:
        state.emit(effects.CheckReviews())
    state.emit(effects.UpdateKillNotice(), effects.Then(events.ActivitySeen()))


def _check_timer(state: State, timer: Started) -> None:
    """Tell the model and the person if a new timer can never fire."""
    limit_s = state.settings.background_timeout_s
    left_s = limit_s if state.request.is_running else limit_s - state.idle_s
    if not state.traits.has_timers:
        work.remove_items(state, state.inventory.list_items(WorkKind.TIMER))
        state.emit(effects.RefuseTimer("timers are off in this conversation"))
    elif timer.due_ms > state.now.wall_ms + left_s * 1000:
        because = f"background work ends {format_duration(limit_s)} after the last request"
        state.emit(effects.RefuseTimer(because))
