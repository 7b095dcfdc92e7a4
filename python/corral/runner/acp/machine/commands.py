"""Match an agent's tool calls with its processes, and follow the commands that outlive a call."""

import math

from corral.core.wire.work import WorkKind
from corral.runner.acp.machine import effects, events, process_trees, work
from corral.runner.acp.machine.items import (
    CallUpdate,
    Command,
    Discovery,
    ListedCall,
    OpenCall,
    StopState,
)
from corral.runner.acp.machine.process_trees import Tree
from corral.runner.acp.machine.state import Answering, State
from corral.runner.vendors.work_signs import Result, Started

SETTLE_MS = 1000  # for the last processes of a reported call to exit
DISMISSAL_MS = 10_000  # likewise, for those of a command that the agent has stopped
UNNAMED_MIN_MS = 5000  # a shorter process that no call has named may be the agent's own
SETTLE_SCAN_S = 0.05
OPEN_CALLS_MAX = 1024
COMMAND_LINES_MAX = 16  # of one call

# ------------------------------------------------------------ processes


def apply_scan(state: State, event: events.ProcessesScanned) -> None:
    """Update the list of the agent's running commands, after its processes were read anew."""
    scan(state, event.grace_s, adopts=event.adopts)


def scan(state: State, grace_s: float = math.inf, *, adopts: bool = False) -> None:
    """Update the list of the agent's running commands from the latest reading of /proc.

    New processes are added as commands, except during a prompt, whose tool calls may yet name
    them; `adopts` includes those too. Once nothing runs any more, the agent has `grace_s` to
    react.
    """
    trees = assign_processes(state)
    if adopts or not isinstance(state.agent, Answering):
        adopt_trees(state, trees)
    work.refresh(state, grace_s)


def assign_processes(state: State) -> list[Tree]:
    """Match the scanned processes with the known commands, and drop the commands that have exited.

    Returns the processes that belong to no known command, grouped into process trees.
    """
    seen = state.now.scan
    if seen is None or seen.commands is None:
        return []
    if state.closing is not None or seen.has_died:  # the items that are lost with it stay listed
        return []
    known = state.inventory.commands
    left = process_trees.assign_processes(known, seen.commands)
    for item in known:
        if item.processes:
            item.seen_ms = state.now.wall_ms
        else:
            _record_ending(state, item)
            _drop_command(state, item)
    return process_trees.group_trees(left, seen.agent_sessions)


def adopt_trees(state: State, trees: list[Tree]) -> None:
    """Track each newly found process tree as a command. Open tool calls name them, oldest first."""
    calls = state.inventory.running_calls
    for call, tree in zip(calls, trees, strict=False):
        call.item = _add_command(state, [tree], call.text)
        _attribute(state, call.item, call)
    for tree in trees[len(calls) :]:
        item = _add_command(state, [tree], "")
        item.is_awaited = not (item.is_helper or process_trees.is_daemon(tree))
        item.counts_from_ms = state.now.wall_ms + UNNAMED_MIN_MS


def name_command(_state: State, event: events.CommandNamed) -> None:
    """Give a tracked command the command line that was read from /proc as its description."""
    event.item.text = event.text


def scan_settling(state: State, _event: events.SettleTimerFired) -> None:
    """Update the list of running commands, and do so again soon while some are about to exit."""
    scan(state)
    inventory = state.inventory
    now_ms = state.now.wall_ms
    exits_by_ms = max(inventory.dismissed_ms + DISMISSAL_MS, inventory.kill_ended_ms + SETTLE_MS)
    expects_exit = bool(inventory.items) and now_ms < exits_by_ms
    is_any_settling = any(now_ms < item.settles_ms for item in inventory.commands)
    if expects_exit or is_any_settling:
        scan_soon(state)


def scan_soon(state: State) -> None:
    """Set a timer to read the agent's processes again, because some are about to exit."""
    state.emit(effects.SetTimer(effects.Timer.SETTLE, SETTLE_SCAN_S, events.SettleTimerFired()))


def let_settle(state: State, item: Command) -> None:
    """Give a command a moment to exit after its tool call, before it counts as background."""
    item.settles_ms = state.now.wall_ms + SETTLE_MS
    scan_soon(state)


def distrust_exits(state: State) -> None:
    """Stop taking a command's exit as proof that its tool call has finished.

    The runner is about to signal processes, so an exit may be its own doing.
    """
    state.inventory.awaited.clear()
    for item in state.inventory.commands:
        item.settles_ms = 0


def _add_command(state: State, trees: list[Tree], text: str) -> Command:
    """Track these processes as one command. Without a `text`, its name is read from /proc."""
    members = [process for tree in trees for process in tree]
    item = Command(kind=WorkKind.COMMAND, origin=work.find_origin(state), text=text)
    item.processes = {process.key for process in members}
    item.sessions = {process.session for process in members}
    if state.now.scan is not None:
        item.sessions -= state.now.scan.agent_sessions
    if not text:
        has_run_command = state.inventory.command_ms >= state.prompt_origin.asked_ms
        is_helper = state.traits.reports_all_calls and not has_run_command
        item.source = Discovery.HELPER if is_helper else Discovery.SCAN
        state.emit(effects.NameCommand(item, members[-1].pid))
    return work.add_item(state, item)


def _attribute(state: State, item: Command, call: OpenCall) -> None:
    """Link a command to the tool call that has started it."""
    item.call = call
    item.call_id = call.start.id
    item.is_awaited = not call.start.is_subagents  # the subagent waits for it
    is_open = call.start.id in state.inventory.open_calls and not call.detaches
    item.wakes_agent = state.traits.starts_own_turns and (is_open or call.is_background)


def _drop_command(state: State, item: Command) -> None:
    """Stop tracking a command, and record its tool call's result if that is known."""
    work.end_item(state, item)
    if item.listed_call is None:
        return
    if item.stop is StopState.DISMISSED:
        state.emit(effects.SettleCall(item.listed_call, Result.STOPPED))
    elif state.now.wall_ms < item.settles_ms:
        state.emit(effects.SettleCall(item.listed_call, Result.FINISHED))


def _record_ending(state: State, item: Command) -> None:
    """Remember to tell of a command's end, unless it was too short or the agent killed it."""
    if not item.has_lasted:
        return
    inventory = state.inventory
    is_killing = any(call.kills for call in inventory.running_calls)
    has_killed = state.now.wall_ms < inventory.kill_ended_ms + SETTLE_MS
    has_failed = item.exit_status in range(1, 128)  # higher ones stand for a signal
    may_be_killed = is_killing or has_killed
    if may_be_killed and not has_failed:
        item.raise_stop(StopState.DISMISSED)
    work.keep_ending(state, item)


# ------------------------------------------------------------ tool calls


def track_call(state: State, update: CallUpdate) -> None:
    """Record the start of a tool call, or add an update to what is known of it."""
    calls = state.inventory.open_calls
    has_room = update.id in calls or len(calls) < OPEN_CALLS_MAX
    if update.is_start and has_room:
        prompt = state.prompt_origin if isinstance(state.agent, Answering) else None
        calls[update.id] = OpenCall(update, prompt)
    call = calls.get(update.id)
    if call is None:
        return
    call.facts |= update.facts
    if not call.runs_command:
        return
    if update.command and update.command not in call.command_lines:
        call.command_lines = [*call.command_lines, update.command][-COMMAND_LINES_MAX:]
    state.inventory.command_ms = state.now.wall_ms
    state.emit(effects.NoteCommand(update.command))
    if update.is_start:
        _disown_recent(state)


def follow_call(state: State, update: CallUpdate, *, is_listed: bool) -> None:
    """Apply a tool call's update to its command, and close the call if it has ended.

    That call may be an earlier prompt's. `is_listed` says whether the update has also gone to
    the prompt's stored list of tool calls.
    """
    for item in state.inventory.unreported:
        if not isinstance(item, Command) or item.call_id != update.id:
            continue
        if update.is_start:  # some models give all calls one id
            item.call_id = ""
        elif update.is_end and not item.is_detached:
            _end_call_of(state, item, update)
    if update.is_end and update.id in state.inventory.open_calls:
        listed = state.now.find_listed_call(update.id) if is_listed else None
        call = state.inventory.open_calls.pop(update.id)
        if call.prompt is None and state.awaits_retry:
            has_failed = update.status == "failed" or bool(update.exit_status)
            state.emit(effects.StoreOwnCall(call.facts, has_failed))
        _close_call(state, call, listed)


def await_command(state: State, sign: Started) -> None:
    """Record that the agent has put a command in the background, and will report its end."""
    inventory = state.inventory
    if call := inventory.open_calls.get(sign.call_id):
        call.background_key = sign.key
    listed = state.now.find_listed_call(sign.call_id)
    for item in inventory.commands:
        if item.call_id and item.call_id == sign.call_id:
            item.wakes_agent = True
        if listed is not None and item.listed_call is listed:
            item.settles_ms = 0
    if listed is not None:
        state.emit(effects.MarkOutlived(listed))
        await_result(state, sign.key, listed)


def await_result(state: State, key: str, call: ListedCall) -> None:
    """Remember a tool call whose result the agent will report later under this key."""
    if len(state.inventory.awaited) < work.ITEMS_MAX:
        state.inventory.awaited[key] = call


def _end_call_of(state: State, item: Command, update: CallUpdate) -> None:
    """Record the exit status of a command whose tool call has ended."""
    item.exit_status = update.exit_status
    if item in state.inventory.items:
        _record_ending(state, item)
        item.is_awaited = False  # what is left of it is a tool's daemon


def _close_call(state: State, call: OpenCall, listed: ListedCall | None) -> None:
    """Look for what a finished tool call has left running, or has ended."""
    if call.kills:
        state.inventory.kill_ended_ms = state.now.wall_ms
        scan_soon(state)
    has_other_work = call.prompt is None or bool(state.inventory.items)
    if call.runs_command:
        _find_survivors(state, call, listed)
    elif has_other_work and isinstance(state.agent, Answering):
        scan(state)  # work that has ended must not keep a kill from being retried


def _find_survivors(state: State, call: OpenCall, listed: ListedCall | None) -> None:
    """Track the processes that outlive their tool call's reported end, as a background command."""
    if call.background_key:
        _disown_dismissed(state)
    trees = assign_processes(state)
    if state.inventory.running_calls and state.now.scan is not None:  # some may be those calls'
        sessions = state.now.scan.agent_sessions
        orphans = [tree for tree in trees if process_trees.is_orphan(tree, sessions)]
        trees = trees[:1] if call.background_key else orphans
    if trees:
        item = _add_command(state, trees, call.text)
        item.listed_call = listed
        _attribute(state, item, call)
        if not (call.detaches or call.is_background):
            item.counts_from_ms = state.now.wall_ms + SETTLE_MS
            if all(map(process_trees.is_daemon, trees)):
                item.is_awaited = False
        if listed is not None and not call.background_key:
            state.emit(effects.MarkOutlived(listed))
            let_settle(state, item)
    work.refresh(state)


def _disown_dismissed(state: State) -> None:
    """Stop tracking young commands that the agent has stopped, so their processes are rematched.

    A scan is ahead of the agent's reports, so a short-lived command can get a later one's
    processes.
    """
    for item in state.inventory.commands:
        is_recent = state.now.wall_ms < item.started_ms + DISMISSAL_MS
        if item.stop is StopState.DISMISSED and is_recent:
            _drop_command(state, item)


def _disown_recent(state: State) -> None:
    """Drop commands that were found just before a tool call began, so that the call can claim them.

    A call's process can be seen before the call is reported, and is then taken for something else.
    """
    now_ms = state.now.wall_ms
    for item in state.inventory.commands:
        is_unnamed = item.source is not Discovery.CALL
        is_new = is_unnamed and now_ms < item.started_ms + SETTLE_MS
        has_shell = any(pid in item.sessions for pid, _ in item.processes)
        is_settling = not item.is_detached and now_ms < item.settles_ms
        if is_new or (has_shell and is_settling):
            _drop_command(state, item)
