"""Cancel a request, or the own turn that has asked a question. README.md lists the steps."""

from collections.abc import Collection, Sequence

from corral.core.failures.kinds import Leftover
from corral.core.wire.work import WorkKind
from corral.runner.acp.machine import commands, effects, events, signs, work
from corral.runner.acp.machine.events import Cancel, Scope
from corral.runner.acp.machine.items import Item, Origin, Reported, Stop
from corral.runner.acp.machine.state import (
    Cancelled,
    Cancelling,
    Confirming,
    Ended,
    Guard,
    OwnTurn,
    Preparing,
    Reporting,
    Running,
    State,
    Trailing,
    Uncollected,
    Withdrawn,
)

REACTION_MAX_S = 60.0  # for an agent to react by itself to the end of a background command


def cancel_question(state: State, _event: events.QuestionCancelled) -> None:
    """Close the open question, and cancel what has asked it. No turn is there to do that."""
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
    scope = Scope.REQUEST if question is None or question.is_requests else Scope.OWN_TURN
    state.emit(effects.ClearTimer(effects.Timer.WAIT))
    state.emit(effects.Then(events.CancelRequested(scope)))
    state.emit(effects.Then(events.QuestionCancelFinished(scope)))


def finish_question_cancel(state: State, event: events.QuestionCancelFinished) -> None:
    if state.closing is None:
        state.emit(effects.PostLeftovers(event.scope))
    if state.has_late_output:
        state.emit(effects.PostCost())
    state.emit(effects.EraseList(), effects.Release())


# ------------------------------------------------------------ the steps of a cancel


def begin_cancel(state: State, event: events.CancelRequested) -> None:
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


def _end_dependents(state: State, scope: Scope) -> None:
    """End what would go on after a cancel: the subagents, and the sender's goal."""
    inventory = state.inventory
    commands.distrust_exits(state)
    if scope is Scope.OWN_TURN:
        origin = state.own_origin
        _mark_task(state, origin, Stop.ABANDONED)
    elif state.request.origin is None:  # it was not sent, so all work is earlier requests'
        origin = Origin(state.request.sender)
    else:
        origin = state.prompter
        _adopt_earlier_attempts(state)
        _mark_task(state, origin, Stop.STOPPED)
    goals = inventory.list_items(WorkKind.GOAL)
    is_senders = all(goal.origin.sender == origin.sender for goal in goals)
    # The model may have set a goal that shows in no turn yet.
    if state.traits.pursues_goals_alone and is_senders:
        state.emit(effects.ClearGoal())
    cancel_subagents(state, [item for item in inventory.items if item.origin is origin])
    if scope is Scope.OWN_TURN:
        state.emit(effects.CancelTurn())


def _adopt_earlier_attempts(state: State) -> None:
    """Count all work of the latest request's task as that request's, so that it ends too."""
    if state.closing is not None:
        return
    commands.assign_processes(state)
    for item in state.inventory.items:
        if item.origin.belongs_to(state.prompter.task):
            item.origin = state.prompter
    for command in state.inventory.commands:
        if command.origin.belongs_to(state.prompter.task):
            state.emit(effects.ClaimProcesses(command.processes))


def _mark_task(state: State, origin: Origin, stop: Stop) -> None:
    """Keep the end of the task's work from causing a turn."""
    for item in [*state.inventory.unreported, *state.unread_news]:
        if item.origin.shares_task(origin):
            item.raise_stop(stop)


def await_agent(state: State, event: events.CancelSent) -> None:
    if event.has_ended_commands:
        forbid_tools(state, [state.prompter])
    _mark_cancelled_work(state, event.cancel.scope)
    if state.is_watched:
        state.emit(effects.AwaitPrompt())
    state.emit(effects.CancelRequests())  # an async form outlives its prompt
    if event.cancel.scope is Scope.REQUEST:
        state.emit(effects.EndRequestCommands())  # those that began before the agent had stopped
    state.emit(effects.Then(events.CancelAwaited(event.cancel)))


def _mark_cancelled_work(state: State, scope: Scope) -> None:
    """The request can start work until the agent has stopped. None of it may cause a turn."""
    origin = state.request.origin
    if scope is Scope.REQUEST and origin is not None:
        _mark_task(state, origin, Stop.STOPPED)
        _guard_reaction(state, origin)
        if state.failed is not None and state.failed.shares_task(origin):
            state.untold_stop = state.failed


def check_agent(state: State, event: events.CancelAwaited) -> None:
    """An agent that has not stopped in time cannot be used again."""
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
    """Whether a turn that is only about stopped work may follow the prompt, with no sign of that.

    Claude does not become idle in between if the work has ended before the prompt.
    """
    trigger = state.pending_trigger
    if trigger is None or not isinstance(state.agent, Trailing):
        return False
    if state.inventory.list_items(WorkKind.SUBAGENT):  # it does not become idle then either
        return False
    return all(item.is_stopped for item in (trigger.item, *trigger.news))


def finish_cancel(state: State, event: events.CancelFinished) -> None:
    """Only the agent's exit ends its subagents and timers for certain."""
    if event.scope is not Scope.REQUEST or not state.traits.can_restore:
        return
    if not (state.request.has_delegated or _has_work_inside(state)):
        return
    commands.scan(state, adopts=True)
    if state.closing is not None or not state.earlier_work:  # that would end with it
        state.emit(effects.Then(events.CloseRequested(is_expected=True)))


def _has_work_inside(state: State) -> bool:
    """Whether the latest request has left work that no signal can end."""
    return any(item.origin is state.request.origin for item in state.inventory.reported)


# ------------------------------------------------------------ shared with stops of background work


def cancel_subagents(state: State, items: Collection[Item]) -> None:
    """Stop them before their commands, whose end they would take for a result."""
    sessions = [item for item in items if isinstance(item, Reported) and item.sign.is_session]
    if sessions:
        state.emit(effects.CancelSubagents(sessions))


def forbid_tools(state: State, stopped: Sequence[Origin]) -> None:
    if state.traits.starts_own_turns:
        state.guard = Guard(state.now.mono_s + REACTION_MAX_S, stopped)
        if not isinstance(state.agent, OwnTurn | Reporting):
            state.last_cause = stopped[-1]
        if state.forbids_turn:
            signs.cancel_own_turn(state)


def lift_guard(state: State) -> None:
    """An own turn has ended. If a reaction to the stop is still queued, it begins at once."""
    guard = state.guard
    may_react_again = state.is_turn_stopped or state.pending_trigger is not None
    if guard is not None and may_react_again:
        state.guard = guard._replace(until_s=min(guard.until_s, state.now.mono_s + work.TRIGGER_S))
    else:
        state.guard = None
    # The agent may report no idle state while a subagent runs, and that one's report is wanted.
    subagents = state.inventory.list_items(WorkKind.SUBAGENT)
    has_wanted_subagent = any(not item.is_stopped for item in subagents)
    if isinstance(state.agent, OwnTurn) and state.is_turn_stopped and has_wanted_subagent:
        work.remove_items(state, [state.agent.turn])
        state.agent = Trailing()


def _guard_reaction(state: State, origin: Origin) -> None:
    """Forbid the turn that the end of a stopped task's work is about to cause."""
    causes = [item.origin for item in state.inventory.items if item.wakes_agent and item.is_stopped]
    if trigger := state.pending_trigger:
        causes.append(trigger.item.origin)
    if isinstance(state.agent, OwnTurn):  # it has overtaken the response to the cancel
        causes.append(state.cause)
    if stopped := [cause for cause in causes if cause.shares_task(origin)]:
        forbid_tools(state, stopped)


def forget_goal(state: State, _event: events.GoalCleared) -> None:
    work.remove_items(state, state.inventory.list_items(WorkKind.GOAL))
    state.inventory.reported_kinds.discard(WorkKind.GOAL)


# ------------------------------------------------------------ what a cancel's notice says


def may_go_on_unseen(state: State) -> bool:
    """Whether the cancelled request may still have work inside the agent."""
    reports_subagents = WorkKind.SUBAGENT in state.inventory.reported_kinds
    return (state.request.has_delegated and not reports_subagents) or _has_work_inside(state)


def note_leftovers(state: State, event: events.LeftoversFound) -> None:
    commands.scan(state, adopts=True)
    if Leftover.EARLIER_ENDED in event.leftovers:  # the notice says it
        state.inventory.endings.take()


def list_leftovers(state: State, of_processes: Sequence[Leftover]) -> list[Leftover]:
    """After a request's cancel, say what goes on, and how to end that too."""
    leftovers = list(of_processes)
    earlier = state.earlier_work if state.closing is None else []
    if earlier and Leftover.EARLIER_RUN not in leftovers:
        leftovers.append(Leftover.EARLIER_WORK)
    is_askers = any(item.origin.sender == state.request.sender for item in earlier)
    if state.request.chat.place and (is_askers or Leftover.MAY_RUN in leftovers):
        leftovers.append(Leftover.STOP_AGAIN)
    return leftovers


def list_background(state: State) -> list[Leftover]:
    """Likewise, after the cancel of an own turn, which ends no command."""
    if not state.inventory.lasting:
        return []
    leftovers = [Leftover.KEPT if state.inventory.commands else Leftover.EARLIER_WORK]
    if state.request.chat.place:
        leftovers.append(Leftover.STOP_AGAIN)
    return leftovers
