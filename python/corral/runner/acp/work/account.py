"""One conversation's account of its agent's work. Every rule that asks what goes on reads it.

| item | is alive while | ends by |
| --- | --- | --- |
| command | its processes exist, whatever the adapter has reported | signals |
| subagent | it was started, and no end was reported | the exit of the agent's program |
| timer | it is set, and has neither fired for the last time nor been deleted | likewise |
| goal | it is set, and the agent starts turns for it | the vendor's request |
| turn | the agent works without a prompt | `session/cancel` |

The running prompt's own calls are in `log`. A call that has started an item has an unknown result
there, until the agent reports the item's end.
"""

import asyncio
import math
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from corral.core.clock import mono_s, wall_ms
from corral.core.wire.work import WorkKind
from corral.runner.acp.tools import tool_calls
from corral.runner.acp.work import commands, endings
from corral.runner.acp.work.commands import Tree
from corral.runner.acp.work.items import Item, Origin
from corral.runner.acp.work.request_processes import RequestProcesses
from corral.runner.acp.work.work_log import CALLS_KEPT_MAX, Call, WorkLog
from corral.runner.replies.redaction import Secrets
from corral.runner.supervision.processes import read_arguments
from corral.runner.supervision.reboots import names_reboot, names_switch
from corral.runner.vendors.default import Mark, Vendor
from corral.runner.vendors.registry import has_mark
from corral.runner.vendors.work_signs import GOAL_KEY, Ended, Result, Sign, Started, Turn

SETTLE_MS = 1000  # for the last processes of a reported call to exit
DISMISSAL_MS = 10_000  # likewise, for those of a command that the agent has stopped
UNNAMED_MIN_MS = 5000  # a shorter process that no call has named may be the agent's own
SETTLE_SCAN_S = 0.05
GOAL_PAUSE_MS = 5000  # between two turns for a goal
TIMER_DELAY_MS = 120_000  # a timer can fire this long after its time
UNKNOWN_TIMER_MS = 600_000  # a timer whose start was not seen counts this long after it has fired
ITEMS_MAX = 256
_UNKNOWN_TIMER_KEY = "unknown timer"


@dataclass(slots=True)
class _OpenCall:
    facts: dict[str, str]
    is_own: bool  # it belongs to no prompt
    is_background: bool = False  # as its vendor says
    has_item: bool = False  # its processes are listed already
    id: str = ""
    is_subagents: bool = False
    detaches: bool = False  # see `endings`
    kills: bool = False

    @property
    def runs_command(self) -> bool:
        return self.is_background or self.facts.get("kind") == "execute"

    @property
    def text(self) -> str:
        return self.facts.get("command") or self.facts.get("title", "")


class WorkAccount:
    """Commands count as of the last `scan`. `on_change` is called when `items` may have changed.

    Once the agent `has_died`, the account keeps the items that were lost with it.
    """

    def __init__(
        self,
        secrets: Secrets | None = None,
        cwd: Path = Path(),
        has_died: Callable[[], bool] = lambda: False,
        on_change: Callable[[], None] = lambda: None,
    ) -> None:
        self._secrets = secrets or Secrets({})
        self.cwd = cwd
        self._has_died = has_died
        self._on_change = on_change
        self.vendor = Vendor()
        self.processes = RequestProcesses()
        self.log = WorkLog(self._secrets, cwd)
        self.items: list[Item] = []
        self.endings = endings.Endings()
        self.prompter = Origin()  # of the latest prompt
        self.starter = Origin()  # of what the agent does between prompts, as far as is known
        self.unreported_turns = 0  # its own, since the producer was last told
        self.has_named_reboot = False  # in a command
        self.has_named_switch = False  # likewise
        self.last_command_s = -math.inf  # when it last reported on one
        self.has_had_goal = False
        self.reports_subagents = False  # it has reported one
        self._last_ended: Origin | None = None  # of the item to which the agent may react
        self._has_had_timer = False
        self._is_prompting = False
        self._is_prompt_lost = False
        self._is_frozen = False
        self._is_woken = False  # see `waker`
        self._kill_ended_ms = 0  # of its latest call that signals processes
        self._is_turn_open = False
        self._has_turn_ended = False  # since the prompt was sent
        self._is_own_turn_next = False  # it began before the prompt's response was read
        self._open_calls: dict[str, _OpenCall] = {}  # by id
        self._awaited: dict[str, Call] = {}  # commands whose end will be reported, by key
        self._reacts_until_s = 0.0  # infinite while there are items
        self._owes_report = False  # until then, on work that it has started
        self._has_run_command = False  # since the latest prompt began
        self._dismissed_ms = 0  # when it last stopped a command
        self._settling: asyncio.TimerHandle | None = None

    @property
    def cause(self) -> Origin:
        """The request whose work has caused the agent's latest own turn, as far as is known."""
        return self._last_ended or self.starter

    @property
    def own_origin(self) -> Origin:
        """Of work that begins between prompts. It belongs to the person who approves it."""
        return self.cause if self.cause.sender == self.starter.sender else self.starter

    @property
    def has_own_calls(self) -> bool:
        return any(call.is_own for call in self._open_calls.values())

    @property
    def is_working(self) -> bool:
        """Whether work runs, or has just ended, so that the agent may still react to it."""
        return self.has_own_calls or bool(self.endings.items) or mono_s() < self._reacts_until_s

    @property
    def has_running_work(self) -> bool:
        """Whether something that the model has started goes on outside a prompt."""
        return self.has_own_calls or any(not item.is_helper for item in self.list_background())

    @property
    def owes_report(self) -> bool:
        """Whether the agent has yet to react to the end of its work."""
        return self._owes_report and mono_s() < self._reacts_until_s

    @property
    def may_change_files(self) -> bool:
        return self.has_own_calls or any(item.kind is not WorkKind.TIMER for item in self.items)

    @property
    def has_work_inside(self) -> bool:
        """Whether the latest request has left work that no signal can end."""
        inside = self.list_items(WorkKind.SUBAGENT, WorkKind.TIMER, WorkKind.GOAL)
        return any(item.origin is self.prompter for item in inside)

    def list_items(self, *kinds: WorkKind) -> list[Item]:
        return [item for item in self.items if item.kind in kinds]

    def list_unreported(self) -> list[Item]:
        """Return the running items, and the ended ones that may still cause a turn."""
        return [*self.items, *self.endings.items]

    def list_background(self) -> list[Item]:
        """Leave out the work of a running or interrupted prompt, whose own notice lists it."""
        if self._is_prompting or self._is_prompt_lost:
            return [item for item in self.items if item.origin is not self.prompter]
        return self.items

    def list_earlier_work(self) -> list[Item]:
        """Look at the processes, and return what requests before the latest have left."""
        self.scan(math.inf, adopts=True)
        lasting = [item for item in self.items if item.kind is not WorkKind.TURN]
        return [item for item in lasting if item.origin is not self.prompter]

    def has_work(self) -> bool:
        """Look at the processes, and return whether anything but a turn goes on."""
        self.scan(math.inf, adopts=True)
        return any(item.kind is not WorkKind.TURN for item in self.items)

    def freeze(self) -> None:
        """Keep the items as they are now, because the agent is about to be ended."""
        self.scan(math.inf)
        self._is_frozen = True

    def remove(self, items: Collection[Item]) -> None:
        """Drop work that the runner has ended. The results of its calls stay unknown."""
        self.items = [item for item in self.items if item not in items]
        if not self.items:
            self._reacts_until_s = 0.0
            self._open_calls = {
                key: call for key, call in self._open_calls.items() if not call.is_own
            }
        self._publish()

    def adopt_earlier_attempts(self) -> None:
        """Count all work of the latest request's task as that request's, so that a stop ends it."""
        if self._is_frozen:
            return
        self._assign_processes()
        for item in self.items:
            if item.origin.belongs_to(self.prompter.task):
                item.origin = self.prompter
                self.processes.add_to_request(item.processes)

    def expect_reaction(self, origin: Origin) -> None:
        """Note that the agent's next own turn will be about this request's work."""
        self._last_ended = origin

    def _note_end(self, item: Item) -> None:
        if not (self._is_prompting or self._is_turn_open or self._is_woken):
            self.expect_reaction(item.origin)

    def begin_stop(self) -> None:
        """From now on, a process that exits may have been ended, so that proves nothing."""
        self._awaited.clear()
        for item in self.items:
            item.settles_ms = 0

    # ------------------------------------------------------------ prompts

    def begin_prompt(self, sender: bytes | None, task: str = "") -> None:
        """Raises `OSError`."""
        self.processes.mark_sent()
        if self.items or self.processes.had_others:
            self.scan(0.0, adopts=True)
        self.items = [item for item in self.items if item.kind is not WorkKind.TURN]
        self.prompter = Origin(sender, wall_ms(), task)
        self._last_ended = None
        self._is_prompting = True
        self._has_run_command = False
        self.expect_turn()
        self._publish()

    def expect_turn(self) -> None:
        """The agent's next turn is not its own: it answers a prompt or a follow-up."""
        self._has_turn_ended = False
        self._is_own_turn_next = False

    def end_prompt(self) -> None:
        """Commands that still run are background work now, even if their calls are open."""
        self._adopt(self._assign_processes())
        self._open_calls.clear()
        self._mark_survivors()
        self._is_prompting = False
        self._is_prompt_lost = self._has_died()
        self._await_goal_turn()
        if self._is_own_turn_next and self._is_turn_open:
            self._begin_own_turn()
        self._review(0.0)

    def begin_wake(self, origin: Origin) -> Item:
        """Count the runner's next prompt as an own turn for this request, and return the turn."""
        self.starter = origin
        self.expect_reaction(origin)
        self.unreported_turns += 1
        self._is_woken = True
        self.expect_turn()
        turn = self._add(WorkKind.TURN, "")
        self._review(math.inf)
        return turn

    def end_wake(self, turn: Item) -> None:
        self._is_woken = False
        self._adopt(self._assign_processes())
        self._open_calls = {key: one for key, one in self._open_calls.items() if one.is_subagents}
        self._mark_survivors()
        self.items = [item for item in self.items if item is not turn]
        for item in self.list_unreported():
            if item.origin is turn.origin and (turn.is_stopped or turn.is_abandoned):
                item.is_abandoned = True
        if self._is_own_turn_next and self._is_turn_open:
            self._begin_own_turn()
        self._review(0.0)

    def _mark_survivors(self) -> None:
        for item in self.items:
            item.has_outlived_turn = True

    # ------------------------------------------------------------ evidence

    def scan(self, grace_s: float, *, adopts: bool = False) -> None:
        """Look at the processes. Once no work is left, the agent has `grace_s` to react."""
        trees = self._assign_processes()
        if adopts or not self._is_prompting:
            self._adopt(trees)
        self._review(grace_s)

    def update(self, update: Mapping[str, Any], *, is_logged: bool) -> list[Sign]:
        """Apply a `session/update`, and return its signs. `is_logged`: the prompt lists it."""
        signs = self.vendor.read_work(update)
        lacks_input = self.vendor.lacks_input(update)
        if is_logged:
            self.log.update(update, lacks_input=lacks_input)
        else:
            self.log.observe(update, lacks_input=lacks_input)
        call_id = str(update.get("toolCallId"))
        call = self._track_call(call_id, update)
        self.apply(signs)
        self._follow_command(call_id, update)
        if call is not None and update.get("status") in ("completed", "failed"):
            del self._open_calls[call_id]
            if call.kills:
                self._kill_ended_ms = wall_ms()
                self._scan_soon()
            if call.runs_command:
                self._find_survivors(call, self.log.find_call(call_id) if is_logged else None)
            elif self._is_prompting and (call.is_own or self.items):
                self.scan(math.inf)  # work that has ended must not keep a kill from being retried
        if is_logged:
            self.log.store()
        return signs

    def apply(self, signs: Collection[Sign]) -> None:
        if not signs or self._is_frozen:
            return
        for sign in signs:
            match sign:
                case Started(kind=WorkKind.COMMAND):
                    self._await_command(sign)
                case Started():
                    self._add_reported(sign)
                case Ended():
                    self._end_reported(sign)
                case Turn.STARTED if not self._is_turn_open:
                    self._begin_turn()
                case Turn.ENDED:
                    self._end_turn()
                case Turn.WAS_TIMED if not (self._is_prompting or self._is_woken):
                    self._note_timer()
        self._review(math.inf)

    def _track_call(self, call_id: str, update: Mapping[str, Any]) -> _OpenCall | None:
        kind = update.get("sessionUpdate")
        is_new = kind == "tool_call"
        if is_new and (call_id in self._open_calls or len(self._open_calls) < CALLS_KEPT_MAX):
            self._open_calls[call_id] = _OpenCall({}, is_own=not self._is_prompting, id=call_id)
            self._open_calls[call_id].is_subagents = has_mark(update, Mark.SUBAGENT)
        call = self._open_calls.get(call_id)
        if call is None or kind not in ("tool_call", "tool_call_update"):
            return None
        call.facts |= tool_calls.summarise(update, self.cwd, self._secrets)
        if call.runs_command:
            self._note_command(call, tool_calls.read_command(update))
        if is_new and call.runs_command:
            self._disown_recent()
        return call

    def _follow_command(self, call_id: str, update: Mapping[str, Any]) -> None:
        """Apply an update to the item of its call, which may be an earlier prompt's."""
        for item in self.list_unreported():
            if item.call_id != call_id:
                continue
            if update.get("sessionUpdate") == "tool_call":  # some models give all calls one id
                item.call_id = ""
            elif update.get("status") in ("completed", "failed"):
                self._end_call_of(item, update)

    def _end_call_of(self, item: Item, update: Mapping[str, Any]) -> None:
        if item.is_detached:
            return
        item.exit_status = endings.read_exit_status(update)
        if item in self.items:
            self._record_ending(item)
            item.is_awaited = False  # what is left of it is a tool's daemon

    def _record_ending(self, item: Item) -> None:
        is_killing = any(call.kills for call in self._open_calls.values() if not call.has_item)
        has_killed = wall_ms() < self._kill_ended_ms + SETTLE_MS
        has_failed = item.exit_status in range(1, 128)  # higher ones stand for a signal
        if (is_killing or has_killed) and not has_failed and item.seen_ms >= item.counts_from_ms:
            item.is_dismissed = True
        self.endings.add(item)

    def _note_command(self, call: _OpenCall, command: str) -> None:
        if endings.detaches_work(command):
            call.detaches = True
        if endings.kills_work(command):
            call.kills = True
        self._has_run_command = True
        self.last_command_s = mono_s()
        if names_reboot(command):
            self.has_named_reboot = True
        if names_switch(command):
            self.has_named_switch = True

    def _has_running_call(self) -> bool:
        return bool(self._list_running_calls())

    def _list_running_calls(self) -> list[_OpenCall]:
        return [
            call for call in self._open_calls.values() if call.runs_command and not call.has_item
        ]

    # ------------------------------------------------------------ commands

    def _assign_processes(self) -> list[Tree]:
        """Drop the commands that have exited, and return the processes that no item has."""
        try:
            table = self.processes.read_commands()
        except OSError:
            return []
        if self._is_frozen or self._has_died():  # asked afterwards, as a death ends commands too
            return []
        known = self.list_items(WorkKind.COMMAND)
        left = commands.assign_processes(known, table)
        for item in known:
            if item.processes:
                item.seen_ms = wall_ms()
            else:
                self._record_ending(item)
                self._drop_command(item)
        return commands.group_trees(left, self.processes.agent_sessions)

    def _adopt(self, trees: list[Tree]) -> None:
        """Make an item of each command. Open calls give theirs a name, oldest first."""
        calls = self._list_running_calls()
        for call, tree in zip(calls, trees, strict=False):
            self._attribute(self._add_command([tree], call.text), call)
            call.has_item = True
        for tree in trees[len(calls) :]:
            item = self._add_command([tree])
            item.is_awaited = not (item.is_helper or commands.is_daemon(tree))
            item.counts_from_ms = wall_ms() + UNNAMED_MIN_MS

    def _attribute(self, item: Item, call: _OpenCall) -> None:
        item.call_id = call.id
        item.is_detached = call.detaches
        item.is_awaited = not call.is_subagents  # the subagent waits for it
        is_open = call.id in self._open_calls and not call.detaches
        is_tracked = is_open or call.is_background or "background" in call.facts
        item.wakes_agent = is_tracked and self.vendor.marks_own_cycles

    def _drop_command(self, item: Item) -> None:
        self.items.remove(item)
        self._note_end(item)
        if item.call is not None and item.is_dismissed:
            self.log.settle_stopped(item.call)
        elif item.call is not None and wall_ms() < item.settles_ms:
            self.log.settle(item.call)

    def _add_command(self, trees: list[Tree], text: str = "") -> Item:
        members = [process for tree in trees for process in tree]
        item = self._add(WorkKind.COMMAND, text)
        if not text:
            item.text = self._summarise(" ".join(read_arguments(members[-1].pid)))
            item.is_unnamed = True
            item.is_helper = self.vendor.reports_all_calls and not self._has_run_command
        item.processes = {process.key for process in members}
        item.sessions = {process.session for process in members} - self.processes.agent_sessions
        return item

    def _find_survivors(self, reported: _OpenCall, call: Call | None) -> None:
        """Make an item of the processes that outlive a call's report."""
        trees = self._assign_processes()
        if self._has_running_call():  # some of them may be that call's
            sessions = self.processes.agent_sessions
            orphans = [tree for tree in trees if commands.is_orphan(tree, sessions)]
            trees = trees[:1] if reported.is_background else orphans
        if trees:
            item = self._add_command(trees, reported.text)
            item.call = call
            self._attribute(item, reported)
            if not (reported.detaches or reported.is_background or "background" in reported.facts):
                item.counts_from_ms = wall_ms() + SETTLE_MS
                item.is_awaited = item.is_awaited and not all(map(commands.is_daemon, trees))
            if call is not None and not reported.is_background:
                call.is_outlived = True
                self._let_settle(item)
        self._review(math.inf)

    def _disown_recent(self) -> None:
        """A call's process can be seen before the call, and is then taken for something else."""
        for item in self.list_items(WorkKind.COMMAND):
            has_shell = any(pid in item.sessions for pid, _ in item.processes)
            is_new = item.is_unnamed and wall_ms() < item.started_ms + SETTLE_MS
            if is_new or (has_shell and not item.is_detached and wall_ms() < item.settles_ms):
                self._drop_command(item)

    def _let_settle(self, item: Item) -> None:
        item.settles_ms = wall_ms() + SETTLE_MS
        self._scan_soon()

    def _scan_soon(self) -> None:
        if self._settling is not None:
            self._settling.cancel()
        self._settling = asyncio.get_running_loop().call_later(SETTLE_SCAN_S, self._scan_settling)

    def _scan_settling(self) -> None:
        self.scan(math.inf)
        exits_by_ms = max(self._dismissed_ms + DISMISSAL_MS, self._kill_ended_ms + SETTLE_MS)
        if any(wall_ms() < max(item.settles_ms, exits_by_ms) for item in self.items):
            self._scan_soon()

    def _await_command(self, sign: Started) -> None:
        if sign.call_id in self._open_calls:
            self._open_calls[sign.call_id].is_background = True
        for item in self.items:
            if item.call_id and item.call_id == sign.call_id:
                item.wakes_agent = True
        if call := self.log.find_call(sign.call_id):
            call.is_outlived = True
            if len(self._awaited) < ITEMS_MAX:
                self._awaited[sign.key] = call
            for item in self.items:
                if item.call is call:
                    item.settles_ms = 0

    # ------------------------------------------------------------ what only the vendor knows

    def _add_reported(self, sign: Started) -> None:
        item = self._find(sign.key) or self._add(sign.kind, "")
        item.key = sign.key
        item.text = self._summarise(sign.text) or item.text
        item.is_stored = sign.is_stored
        item.is_session = sign.is_session
        item.due_ms = 0 if sign.repeats else sign.due_ms
        item.expires_ms = item.due_ms + TIMER_DELAY_MS if item.due_ms else 0
        call = self.log.find_call(sign.call_id)
        if call is not None and (item.call is None or not self.log.has_call(item.call)):
            call.is_outlived = True
            item.call = call
        if sign.kind is WorkKind.SUBAGENT:
            self.reports_subagents = True
            item.is_awaited = True
            item.wakes_agent = self.vendor.marks_own_cycles
        if sign.kind is WorkKind.TIMER:
            self._has_had_timer = True
        if sign.kind is WorkKind.GOAL:
            item.origin = self.prompter
            self.has_had_goal = True

    def _end_reported(self, sign: Ended) -> None:
        call = self._awaited.pop(sign.key, None)
        if item := self._find(sign.key):
            self.items.remove(item)
            self._note_end(item)
            call = item.call
            is_idle = not (self._is_prompting or self._is_turn_open)
            if is_idle and sign.result is Result.FINISHED:  # a failure has its own notice
                self.endings.add(item)
        trees = self._assign_processes()
        if not self._has_running_call():  # a subagent may have left commands
            self._adopt(trees)
        if sign.result is Result.STOPPED:  # its processes exit a moment later
            self._dismissed_ms = wall_ms()
            self._scan_soon()
        if call is None:
            return
        survivor = next((item for item in self.items if item.call is call), None)
        if sign.result is Result.UNKNOWN:
            if len(self._awaited) < ITEMS_MAX:
                self._awaited[sign.key] = call  # the agent may yet say that it has stopped it
        elif sign.result is Result.STOPPED and survivor is None:
            self.log.settle_stopped(call)
        elif sign.result is Result.STOPPED and survivor is not None:
            survivor.is_dismissed = True
        elif survivor is not None and sign.result is Result.FINISHED:
            self._let_settle(survivor)
            survivor.wakes_agent = False
            survivor.is_awaited = survivor.is_awaited and survivor.is_detached
            survivor.counts_from_ms = survivor.settles_ms
        elif survivor is None:
            self.log.settle(call, has_failed=sign.result is Result.FAILED)

    def _begin_turn(self) -> None:
        self._is_turn_open = True
        self.endings.take(lambda item: item.kind is WorkKind.SUBAGENT)  # any turn gets its result
        if self._is_prompting or self._is_woken:
            self._is_own_turn_next = self._has_turn_ended
        else:
            self._begin_own_turn()

    def _begin_own_turn(self) -> None:
        self.unreported_turns += 1
        if self.vendor.pursues_goals_alone:
            goal = self._find(GOAL_KEY) or self._add(WorkKind.GOAL, "")
            goal.key = GOAL_KEY
            goal.expires_ms = 0
        else:
            self._add(WorkKind.TURN, "")

    def _end_turn(self) -> None:
        self._is_turn_open = False
        self._has_turn_ended = True
        if self._is_woken:
            return
        if self.list_items(WorkKind.TURN):
            self._owes_report = False
        self.items = [item for item in self.items if item.kind is not WorkKind.TURN]
        if not self._is_prompting:
            if self._has_running_call():
                self._adopt(self._assign_processes())
            self._mark_survivors()
            self._await_goal_turn()

    def _await_goal_turn(self) -> None:
        if goal := self._find(GOAL_KEY):
            if self.vendor.pursues_goals_alone:
                goal.expires_ms = wall_ms() + GOAL_PAUSE_MS
            else:
                self.items.remove(goal)

    def _note_timer(self) -> None:
        """A timer has fired. One that came with a restored session shows only now."""
        timers = self.list_items(WorkKind.TIMER)
        if due := [timer for timer in timers if 0 < timer.due_ms <= wall_ms()]:
            self.items.remove(min(due, key=lambda timer: timer.due_ms))
        elif not self._has_had_timer:
            timer = timers[0] if timers else self._add(WorkKind.TIMER, "")
            timer.key = _UNKNOWN_TIMER_KEY
            timer.is_stored = True
            timer.expires_ms = wall_ms() + UNKNOWN_TIMER_MS

    # ------------------------------------------------------------ the list

    def _find(self, key: str) -> Item | None:
        return next((item for item in self.items if item.key == key), None)

    def _add(self, kind: WorkKind, text: str) -> Item:
        item = Item(kind, text, self.prompter if self._is_prompting else self.own_origin)
        self.items = [*self.items[1 - ITEMS_MAX :], item]
        return item

    def _summarise(self, text: str) -> str:
        return tool_calls.summarise({"title": text}, self.cwd, self._secrets).get("title", "")

    def _review(self, grace_s: float) -> None:
        if self._is_frozen:
            return
        if not (self._is_prompting or self._is_turn_open):
            now_ms = wall_ms()
            self.items = [item for item in self.items if not 0 < item.expires_ms <= now_ms]
        background = self.list_background()
        self._owes_report = self.owes_report or any(map(_calls_for_report, background))
        if background:
            self._reacts_until_s = math.inf
        else:
            self._reacts_until_s = min(self._reacts_until_s, mono_s() + grace_s)
        self._publish()

    def _publish(self) -> None:
        self.log.set_other_work(has_any=bool(self.items) or self.has_own_calls)
        self._on_change()


def _calls_for_report(item: Item) -> bool:
    return item.wakes_agent and not (item.is_dismissed or item.is_stopped)
