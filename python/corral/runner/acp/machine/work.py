"""Add items to the inventory, remove them, and say what their end means."""

import math
from collections.abc import Collection

from corral.runner.acp.machine import effects, events
from corral.runner.acp.machine.items import Item, Origin, StopState
from corral.runner.acp.machine.state import Answering, CommandsOnly, Idle, State, Trigger

ITEMS_MAX = 256
TRIGGER_S = 2.0  # for an idle agent to start the turn that ended work causes


def find_origin(state: State) -> Origin:
    """Return the request to which a command, subagent or timer belongs if it starts now."""
    return state.prompt_origin if isinstance(state.agent, Answering) else state.own_origin


def add_item[T: Item](state: State, item: T) -> T:
    """Start to track a command, subagent or timer. A cancelled turn's is marked to be ended."""
    inventory = state.inventory
    item.started_ms = state.now.wall_ms
    item.turn_number = inventory.turn_number
    is_unwanted = state.is_stopped_at_cap(item.origin) and not item.is_helper
    if state.is_turn_stopped or is_unwanted:  # it was faster than the cancel
        item.raise_stop(StopState.DEFERRED)
    items: list[Item] = [*inventory.items, item]
    inventory.items = items[-ITEMS_MAX:]
    return item


def end_item(state: State, item: Item) -> None:
    """Stop tracking a command, subagent or timer that has ended.

    It is remembered as the likely cause of the next turn that the agent starts without a prompt.
    """
    state.inventory.items.remove(item)
    if isinstance(state.agent, Idle):
        state.last_cause = item.origin
    if item.wakes_agent and item.stop is not StopState.DISMISSED:
        earlier = state.pending_trigger
        unread_endings = list(earlier.unread_endings) if earlier else []
        if _has_outlived_turn(state, item):
            unread_endings.append(item)
        state.trigger = Trigger(item, math.inf, unread_endings[-ITEMS_MAX:])


def remove_items(state: State, items: Collection[Item]) -> None:
    """Stop tracking commands, subagents or timers that the runner has ended.

    The results of their tool calls stay unknown.
    """
    inventory = state.inventory
    inventory.items = [item for item in inventory.items if item not in items]
    if not inventory.items:
        inventory.reacts_until_s = 0.0
        calls = inventory.open_calls.items()
        inventory.open_calls = {key: call for key, call in calls if call.prompt is not None}
    store_inventory(state)


def keep_ending(state: State, item: Item) -> None:
    """Remember to tell of a command or subagent that has just ended, unless the agent knows."""
    has_outlived_turn = _has_outlived_turn(state, item)
    is_known = item.wakes_agent or item.stop is StopState.DISMISSED
    if has_outlived_turn and item.is_awaited and not is_known:
        item.is_awaited = False
        state.inventory.endings.add(item, state.now.wall_ms)


def take_over_unread_endings(state: State) -> None:
    """Have the runner tell of all ended commands and subagents that the agent has not reported.

    The agent's program is about to end, and will not do that itself.
    """
    take_over_endings(state, state.unread_endings)
    state.trigger = None


def take_over_endings(state: State, unread_endings: Collection[Item]) -> None:
    """Have the runner tell of these ended commands and subagents, in the agent's place."""
    for item in unread_endings:
        item.wakes_agent = False
        keep_ending(state, item)


def _has_outlived_turn(state: State, item: Item) -> bool:
    """Whether the turn that started this command, subagent or timer is over."""
    return item.turn_number < state.inventory.turn_number


def refresh(state: State, grace_s: float = math.inf) -> None:
    """Update and store the list of what runs, and work out how long the agent may still react.

    Expired entries are dropped. Once nothing runs any more, the agent has `grace_s` to react.
    """
    if state.closing is not None:
        return
    inventory = state.inventory
    if not state.is_model_busy:
        for item in inventory.reported:
            if 0 < item.expires_ms <= state.now.wall_ms:
                inventory.items.remove(item)
        if trigger := state.trigger:
            until_s = min(trigger.until_s, state.now.mono_s + TRIGGER_S)
            state.trigger = trigger._replace(until_s=until_s)
    background = state.background
    inventory.owes_report = state.owes_report or any(map(_calls_for_report, background))
    if background:
        inventory.reacts_until_s = math.inf
    else:
        inventory.reacts_until_s = min(inventory.reacts_until_s, state.now.mono_s + grace_s)
    store_inventory(state)


def store_inventory(state: State) -> None:
    """Store which commands, subagents and timers run, so that this is known after a kill."""
    inventory = state.inventory
    state.emit(effects.MarkOtherWork(bool(inventory.items) or inventory.has_own_calls))
    # Until the first prompt the record is the previous process's, and after a stop the next one's.
    has_prompted = state.prompt_origin.request is not None
    if has_prompted and not isinstance(state.agent, CommandsOnly):
        state.emit(effects.StoreWork(tuple(inventory.items)))


def mark_working(state: State) -> None:
    """Record whether files that change now may be this conversation's doing."""
    is_busy = state.request.is_running or state.may_change_files
    state.emit(effects.MarkWorking(is_busy and state.closing is None))


def check_caps(state: State) -> None:
    """Go on with the stop of any capped task that had to wait, or had nothing to stop."""
    if state.untold_caps:
        state.emit(effects.Then(events.CapsChecked()))


def _calls_for_report(item: Item) -> bool:
    """Whether the agent will start a turn by itself when this command or subagent ends."""
    return item.wakes_agent and item.stop < StopState.DISMISSED
