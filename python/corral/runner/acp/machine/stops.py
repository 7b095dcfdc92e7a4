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
from corral.runner.acp.machine.items import Command, Item, Stop
from corral.runner.acp.machine.state import CommandsOnly, OwnTurn, State

WORK_STOPPED = "its background work was stopped"
_INSIDE_PROGRAM = frozenset({WorkKind.SUBAGENT, WorkKind.TIMER})


class Method(Enum):
    """How much must go to end some of an idle agent's work."""

    IN_PLACE = auto()  # only that work
    PROGRAM = auto()  # the program behind the adapter too, but no other command
    EXIT = auto()  # the whole agent, which has no other work


def select_items(items: Iterable[Item], order: StopOrder) -> list[Item]:
    return [item for item in items if _is_meant(item, order)]


def _is_meant(item: Item, order: StopOrder) -> bool:
    query = order.query
    if item.origin.asked_ms > query.before_ms:
        return False
    if query.action is Action.STOP_LOOPS and item.kind not in LOOPS:
        return False
    if query.action is Action.STOP_TASK and not item.origin.belongs_to(order.task):
        return False
    return query.everyone or item.origin.sender == order.sender


def list_due_reports(state: State, ended: Iterable[Item]) -> list[Item]:
    """Return the turns that this work is about to cause, so that a stop can prevent them."""
    if not (state.settings.auto_continue and state.settings.late_output):
        return []
    origins = dict.fromkeys(item.origin for item in ended)
    now_ms = state.now.wall_ms
    return [Item(kind=WorkKind.TURN, origin=origin, started_ms=now_ms) for origin in origins]


def find_fate(state: State, item: Item) -> Fate:
    """Return what a stop that has finished has done to one of its items."""
    if state.closing is not None or item not in state.inventory.items:
        return Fate.ENDED
    return Fate.DEFERRED if item.stop is Stop.DEFERRED else Fate.RUNNING


def apply_order(state: State, event: events.StopOrdered) -> None:
    order = event.order
    if order.query.action is Action.STOP_LOOPS:  # as after `!new`
        state.retired_ms = max(state.retired_ms, order.query.before_ms)
    state.inventory.endings.take(lambda item: _is_meant(item, order))
    chosen = select_items(state.inventory.items, order)
    _stop_reactions(state, order)
    may_revive = False
    if stop_notes.is_left_open(state, order):
        stop_notes.note_stop(state)
        may_revive = any(item.wakes_agent for item in state.inventory.items)
    if chosen or may_revive:
        _end_items(state, chosen, forbids_turns=may_revive)
    else:
        stop_notes.send_note(state)


def _stop_reactions(state: State, order: StopOrder) -> None:
    """Stop the own turn that the work has caused, or is about to cause, by its end."""
    for item in select_items(state.unread_news, order):
        item.raise_stop(Stop.STOPPED)
    trigger = state.pending_trigger
    if trigger is not None and _is_meant(trigger.item, order):
        cancels.forbid_tools(state, [trigger.item.origin])
    if isinstance(state.agent, OwnTurn) and not _is_meant(state.agent.turn, order):
        # The turn itself is another person's, who approves its calls.
        as_caused = Item(kind=WorkKind.TURN, origin=state.cause)
        if state.traits.starts_own_turns and _is_meant(as_caused, order):
            signs.cancel_own_turn(state)


def expect_kill(state: State, event: events.KillAnnounced) -> None:
    for item in event.items:
        item.raise_stop(Stop.STOPPED)
    commands.distrust_exits(state)


def end_killed(state: State, event: events.ItemsKilled) -> None:
    _end_items(state, event.items)


def end_deferred(state: State) -> None:
    deferred = [item for item in state.inventory.items if item.stop is Stop.DEFERRED]
    if deferred and _choose_method(state, deferred) is not Method.IN_PLACE:
        _end_items(state, deferred)
    elif late_commands := [item for item in deferred if isinstance(item, Command)]:
        _end_items(state, late_commands)


def _choose_method(state: State, chosen: Sequence[Item], *, forbids_turns: bool = False) -> Method:
    traits = state.traits
    if not traits.can_restore:
        return Method.IN_PLACE
    kinds = {item.kind for item in chosen}
    spared = {item.kind for item in state.inventory.lasting if item not in chosen}
    if not spared and (traits.starts_own_turns or kinds != {WorkKind.COMMAND}):
        return Method.EXIT
    if not traits.can_end_program or spared != {WorkKind.COMMAND}:
        return Method.IN_PLACE
    if forbids_turns or kinds & _INSIDE_PROGRAM or _would_cause_turn(state, kinds):
        return Method.PROGRAM
    return Method.IN_PLACE


def _would_cause_turn(state: State, kinds: set[WorkKind]) -> bool:
    """Whether a command's end would start a turn, and no other person's work needs such turns."""
    owners = {item.origin.sender for item in state.inventory.items}
    return state.traits.starts_own_turns and WorkKind.COMMAND in kinds and len(owners) == 1


def _end_items(state: State, chosen: Sequence[Item], *, forbids_turns: bool = False) -> None:
    for item in chosen:
        item.stop = Stop.STOPPED
    question = state.now.question
    is_busy = state.is_claimed or (question is not None and not question.is_late)
    method = Method.IN_PLACE
    if not is_busy:
        method = _choose_method(state, chosen, forbids_turns=forbids_turns)
    if method is Method.EXIT:
        state.emit(effects.CloseQuestion(WORK_STOPPED))
        state.emit(effects.Then(events.CloseRequested(is_expected=True)), effects.AwaitClose())
        return
    if method is Method.PROGRAM and question is None:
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
    return any(item.kind in (WorkKind.GOAL, WorkKind.TURN) for item in items)


def _end_program(state: State) -> None:
    """End the agent's program, with its subagents and timers. Only its commands go on."""
    work.keep_unread_news(state)
    state.agent = CommandsOnly()
    state.inventory.open_calls.clear()
    state.emit(effects.KillProgram(), effects.FreeSession())
    items = state.inventory.items
    for item in items:
        item.wakes_agent = False
    work.remove_items(state, [item for item in items if not isinstance(item, Command)])


def end_commands(state: State, event: events.ItemsCancelled) -> None:
    if _has_turn(event.items) and not event.is_busy:
        work.remove_items(state, state.inventory.list_items(WorkKind.TURN))
    if chosen := [item for item in event.items if isinstance(item, Command)]:
        if not event.is_busy:
            cancels.forbid_tools(state, [item.origin for item in event.items])
        commands.distrust_exits(state)
        state.emit(effects.EndCommands(chosen), effects.Then(events.ProcessesScanned(grace_s=0.0)))
    state.emit(effects.Then(events.ItemsEnded(event.items)))


def finish_stop(state: State, event: events.ItemsEnded) -> None:
    """Defer what could not end without other work. A command that survives stays listed."""
    for item in event.items:
        if item.kind in _INSIDE_PROGRAM:
            item.raise_stop(Stop.DEFERRED)
    if isinstance(state.agent, CommandsOnly):
        state.guard = None  # no reaction will come, and notices would wait for it
    if not state.request.is_running:
        own_turns.review_work(state)
    state.emit(effects.Then(events.ActivitySeen()))
