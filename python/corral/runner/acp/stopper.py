"""End an agent's work, each kind in its own way. The table is in `work.account`."""

import asyncio
import contextlib
from collections.abc import Collection, Sequence
from enum import Enum, auto

from corral.core.clock import mono_s
from corral.core.failures.kinds import Leftover
from corral.core.wire.work import Fate, WorkKind
from corral.runner.acp.connection import Connection
from corral.runner.acp.prompt import Prompt
from corral.runner.acp.session.live_session import Session
from corral.runner.acp.work import commands
from corral.runner.acp.work.account import WorkAccount
from corral.runner.acp.work.items import Item, Origin
from corral.runner.acp.work.request_processes import Table
from corral.runner.supervision import termination
from corral.runner.supervision.processes import Process

SUBAGENT_GRACE_S = 2.0  # for the agent to confirm a subagent's stop
SUBAGENT_POLL_S = 0.02
REACTION_MAX_S = 60.0  # for an agent to react by itself to the end of a background command


class Method(Enum):
    """How much must go to end some of an idle agent's work."""

    IN_PLACE = auto()  # only that work
    PROGRAM = auto()  # the program behind the adapter too, but no other command
    EXIT = auto()  # the whole agent, which has no other work


class Stopper:
    def __init__(self, connection: Connection, session: Session, account: WorkAccount) -> None:
        self._connection = connection
        self._session = session
        self._account = account
        self._no_tools_until_s = 0.0
        self._stopped: Sequence[Origin] = ()

    @property
    def forbids_turn(self) -> bool:
        """Whether a turn that the agent starts now is its reaction to a stop."""
        return self.forbids_tools and self._account.cause in self._stopped

    @property
    def forbids_tools(self) -> bool:
        return mono_s() < self._no_tools_until_s

    @property
    def is_confirming(self) -> bool:
        """Whether the agent's output is only its confirmation that a goal is cleared."""
        return self._connection.is_ending_goal and not self._connection.vendor.pursues_goals_alone

    def forbid_tools(self, stopped: Sequence[Origin] = ()) -> None:
        """The model is told that a background command has failed, and might run it again."""
        if self._connection.vendor.marks_own_cycles:
            self._no_tools_until_s = mono_s() + REACTION_MAX_S
            self._stopped = stopped
            if stopped:
                self._account.expect_reaction(stopped[-1])

    def allow_tools(self) -> None:
        self._no_tools_until_s = 0.0

    async def cancel_turn(self) -> None:
        with contextlib.suppress(OSError):
            await self._connection.cancel_turn(self._session.id)

    async def cancel_subagents(self, items: Collection[Item]) -> None:
        """Stop them before their commands, whose end they would take for a result."""
        sessions = [item for item in items if item.is_session]
        with contextlib.suppress(OSError):  # includes the timeout
            async with asyncio.timeout(SUBAGENT_GRACE_S):
                for item in sessions:
                    await self._connection.cancel_turn(item.key)
                while any(item in self._account.items for item in sessions):  # noqa: ASYNC110
                    await asyncio.sleep(SUBAGENT_POLL_S)

    async def prepare_cancel(self, origin: Origin, *, is_own_turn: bool) -> None:
        """End what would go on after a cancel: the request's subagents, and its sender's goal."""
        self._account.begin_stop()
        if not is_own_turn:
            self._account.adopt_earlier_attempts()
        if is_own_turn or self._account.processes.is_request_sent:
            self._prevent_wakes(origin, ends_commands=not is_own_turn)
        goals = self._account.list_items(WorkKind.GOAL)
        is_senders = all(goal.origin.sender == origin.sender for goal in goals)
        # The model may have set a goal that shows in no turn yet.
        if self._session.id and self._connection.vendor.pursues_goals_alone and is_senders:
            await self.end_goal()
        await self.cancel_subagents([item for item in self._account.items if item.origin is origin])
        if is_own_turn:
            await self.cancel_turn()

    def _prevent_wakes(self, origin: Origin, *, ends_commands: bool) -> None:
        for item in self._account.list_unreported():
            if item.origin is origin or item.origin.belongs_to(origin.task):
                item.is_abandoned = True
                if ends_commands:
                    item.is_stopped = True

    async def end_goal(self) -> bool:
        if not await self._connection.end_goal(self._session.id):
            return False
        self._account.remove(self._account.list_items(WorkKind.GOAL))
        self._account.has_had_goal = False
        return True

    async def end_goal_after_cancel(self) -> None:
        """A goal that the agent pursues only during prompts would take over the next one."""
        if self._account.has_had_goal and not self._connection.vendor.pursues_goals_alone:
            await self.end_goal()

    async def end_unseen_goal(self) -> bool:
        """Without late output, nobody would see a goal's turns. Return whether there was one."""
        if not self._connection.vendor.pursues_goals_alone:
            return False
        has_goal = self._account.has_had_goal
        if await self.end_goal():
            await self.cancel_turn()
        return has_goal

    def list_leftovers(self, prompt: Prompt, *, is_closed: bool) -> list[Leftover]:
        """After a request's stop, say what goes on, and how to end that too."""
        account = self._account
        is_unreported = prompt.has_delegated and not account.reports_subagents
        may_go_on = is_unreported or account.has_work_inside
        leftovers = account.processes.list_leftovers(has_delegated=may_go_on)
        earlier = [] if is_closed else account.list_earlier_work()
        if Leftover.EARLIER_ENDED in leftovers:
            account.endings.take()
        if earlier and Leftover.EARLIER_RUN not in leftovers:
            leftovers.append(Leftover.EARLIER_WORK)
        is_askers = any(item.origin.sender == prompt.asker for item in earlier)
        if prompt.chat.place and (is_askers or Leftover.MAY_RUN in leftovers):
            leftovers.append(Leftover.STOP_AGAIN)
        return leftovers

    def list_background(self, prompt: Prompt) -> list[Leftover]:
        """Likewise, after a stop at a question of background work, which ends no command."""
        if not self._account.has_work():
            return []
        has_commands = bool(self._account.list_items(WorkKind.COMMAND))
        leftover = Leftover.KEPT if has_commands else Leftover.EARLIER_WORK
        return [leftover, Leftover.STOP_AGAIN] if prompt.chat.place else [leftover]

    def choose_method(self, chosen: Collection[Item], *, forbids_wakes: bool = False) -> Method:
        vendor = self._connection.vendor
        kinds = {item.kind for item in chosen}
        spared = {item.kind for item in self._account.items if item not in chosen} - {WorkKind.TURN}
        if not self._connection.can_restore:
            return Method.IN_PLACE
        if not spared and (vendor.marks_own_cycles or kinds != {WorkKind.COMMAND}):
            return Method.EXIT
        needs_program = forbids_wakes or not kinds.isdisjoint((WorkKind.SUBAGENT, WorkKind.TIMER))
        # A command's end would wake this agent. Other people's work still needs such wakes.
        owners = {item.origin.sender for item in self._account.items}
        if vendor.marks_own_cycles and WorkKind.COMMAND in kinds and len(owners) == 1:
            needs_program = True
        can_end_program = vendor.commands_outlive_program and self._connection.program.processes
        if needs_program and can_end_program and spared == {WorkKind.COMMAND}:
            return Method.PROGRAM
        return Method.IN_PLACE

    async def end_in_place(self, chosen: Collection[Item], *, is_busy: bool) -> dict[Item, Fate]:
        """Defer what cannot end without other work, or without a request that `is_busy`."""
        kinds = {item.kind for item in chosen}
        if WorkKind.GOAL in kinds and self._connection.vendor.pursues_goals_alone:
            await self.end_goal()
        await self.cancel_subagents(chosen)
        if not is_busy and not kinds.isdisjoint((WorkKind.GOAL, WorkKind.TURN)):
            await self.cancel_turn()
            self._account.remove(self._account.list_items(WorkKind.TURN))
        if WorkKind.COMMAND in kinds:
            if not is_busy:
                self.forbid_tools([item.origin for item in chosen])
            await self._end_commands([item for item in chosen if item.kind is WorkKind.COMMAND])

        fates = {}
        for item in chosen:
            item.is_stop_deferred = item.kind in (WorkKind.SUBAGENT, WorkKind.TIMER)
            if item not in self._account.items:
                fates[item] = Fate.ENDED
            else:
                fates[item] = Fate.DEFERRED if item.is_stop_deferred else Fate.RUNNING
        return fates

    async def _end_commands(self, items: Collection[Item]) -> None:
        """End these commands. One that survives stays in the account."""

        def select(table: Table) -> list[Process]:
            return [
                process
                for process in table.values()
                if any(commands.belongs_to(item, process, table) for item in items)
            ]

        self._account.begin_stop()
        await self._account.processes.end_commands(select)
        self._account.scan(0.0)

    def end_program(self) -> None:
        self._connection.program.kill()
        items = self._account.items
        for item in items:
            item.wakes_agent = False
        self._account.remove([item for item in items if item.kind is not WorkKind.COMMAND])

    async def end_all(self) -> None:
        """End everything, and leave the agent no moment to call its model about that."""
        if self._account.list_items(WorkKind.GOAL):
            await self._connection.end_goal(self._session.id)
        program = self._connection.program
        with termination.suspend(program.processes):
            await self._account.processes.end_commands()
            program.kill()
