"""Cancel a request, or the own turn that has asked a question. README.md lists the steps."""

from collections.abc import Collection, Sequence

from corral.core.failures.kinds import Leftover
from corral.core.wire.work import WorkKind
from corral.runner.acp.machine import commands, effects, events, signs, work
from corral.runner.acp.machine.events import Cancel, CancelScope
from corral.runner.acp.machine.items import Item, Origin, ReportedItem, StopState
from corral.runner.acp.machine.state import (
    Cancelled,
    Cancelling,
    Confirming,
    Ended,
    OwnTurn,
    Preparing,
    Reporting,
    Running,
    State,
    ToolBan,
    Trailing,
    Uncollected,
    Withdrawn,
)

REACTION_MAX_S = 60.0  # for an agent to react by itself to the end of a background command


def cancel_question(state: State, _event: events.QuestionCancelled) -> None:
    """Close the agent's open question to a person, and cancel the turn that has asked it.

    No turn runs while a question waits, so the cancel claims the conversation itself.
    """
    question = state.now.question
    state.emit(effects.DropQuestion(erases_record=True))
    was_reply_posted = question is not None and question.is_late
    if state.request.has_stop_reason and not was_reply_posted:
        if state.has_late_output:
            state.emit(effects.PostReplyLate())
        else:
            state.request.phase = Uncollected(state.request.result)
    state.released_s = None
    # A question of background work belongs to no request whose commands could be ended.
    scope = (
        CancelScope.REQUEST if question is None or question.is_requests else CancelScope.OWN_TURN
    )
    state.emit(effects.ClearTimer(effects.Timer.WAIT))
    state.emit(effects.Then(events.CancelRequested(scope)))
    state.emit(effects.Then(events.QuestionCancelFinished(scope)))


def finish_question_cancel(state: State, event: events.QuestionCancelFinished) -> None:
    """After a question's cancel, tell the chat what still runs, and free the conversation."""
    if state.closing is None:
        state.emit(effects.PostLeftovers(event.scope))
    if state.has_late_output:
        state.emit(effects.PostCost())
    state.emit(effects.EraseCallList(), effects.Release())


# ------------------------------------------------------------ the steps of a cancel


def begin_cancel(state: State, event: events.CancelRequested) -> None:
    """Take a cancel's first step: mark the request as cancelled, and tell the agent to stop."""
    request = state.request
    expects_cost = request.is_running and state.traits.reports_cost_after_cancel
    match request.phase:
        case Preparing() | Confirming():
            request.phase = Withdrawn()
        case Running():
            request.phase = Cancelling()
        case Ended(result):
            request.phase = Cancelled(result)
    # A prompt may be waiting for the message's end.
    state.emit(effects.DropQuestion(), effects.FlushMessage(), effects.ExpectCost())
    if state.closing is None or request.is_running:
        _end_dependents(state, event.scope)
    state.emit(effects.CancelPrompt(Cancel(event.scope, expects_cost)))


def _end_dependents(state: State, scope: CancelScope) -> None:
    """End the task's subagents and the sender's goal, which would go on after a cancel.

    A goal is a mode in which the agent prompts itself until a condition holds.
    """
    inventory = state.inventory
    commands.distrust_exits(state)
    if scope is CancelScope.OWN_TURN:
        origin = state.own_origin
        _mark_task(state, origin, StopState.ABANDONED)
    elif state.request.origin is None:  # it was not sent, so all work is earlier requests'
        origin = Origin(state.request.sender)
    else:
        origin = state.prompt_origin
        _adopt_earlier_attempts(state)
        _mark_task(state, origin, StopState.STOPPED)
    goals = inventory.list_items(WorkKind.GOAL)
    has_only_own_goals = all(goal.origin.sender == origin.sender for goal in goals)
    # The model may have set a goal that shows in no turn yet.
    if state.traits.pursues_goals_alone and has_only_own_goals:
        state.emit(effects.ClearGoal())
    cancel_subagents(state, [item for item in inventory.items if item.origin is origin])
    if scope is CancelScope.OWN_TURN:
        state.emit(effects.CancelTurn())


def _adopt_earlier_attempts(state: State) -> None:
    """Count what earlier attempts at this request left running as its own, so that it ends too."""
    if state.closing is not None:
        return
    commands.assign_processes(state)
    for item in state.inventory.items:
        if item.origin.belongs_to(state.prompt_origin.task):
            item.origin = state.prompt_origin
    for command in state.inventory.commands:
        if command.origin.belongs_to(state.prompt_origin.task):
            state.emit(effects.ClaimProcesses(command.processes))


def _mark_task(state: State, origin: Origin, stop: StopState) -> None:
    """Mark the commands, subagents and timers of one request as stopped or abandoned.

    Their end then causes no turn. `origin` is that request, and its retries count too.
    """
    for item in [*state.inventory.unreported, *state.unread_endings]:
        if item.origin.shares_task(origin):
            item.raise_stop(stop)


def await_agent(state: State, event: events.CancelSent) -> None:
    """Take a cancel's second step: wait for the agent, and end any commands begun since."""
    if event.has_ended_commands:
        forbid_tools(state, [state.prompt_origin])
    _mark_cancelled_work(state, event.cancel.scope)
    if state.is_watched:
        state.emit(effects.AwaitPrompt())
    state.emit(effects.CancelRequests())  # an async form outlives its prompt
    if event.cancel.scope is CancelScope.REQUEST:
        state.emit(effects.EndRequestCommands())  # those that began before the agent had stopped
    state.emit(effects.Then(events.CancelAwaited(event.cancel)))


def _mark_cancelled_work(state: State, scope: CancelScope) -> None:
    """Mark the cancelled request's commands, subagents and timers as stopped.

    None of them then causes a turn. Each step of a cancel repeats this, because the request can
    start more until the agent has stopped.
    """
    origin = state.request.origin
    if scope is CancelScope.REQUEST and origin is not None:
        _mark_task(state, origin, StopState.STOPPED)
        _forbid_reaction(state, origin)
        if state.failed_origin is not None and state.failed_origin.shares_task(origin):
            state.unannounced_stop = state.failed_origin


def check_agent_stopped(state: State, event: events.CancelAwaited) -> None:
    """Take a cancel's third step: close an agent that has not stopped in time, or else tidy up."""
    _mark_cancelled_work(state, event.cancel.scope)
    if not state.request.has_stop_reason:
        state.emit(effects.Then(events.CloseRequested()))
        return
    if _may_hide_reaction(state):
        state.emit(effects.InterruptTurn())
    if event.cancel.expects_cost and state.request.result == "cancelled":
        state.emit(effects.AwaitCost())
    # A goal that the agent pursues only during prompts would take over the next one.
    has_had_goal = WorkKind.GOAL in state.inventory.reported_kinds
    if has_had_goal and not state.traits.pursues_goals_alone:
        state.emit(effects.ClearGoal())
    state.emit(effects.Then(events.CancelFinished(event.cancel.scope)))


def _may_hide_reaction(state: State) -> bool:
    """Whether the agent may react to stopped commands right after the prompt, unannounced.

    Claude does not become idle between the two turns if those commands ended before the prompt.
    """
    trigger = state.pending_trigger
    if trigger is None or not isinstance(state.agent, Trailing):
        return False
    if state.inventory.list_items(WorkKind.SUBAGENT):  # it does not become idle then either
        return False
    return all(item.is_stopped for item in (trigger.item, *trigger.unread_endings))


def finish_cancel(state: State, event: events.CancelFinished) -> None:
    """Take a cancel's last step: close the agent if the request has left a subagent or timer.

    Only the agent's exit ends those for certain. It is spared if that would also end what
    earlier requests have left running.
    """
    if event.scope is not CancelScope.REQUEST or not state.traits.can_restore:
        return
    may_have_left_work = state.request.has_delegated or _has_work_in_agent(state)
    if not may_have_left_work:
        return
    commands.scan(state, adopts=True)
    if state.closing is not None or not state.earlier_work:  # that would end with it
        state.emit(effects.Then(events.CloseRequested(is_expected=True)))


def _has_work_in_agent(state: State) -> bool:
    """Whether the latest request has left something running that no Unix signal can end.

    That is a subagent, a timer, or a goal, with which the agent keeps prompting itself.
    """
    return any(item.origin is state.request.origin for item in state.inventory.reported)


# ------------------------------------------------------------ shared with stops of background work


def cancel_subagents(state: State, items: Collection[Item]) -> None:
    """Cancel the subagents among these background activities of the agent.

    That must precede the end of their commands, which they would take for a result.
    """
    sessions = [item for item in items if isinstance(item, ReportedItem) and item.sign.is_session]
    if sessions:
        state.emit(effects.CancelSubagents(sessions))


def forbid_tools(state: State, stopped: Sequence[Origin]) -> None:
    """After a stop, ban the agent for a while from using tools in turns that nobody prompted.

    `stopped` has the requests whose commands or subagents were stopped. A turn that is already
    reacting to the stop is cancelled. This applies only to an agent that starts turns by itself.
    """
    if state.traits.starts_own_turns:
        state.tool_ban = ToolBan(state.now.mono_s + REACTION_MAX_S, stopped)
        if not isinstance(state.agent, OwnTurn | Reporting):
            state.last_cause = stopped[-1]
        if state.forbids_turn:
            signs.cancel_own_turn(state)


def lift_tool_ban(state: State) -> None:
    """Let the agent use tools again after a stop, now that its unprompted turn has ended.

    If a reaction to the stop may still be queued, the ban lasts a moment longer, since that turn
    begins at once.
    """
    tool_ban = state.tool_ban
    may_react_again = state.is_turn_stopped or state.pending_trigger is not None
    if tool_ban is not None and may_react_again:
        state.tool_ban = tool_ban._replace(
            until_s=min(tool_ban.until_s, state.now.mono_s + work.TRIGGER_S)
        )
    else:
        state.tool_ban = None
    # The agent may report no idle state while a subagent runs, and that one's report is wanted.
    subagents = state.inventory.list_items(WorkKind.SUBAGENT)
    has_wanted_subagent = any(not item.is_stopped for item in subagents)
    if isinstance(state.agent, OwnTurn) and state.is_turn_stopped and has_wanted_subagent:
        work.remove_items(state, [state.agent.turn])
        state.agent = Trailing()


def _forbid_reaction(state: State, origin: Origin) -> None:
    """Forbid the turn that the agent is about to start because a stopped command has ended.

    `origin` is the request that was stopped. Its subagents and timers count like its commands.
    """
    causes = [item.origin for item in state.inventory.items if item.wakes_agent and item.is_stopped]
    if trigger := state.pending_trigger:
        causes.append(trigger.item.origin)
    if isinstance(state.agent, OwnTurn):  # it has overtaken the response to the cancel
        causes.append(state.cause)
    if stopped := [cause for cause in causes if cause.shares_task(origin)]:
        forbid_tools(state, stopped)


def forget_goal(state: State, _event: events.GoalCleared) -> None:
    """Record that the agent has dropped its goal, and so no longer prompts itself."""
    work.remove_items(state, state.inventory.list_items(WorkKind.GOAL))
    state.inventory.reported_kinds.discard(WorkKind.GOAL)


# ------------------------------------------------------------ what a cancel's notice says


def may_go_on_unseen(state: State) -> bool:
    """Whether a subagent or the like of the cancelled request may still run inside the agent."""
    reports_subagents = WorkKind.SUBAGENT in state.inventory.reported_kinds
    if state.request.has_delegated and not reports_subagents:
        return True
    return _has_work_in_agent(state)


def scan_leftovers(state: State, event: events.LeftoversFound) -> None:
    """Update the list of what still runs after a cancel, for the cancel's notice.

    The ended commands that this notice names are not reported again.
    """
    commands.scan(state, adopts=True)
    if Leftover.EARLIER_ENDED in event.leftovers:  # the notice says it
        state.inventory.endings.take()


def list_leftovers(state: State, of_processes: Sequence[Leftover]) -> list[Leftover]:
    """List what still runs after a request's cancel, and how to end it, for the chat's notice.

    `of_processes` has the entries for the surviving processes.
    """
    leftovers = list(of_processes)
    earlier = state.earlier_work if state.closing is None else []
    if earlier and Leftover.EARLIER_RUN not in leftovers:
        leftovers.append(Leftover.EARLIER_WORK)
    has_senders_work = any(item.origin.sender == state.request.sender for item in earlier)
    could_stop_more = has_senders_work or Leftover.MAY_RUN in leftovers
    if state.request.chat.place and could_stop_more:
        leftovers.append(Leftover.STOP_AGAIN)
    return leftovers


def list_background(state: State) -> list[Leftover]:
    """List what still runs after the cancel of an unprompted turn, for the chat's notice.

    Such a cancel ends no command.
    """
    if not state.inventory.lasting:
        return []
    leftovers = [Leftover.KEPT if state.inventory.commands else Leftover.EARLIER_WORK]
    if state.request.chat.place:
        leftovers.append(Leftover.STOP_AGAIN)
    return leftovers
