"""Apply what only the vendor knows: subagents, timers, goals, and the start and end of turns."""

from collections.abc import Sequence

from corral.core.wire.work import WorkKind
from corral.runner.acp.machine import commands, effects, work
from corral.runner.acp.machine.items import (
    Command,
    Item,
    ListedCall,
    Origin,
    ReportedItem,
    StopState,
)
from corral.runner.acp.machine.state import (
    Idle,
    OwnTurn,
    Prompted,
    State,
    Trailing,
    TurnProgress,
)
from corral.runner.vendors.work_signs import GOAL_KEY, Ended, Result, Sign, Started, Turn

GOAL_PAUSE_MS = 5000  # between two turns for a goal
TIMER_DELAY_MS = 120_000  # a timer can fire this long after its time
UNKNOWN_TIMER_MS = 600_000  # a timer whose start was not seen counts this long after it has fired
_UNKNOWN_TIMER = Started(WorkKind.TIMER, "unknown timer", is_stored=True)
_UNKNOWN_GOAL = Started(WorkKind.GOAL, GOAL_KEY)


def apply_signs(state: State, signs: Sequence[Sign]) -> None:
    """Apply the agent's messages that a turn, subagent, timer or the like has started or ended."""
    if not signs or state.closing is not None:
        return
    for sign in signs:
        match sign:
            case Started(kind=WorkKind.COMMAND):
                commands.await_command(state, sign)
            case Started():
                _add_reported(state, sign)
            case Ended():
                _end_reported(state, sign)
            case Turn.STARTED if not state.is_turn_open:
                _begin_turn(state)
            case Turn.ENDED:
                _end_turn(state)
            case Turn.WAS_TIMED if not isinstance(state.agent, Prompted):
                _record_fired_timer(state)
    work.refresh(state)


# ------------------------------------------------------------ work


def _find_or_add(state: State, sign: Started) -> ReportedItem:
    """Return the subagent, timer or goal that the agent has announced, and track it if new."""
    if item := state.inventory.find_reported(sign.key):
        return item
    return work.add_item(
        state, ReportedItem(kind=sign.kind, origin=work.find_origin(state), sign=sign)
    )


def _add_reported(state: State, sign: Started) -> None:
    """Track a subagent, timer or self-prompting goal that the agent announces, or update it."""
    item = _find_or_add(state, sign)
    item.sign = sign
    item.text = sign.text or item.text
    item.expires_ms = item.due_ms + TIMER_DELAY_MS if item.due_ms else 0
    listed = state.now.find_listed_call(sign.call_id)
    if listed is not None and item.listed_call not in state.now.listed_calls:
        item.listed_call = listed
        state.emit(effects.MarkOutlived(listed))
    state.inventory.reported_kinds.add(sign.kind)
    if sign.kind is WorkKind.SUBAGENT:
        item.is_awaited = True
        item.wakes_agent = state.traits.starts_own_turns
    if sign.kind is WorkKind.GOAL:
        item.origin = state.prompt_origin


def _end_reported(state: State, sign: Ended) -> None:
    """Stop tracking what the agent says has ended, and record its tool call's result."""
    inventory = state.inventory
    listed = inventory.awaited.pop(sign.key, None)
    if item := inventory.find_reported(sign.key):
        work.end_item(state, item)
        listed = item.listed_call
        if sign.result is Result.FINISHED and not state.is_model_busy:  # a failure has a notice
            work.keep_ending(state, item)
    trees = commands.assign_processes(state)
    if not inventory.running_calls:  # a subagent may have left commands
        commands.adopt_trees(state, trees)
    if sign.result is Result.STOPPED:  # its processes exit a moment later
        inventory.dismissed_ms = state.now.wall_ms
        commands.scan_soon(state)
    if listed is not None:
        _settle_call(state, sign, listed)


def _settle_call(state: State, sign: Ended, listed: ListedCall) -> None:
    """Record the result of the tool call that started an ended background command or subagent.

    Nothing is recorded while its processes remain.
    """
    survivor = next((item for item in state.inventory.items if item.listed_call is listed), None)
    if sign.result is Result.UNKNOWN:  # the agent may yet say that it has stopped it
        commands.await_result(state, sign.key, listed)
    elif survivor is None:
        state.emit(effects.SettleCall(listed, sign.result))
    elif sign.result is Result.STOPPED:
        survivor.raise_stop(StopState.DISMISSED)
    elif sign.result is Result.FINISHED and isinstance(survivor, Command):
        commands.let_settle(state, survivor)
        survivor.wakes_agent = False
        survivor.is_awaited = survivor.is_awaited and survivor.is_detached
        survivor.counts_from_ms = survivor.settles_ms


def _list_due_timers(state: State) -> list[ReportedItem]:
    """Return the timers that fire once and whose time has come, oldest first."""
    due = [item for item in state.inventory.reported if 0 < item.due_ms <= state.now.wall_ms]
    return sorted(due, key=lambda timer: timer.due_ms)


def _record_fired_timer(state: State) -> None:
    """Remove the one-off timer that has just fired.

    If no timer is known, one has come with a restored session, and is added for a while.
    """
    inventory = state.inventory
    now_ms = state.now.wall_ms
    if due := _list_due_timers(state):
        inventory.items.remove(due[0])
    elif WorkKind.TIMER not in inventory.reported_kinds:
        _find_or_add(state, _UNKNOWN_TIMER).expires_ms = now_ms + UNKNOWN_TIMER_MS


# ------------------------------------------------------------ turns


def expect_turn(state: State) -> TurnProgress:
    """Return the `TurnProgress` with which a prompt that is sent now begins.

    If the agent has a turn open already, that turn takes the prompt up.
    """
    return TurnProgress.OPEN if state.is_turn_open else TurnProgress.EXPECTED


def leave_prompt(state: State, progress: TurnProgress) -> None:
    """Move the agent to the phase that follows its response to a prompt."""
    if progress is TurnProgress.OVERTAKEN:
        _begin_own_turn(state)  # the trigger stays, since it may be younger than that turn
    elif progress is TurnProgress.OPEN:
        state.agent = Trailing()
    else:
        state.agent = Idle()


def await_next_turn(state: State) -> None:
    """Wait a moment after a turn if an overdue timer or a goal may start the next one.

    A goal is a mode in which the agent prompts itself until a condition holds.
    """
    for timer in _list_due_timers(state):
        timer.expires_ms = max(timer.expires_ms, state.now.wall_ms + GOAL_PAUSE_MS)
    goal = state.inventory.find_reported(GOAL_KEY)
    if goal is None:
        return
    if state.traits.pursues_goals_alone:
        goal.expires_ms = state.now.wall_ms + GOAL_PAUSE_MS
    else:
        state.inventory.items.remove(goal)


def _begin_turn(state: State) -> None:
    """Record that the agent says a turn has started, either for a prompt or unprompted."""
    # Any turn gets a subagent's result.
    state.inventory.endings.take(lambda item: item.kind is WorkKind.SUBAGENT)
    agent = state.agent
    if isinstance(agent, Idle):
        _begin_own_turn(state)
        state.trigger = None
    elif isinstance(agent, Prompted):
        has_answered = agent.progress is TurnProgress.ENDED
        agent.progress = TurnProgress.OVERTAKEN if has_answered else TurnProgress.OPEN


def _begin_own_turn(state: State) -> None:
    """Record that the agent has begun a turn unprompted. Cancel it if it only reacts to a stop."""
    causes = _list_causes(state)
    trigger = state.pending_trigger
    state.last_cause = find_cause(state)
    state.unreported_turns += 1
    turn = Item(kind=WorkKind.TURN, origin=state.own_origin)
    state.agent = OwnTurn(turn, trigger.unread_endings if trigger else ())
    if state.traits.pursues_goals_alone:
        _find_or_add(state, _UNKNOWN_GOAL).expires_ms = 0
    else:
        work.add_item(state, turn)
    # A stopped timer or subagent stays alive while other work needs the agent's program.
    is_unwanted = bool(causes) and all(item.is_stopped for item in causes)
    if is_unwanted or state.forbids_turn:
        cancel_own_turn(state)
    work.check_caps(state)


def find_cause(state: State) -> Origin:
    """Return the request whose command, subagent or timer most likely caused this new turn.

    The agent has begun that turn without a prompt, and does not say why.
    """
    causes = _list_causes(state)
    return causes[0].origin if causes else state.cause


def _list_causes(state: State) -> Sequence[Item]:
    """Return the commands, subagents and timers that can have started a turn, likeliest first."""
    if trigger := state.pending_trigger:
        return [trigger.item]
    if due := _list_due_timers(state):
        return [item for item in due if item.is_stopped] or due
    return [item for item in state.inventory.reported if item.sign.repeats]


def cancel_own_turn(state: State) -> None:
    """Cancel the turn that the agent has started by itself, if there is one."""
    if isinstance(state.agent, OwnTurn):
        state.agent.turn.raise_stop(StopState.STOPPED)
        state.emit(effects.InterruptTurn())
        work.take_over_endings(
            state, state.agent.unread_endings
        )  # of other tasks, which it would have reported on


def _end_turn(state: State) -> None:
    """Record that the agent says its turn has ended.

    If it began that turn without a prompt, what the turn leaves running is tracked as background
    commands.
    """
    if isinstance(state.agent, Prompted):
        state.agent.progress = TurnProgress.ENDED
        return
    inventory = state.inventory
    if inventory.running_calls:
        commands.adopt_trees(state, commands.assign_processes(state))
    if isinstance(state.agent, Trailing | OwnTurn):
        state.agent = Idle()
    if inventory.list_items(WorkKind.TURN):
        inventory.owes_report = False
    inventory.items = inventory.lasting
    inventory.turn_number += 1
    await_next_turn(state)
