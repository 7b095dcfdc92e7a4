"""Add items to the inventory, remove them, and say what their end means."""

import math
from collections.abc import Collection
from typing import TypeVar

from corral.runner.acp.machine import effects
from corral.runner.acp.machine.items import Item, Origin, Stop
from corral.runner.acp.machine.state import Answering, CommandsOnly, Idle, State, Trigger

ITEMS_MAX = 256
TRIGGER_S = 2.0  # for an idle agent to start the turn that ended work causes

_Item = TypeVar("_Item", bound=Item)


def find_origin(state: State) -> Origin:
    """Return the origin of work that begins now."""
    return state.prompter if isinstance(state.agent, Answering) else state.own_origin


def add_item(state: State, item: _Item) -> _Item:
    inventory = state.inventory
    item.started_ms = state.now.wall_ms
    item.turn_number = inventory.turn_number
    if state.is_turn_stopped:  # it was faster than the cancel
        item.raise_stop(Stop.DEFERRED)
    inventory.items = [*inventory.items[1 - ITEMS_MAX :], item]
    return item


def end_item(state: State, item: Item) -> None:
    """Drop work that has ended. The agent's next own turn may be about it."""
    state.inventory.items.remove(item)
    if isinstance(state.agent, Idle):
        state.last_cause = item.origin
    if item.wakes_agent and item.stop is not Stop.DISMISSED:
        earlier = state.pending_trigger
        news = list(earlier.news) if earlier else []
        if _has_outlived_turn(state, item):
            news.append(item)
        state.trigger = Trigger(item, math.inf, news[-ITEMS_MAX:])


def remove_items(state: State, items: Collection[Item]) -> None:
    """Drop work that the runner has ended. The results of its calls stay unknown."""
    inventory = state.inventory
    inventory.items = [item for item in inventory.items if item not in items]
    if not inventory.items:
        inventory.reacts_until_s = 0.0
        calls = inventory.open_calls.items()
        inventory.open_calls = {key: call for key, call in calls if call.prompt is not None}
    publish(state)


def keep_ending(state: State, item: Item) -> None:
    """Keep an item that has just ended, if that is news."""
    has_outlived_turn = _has_outlived_turn(state, item)
    is_known = item.wakes_agent or item.stop is Stop.DISMISSED
    if has_outlived_turn and item.is_awaited and not is_known:
        item.is_awaited = False
        state.inventory.endings.add(item, state.now.wall_ms)


def keep_unread_news(state: State) -> None:
    """The agent's program is about to end, and will not report on the work that it has tracked."""
    keep_news(state, state.unread_news)
    state.trigger = None


def keep_news(state: State, news: Collection[Item]) -> None:
    """Take over the report on ended work that the agent has tracked."""
    for item in news:
        item.wakes_agent = False
        keep_ending(state, item)


def _has_outlived_turn(state: State, item: Item) -> bool:
    return item.turn_number < state.inventory.turn_number


def review(state: State, grace_s: float = math.inf) -> None:
    """Drop expired items. Once no work is left, the agent has `grace_s` to react."""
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
    publish(state)


def publish(state: State) -> None:
    inventory = state.inventory
    state.emit(effects.MarkOtherWork(bool(inventory.items) or inventory.has_own_calls))
    # Until the first prompt the record is the previous process's, and after a stop the next one's.
    has_prompted = state.prompter.request is not None
    if has_prompted and not isinstance(state.agent, CommandsOnly):
        state.emit(effects.StoreWork(tuple(inventory.items)))


def mark_working(state: State) -> None:
    is_busy = state.request.is_running or state.may_change_files
    state.emit(effects.MarkWorking(is_busy and state.closing is None))


def _calls_for_report(item: Item) -> bool:
    return item.wakes_agent and item.stop < Stop.DISMISSED
