"""End some of an agent's background work, and spare the rest. README.md lists the methods."""

from collections.abc import Iterable, Sequence
from enum import Enum, auto

from corral.core.wire.work import LOOPS, Action, Fate, WorkKind
from corral.runner.acp.machine import (
    cancels,
    commands,
    effects,
    events,
    own_turns,
    signs,
    stop_notes,
    work,
)
from corral.runner.acp.machine.events import StopOrder
from corral.runner.acp.machine.items import Command, Item, StopState
from corral.runner.acp.machine.state import CommandsOnly, OwnTurn, State

WORK_STOPPED = "its background work was stopped"
_KINDS_IN_PROGRAM = frozenset({WorkKind.SUBAGENT, WorkKind.TIMER})


class StopMethod(Enum):
    """How much of an idle agent must be ended, to stop some of what it runs in the background."""

    IN_PLACE = auto()  # only that work
    PROGRAM = auto()  # the program behind the adapter too, but no other command
    EXIT = auto()  # the whole agent, which has no other work


def select_items(items: Iterable[Item], order: StopOrder) -> list[Item]:
    """Return the commands, subagents and timers that a person's order to stop applies to.

    They are chosen by their sender, request, kind and age.
    """
    return [item for item in items if _is_selected(item, order)]


def _is_selected(item: Item, order: StopOrder) -> bool:
    """Whether a person's order to stop applies to this command, subagent, timer or turn.

    Its request must be older than the order, and match the order's sender and scope.
    """
    query = order.query
    if item.origin.asked_ms > query.before_ms:
        return False
    if query.action is Action.STOP_LOOPS and item.kind not in LOOPS:
        return False
    if query.action is Action.STOP_TASK and not item.origin.belongs_to(order.task):
        return False
    return query.everyone or item.origin.sender == order.sender


def list_due_reports(state: State, ended: Iterable[Item]) -> list[Item]:
    """Return a placeholder for each turn that will tell the agent of these ended commands.

    A stop can then select and prevent those turns, like anything that runs already.
    """
    if not (state.settings.auto_continue and state.settings.late_output):
        return []
    origins = dict.fromkeys(item.origin for item in ended)
    now_ms = state.now.wall_ms
    return [Item(kind=WorkKind.TURN, origin=origin, started_ms=now_ms) for origin in origins]


def find_fate(state: State, item: Item) -> Fate:
    """Return whether a stopped command, subagent or timer has ended, will end later or runs on."""
    if state.closing is not None or item not in state.inventory.items:
        return Fate.ENDED
    return Fate.DEFERRED if item.stop is StopState.DEFERRED else Fate.RUNNING


def apply_order(state: State, event: events.StopOrdered) -> None:
    """Carry out a person's order to stop background commands, subagents or timers.

    The agent is kept from starting a turn about their end.
    """
    order = event.order
    if order.query.action is Action.STOP_LOOPS:  # as after `!new`
        state.retired_ms = max(state.retired_ms, order.query.before_ms)
    state.inventory.endings.take(lambda item: _is_selected(item, order))
    chosen = select_items(state.inventory.items, order)
    _stop_reactions(state, order)
    may_revive = False
    if stop_notes.is_left_open(state, order):
        stop_notes.owe_note(state)
        may_revive = any(item.wakes_agent for item in state.inventory.items)
    if chosen or may_revive:
        _end_items(state, chosen, forbids_turns=may_revive)
    else:
        stop_notes.send_note(state)


def _stop_reactions(state: State, order: StopOrder) -> None:
    """Cancel or forbid a turn that the agent starts by itself about what is being stopped."""
    for item in select_items(state.unread_endings, order):
        item.raise_stop(StopState.STOPPED)
    trigger = state.pending_trigger
    if trigger is not None and _is_selected(trigger.item, order):
        cancels.forbid_tools(state, [trigger.item.origin])
    if isinstance(state.agent, OwnTurn) and not _is_selected(state.agent.turn, order):
        # The turn itself is another person's, who approves its calls.
        as_caused = Item(kind=WorkKind.TURN, origin=state.cause)
        if state.traits.starts_own_turns and _is_selected(as_caused, order):
            signs.cancel_own_turn(state)


def expect_kill(state: State, event: events.KillAnnounced) -> None:
    """Mark commands as stopped before a filling disk gets them killed, so they cause no turn."""
    for item in event.items:
        item.raise_stop(StopState.STOPPED)
    commands.distrust_exits(state)


def end_killed(state: State, event: events.ItemsKilled) -> None:
    """Finish stopping commands that were killed because the disk was filling up."""
    _end_items(state, event.items)


def end_deferred(state: State) -> None:
    """End stopped subagents, timers and commands whose end was put off, if now possible.

    Ending them earlier would have ended something else that still had to run.
    """
    deferred = [item for item in state.inventory.items if item.stop is StopState.DEFERRED]
    if deferred and _choose_method(state, deferred) is not StopMethod.IN_PLACE:
        _end_items(state, deferred)
    elif late_commands := [item for item in deferred if isinstance(item, Command)]:
        _end_items(state, late_commands)


def _choose_method(
    state: State, chosen: Sequence[Item], *, forbids_turns: bool = False
) -> StopMethod:
    """Choose how to end these commands, subagents or timers without ending any others.

    `forbids_turns` says that the agent must start no turn about those that remain, which favours
    killing its program. README.md has the table.
    """
    traits = state.traits
    if not traits.can_restore:
        return StopMethod.IN_PLACE
    kinds = {item.kind for item in chosen}
    spared = {item.kind for item in state.inventory.lasting if item not in chosen}
    do_signals_suffice = kinds == {WorkKind.COMMAND} and not traits.starts_own_turns
    if not spared and not do_signals_suffice:
        return StopMethod.EXIT
    if not traits.can_end_program or spared != {WorkKind.COMMAND}:
        return StopMethod.IN_PLACE
    if forbids_turns or kinds & _KINDS_IN_PROGRAM or _would_cause_turn(state, kinds):
        return StopMethod.PROGRAM
    return StopMethod.IN_PLACE


def _would_cause_turn(state: State, kinds: set[WorkKind]) -> bool:
    """Whether stopping a command would make the agent start a turn that nobody else needs.

    `kinds` are the kinds of what is being stopped. Another person's commands, subagents or
    timers would need such turns.
    """
    owners = {item.origin.sender for item in state.inventory.items}
    return state.traits.starts_own_turns and WorkKind.COMMAND in kinds and len(owners) == 1


def _end_items(state: State, chosen: Sequence[Item], *, forbids_turns: bool = False) -> None:
    """Mark these commands, subagents, timers or turns as stopped, and begin to end them.

    That may end only them, the agent's program too, or the whole agent. `forbids_turns` says
    that the agent must start no turn about those that remain, which favours killing its program.
    """
    for item in chosen:
        item.stop = StopState.STOPPED
    question = state.now.question
    has_requests_question = question is not None and not question.is_late
    is_busy = state.is_claimed or has_requests_question
    method = StopMethod.IN_PLACE
    if not is_busy:
        method = _choose_method(state, chosen, forbids_turns=forbids_turns)
    if method is StopMethod.EXIT:
        state.emit(effects.CloseQuestion(WORK_STOPPED))
        state.emit(effects.Then(events.CloseRequested(is_expected=True)), effects.AwaitClose())
        return
    if method is StopMethod.PROGRAM and question is None:
        _end_program(state)
    stop_notes.send_note(state)  # before the end of a command can start a turn
    kinds = {item.kind for item in chosen}
    if WorkKind.GOAL in kinds and state.traits.pursues_goals_alone:
        state.emit(effects.ClearGoal())
    cancels.cancel_subagents(state, chosen)
    if _has_turn(chosen) and not is_busy:
        state.emit(effects.CancelTurn())
    state.emit(effects.Then(events.ItemsCancelled(chosen, is_busy)))


def _has_turn(items: Sequence[Item]) -> bool:
    """Whether the list has an unprompted turn, or a goal that makes the agent prompt itself."""
    return any(item.kind in (WorkKind.GOAL, WorkKind.TURN) for item in items)


def _end_program(state: State) -> None:
    """Kill the agent's program, such as `claude`, with its subagents and timers.

    Only the shell commands that it has started go on.
    """
    work.take_over_unread_endings(state)
    state.agent = CommandsOnly()
    state.inventory.open_calls.clear()
    state.emit(effects.KillProgram(), effects.FreeSession())
    items = state.inventory.items
    for item in items:
        item.wakes_agent = False
    work.remove_items(state, [item for item in items if not isinstance(item, Command)])


def end_commands(state: State, event: events.ItemsCancelled) -> None:
    """Kill the background commands that a stop has chosen, after the rest was cancelled."""
    if _has_turn(event.items) and not event.is_busy:
        work.remove_items(state, state.inventory.list_items(WorkKind.TURN))
    if chosen := [item for item in event.items if isinstance(item, Command)]:
        if not event.is_busy:
            cancels.forbid_tools(state, [item.origin for item in event.items])
        commands.distrust_exits(state)
        state.emit(effects.EndCommands(chosen), effects.Then(events.ProcessesScanned(grace_s=0.0)))
    state.emit(effects.Then(events.ItemsEnded(event.items)))


def finish_stop(state: State, event: events.ItemsEnded) -> None:
    """Finish a stop, and put off ending the subagents and timers that cannot end alone.

    A command that has survived is still tracked.
    """
    for item in event.items:
        if item.kind in _KINDS_IN_PROGRAM:
            item.raise_stop(StopState.DEFERRED)
    if isinstance(state.agent, CommandsOnly):
        state.tool_ban = None  # no reaction will come, and notices would wait for it
    if not state.request.is_running:
        own_turns.rescan_work(state)
    state.emit(effects.Then(events.ActivitySeen()))
