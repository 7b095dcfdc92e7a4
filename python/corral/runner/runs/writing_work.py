"""Divide an ACP agent's work into the parts that the disk watch can stop separately."""

import contextlib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from corral.core.wire.work import WorkKind
from corral.runner.acp.conversation import Conversation
from corral.runner.acp.pool import Pool
from corral.runner.acp.work import commands
from corral.runner.acp.work.items import Item
from corral.runner.disk.writers import Work
from corral.runner.protocol.messages import RunPhase
from corral.runner.runs.acp_run import AcpRun
from corral.runner.supervision import processes
from corral.runner.supervision.processes import Process

NOTE = (
    "Note from the chat system: a command of yours was killed because it was filling the disk. "
    "Do not run it again unchanged."
)


@dataclass(frozen=True)
class BackgroundCommand:
    """A command that has outlived its request."""

    pool: Pool
    conversation: Conversation
    item: Item

    def list_processes(self) -> list[Process]:
        table = self.conversation.processes.read_commands()
        return [one for one in table.values() if commands.belongs_to(self.item, one, table)]

    def stop(self, reason: str) -> None:
        conversation = self.conversation
        writers = self.list_processes()
        self.item.is_stopped = True
        conversation.account.begin_stop()
        conversation.workplace.keep_note(NOTE)
        for process in writers:
            processes.kill(process)
        conversation.late.post_stop(self.item, reason)
        self.pool.start_ending(conversation, [self.item])


@dataclass(frozen=True)
class AgentWork:
    """An agent with its latest request's commands, and without the `background` ones.

    It is other work after each change of those: a process inherits its reaped children's counters.
    """

    pool: Pool
    conversation: Conversation
    turn: str
    background: tuple[Item, ...]
    runs: Iterable[AcpRun] = field(compare=False)

    def list_processes(self) -> list[Process]:
        agent = self.conversation.agent_process
        table = {one.pid: one for one in agent.list_processes()} if agent else {}
        return [
            one
            for one in table.values()
            if not any(commands.belongs_to(item, one, table) for item in self.background)
        ]

    def stop(self, reason: str) -> None:
        """The agent stays only for the sake of earlier requests' work."""
        conversation = self.conversation
        conversation.account.begin_stop()
        if run := self._find_run():
            is_first_stop = not run.ending
            run.end_at_limit(reason)
            if is_first_stop and conversation.account.list_background():
                conversation.workplace.keep_note(NOTE)
                self._kill_commands()
                return
        elif conversation.question is not None:
            self.pool.end_question(conversation, reason)
        else:
            self.pool.retire(conversation, reason)
        if conversation.agent_process is not None:
            conversation.agent_process.kill_all()

    def _find_run(self) -> AcpRun | None:
        for run in self.runs:
            if run.conversation is self.conversation and run.phase is RunPhase.RUNNING:
                return run
        return None

    def _kill_commands(self) -> None:
        with contextlib.suppress(OSError):  # the cancel ends them too, only later
            table = self.conversation.processes.read_commands()
            for process in self.list_processes():
                if process.pid in table:
                    processes.kill(process)


def list_work(pool: Pool, runs: Iterable[AcpRun]) -> Iterator[Work]:
    """Yield nothing for an idle agent."""
    for conversation in pool.list_open():
        account = conversation.account
        background = tuple(filter(_is_live_command, account.list_background()))
        is_busy = pool.has_turn(conversation) or conversation.has_background_work
        if not (is_busy or background) and account.list_items(WorkKind.COMMAND):
            account.scan(0.0)  # without late output, nothing else looks between turns
        if is_busy or account.list_items(WorkKind.COMMAND):
            yield AgentWork(pool, conversation, conversation.current.turn, background, runs)
            for item in background:
                yield BackgroundCommand(pool, conversation, item)


def _is_live_command(item: Item) -> bool:
    try:
        return item.kind is WorkKind.COMMAND and any(map(processes.is_alive, item.processes))
    except OSError:
        return True
