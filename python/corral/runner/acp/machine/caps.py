"""Say which task pays for the agent's model calls, and stop a task that has reached its cost cap.

A task is named by `Origin.charged_task` here. The stop takes the same path as a
person's. README.md has the cases.
"""

from corral.core.wire.work import Action, Query, WorkKind
from corral.runner.acp.machine import effects, events
from corral.runner.acp.machine.items import Item, Origin
from corral.runner.acp.machine.state import Answering, Informing, OwnTurn, Reporting, State

CAP_REACHED = "its task has reached its cost cap"

# ------------------------------------------------------------ who pays


def update_payer(state: State) -> None:
    """Have further model calls charged to another task, if the agent now works for that one."""
    origin = _find_payer(state)
    if origin is None or origin.charged_task in ("", state.payer):
        return
    state.payer = origin.charged_task
    state.effects.insert(0, effects.ChargeTask(origin.charged_task))  # before any prompt is sent


def _find_payer(state: State) -> Origin | None:
    """Return the request for which the agent calls its model, or None if that has not changed."""
    if isinstance(state.agent, Answering):
        return state.prompt_origin
    if isinstance(state.agent, OwnTurn | Reporting):
        return state.cause
    if isinstance(state.agent, Informing):
        return state.failed_origin
    if subagents := state.inventory.list_items(WorkKind.SUBAGENT):
        stopped = [item for item in subagents if item.is_stopped]  # no other task may pay for it
        return (stopped or subagents)[-1].origin
    if trigger := state.pending_trigger:
        return trigger.item.origin
    if state.payer not in state.capped:
        return None
    # The first call of another task's own turn can precede the sign of that turn's start.
    wanted = [item for item in state.inventory.items if not item.is_stopped]
    return wanted[-1].origin if wanted else None


# ------------------------------------------------------------ the stop


def reach_cap(state: State, event: events.CapReached) -> None:
    """Record that a task may spend no more, and stop it."""
    if event.task in state.capped:
        return
    state.capped.add(event.task)
    state.untold_caps.append(event.task)
    state.emit(effects.Then(events.CapsChecked()))


def lift_cap(state: State, event: events.CapLifted) -> None:
    """Let a capped task go on."""
    state.capped.discard(event.task)
    state.take_untold_cap(event.task)


def stop_untold(state: State, _event: events.CapsChecked) -> None:
    """Stop a capped task that still works and has no turn to stop it, and then tell the chat.

    A task that has finished with the response that reached its cap needs neither.
    """
    if state.closing is not None:
        return
    for task in state.untold_caps:
        if _is_left_to_turn(state, task):
            continue
        items = _list_wanted(state, task)
        has_question = _has_question(state, task)
        has_own_turn = isinstance(state.agent, OwnTurn) and state.cause.belongs_to(task)
        if not (items or has_question or (has_own_turn and not state.is_turn_stopped)):
            continue
        state.take_untold_cap(task)
        state.emit(effects.ReserveCapNotice(task, items))
        if has_question:
            state.emit(effects.CloseQuestion(CAP_REACHED), effects.Then(events.QuestionCancelled()))
        state.emit(effects.Then(events.StopOrdered(_build_order(state, task))))
        state.emit(effects.PostCapNotice(task, items), effects.Then(events.CapsChecked()))
        return


def stop_after_turn(state: State, event: events.TurnCapped) -> None:
    """Stop what a capped task's cancelled turn has left. That turn's notice tells the chat."""
    state.take_untold_cap(event.task)
    if state.closing is None:
        state.emit(effects.Then(events.StopOrdered(_build_order(state, event.task))))


def _is_left_to_turn(state: State, task: str) -> bool:
    """Whether the stop must wait, because a turn or cancel may be using the task's prompt."""
    if not state.is_claimed:
        return False
    return not state.request.is_running or state.prompt_origin.belongs_to(task)


def _list_wanted(state: State, task: str) -> list[Item]:
    """Return the task's work that nobody has stopped, and that runs or may still cause a turn."""
    items = [*state.inventory.unreported, *state.unread_endings]
    wanted = [item for item in items if not (item.is_stopped or item.is_helper)]
    return [item for item in wanted if item.origin.belongs_to(task)]


def _has_question(state: State, task: str) -> bool:
    """Whether the chat shows a question of this task's prompt, or of its background work."""
    question = state.now.question
    if question is None:
        return False
    asker = state.prompt_origin if question.is_requests else state.cause
    return asker.belongs_to(task)


def _build_order(state: State, task: str) -> events.StopOrder:
    query = Query(Action.STOP_TASK, everyone=True, before_ms=state.now.wall_ms)
    return events.StopOrder(query, sender=None, task=task)
