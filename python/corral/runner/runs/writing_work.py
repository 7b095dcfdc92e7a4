"""Divide an ACP agent's work into the parts that the disk watch can stop separately."""

import contextlib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from corral.runner.acp.agent_control import list_processes
from corral.runner.acp.conversation import Conversation
from corral.runner.acp.machine import events
from corral.runner.acp.machine.items import Command
from corral.runner.acp.source import AcpSource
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

    conversation: Conversation
    item: Command

    def list_processes(self) -> list[Process]:
        return list_processes([self.item], self.conversation.processes.read_commands())

    def stop(self, reason: str) -> None:
        conversation = self.conversation
        writers = self.list_processes()
        conversation.driver.feed(events.KillAnnounced([self.item]))
        conversation.workplace.keep_note(NOTE)
        for process in writers:
            processes.kill(process)
        conversation.late.post_stop(self.item, reason)
        conversation.driver.feed(events.ItemsKilled([self.item]))


@dataclass(frozen=True)
class AgentWork:
    """An agent with its latest request's commands, and without the `background` ones.

    It is other work after each change of those: a process inherits its reaped children's counters.
    """

    conversation: Conversation
    turn: str
    background: tuple[Command, ...]
    runs: Iterable[AcpRun] = field(compare=False)

    def list_processes(self) -> list[Process]:
        agent = self.conversation.connection.process
        table = {one.pid: one for one in agent.list_processes()} if agent else {}
        spared = set(list_processes(self.background, table))
        return [one for one in table.values() if one not in spared]

    def stop(self, reason: str) -> None:
        """The agent stays only for the sake of earlier requests' work."""
        conversation = self.conversation
        conversation.driver.feed(events.KillAnnounced())
        if run := self._find_run():
            is_first_stop = not run.ending
            run.end_at_limit(reason)
            if is_first_stop and conversation.driver.state.background:
                conversation.workplace.keep_note(NOTE)
                self._kill_commands()
                return
        elif conversation.question is not None:
            conversation.retire_at_question(reason)
        else:
            conversation.retire(reason)
        if conversation.connection.process is not None:
            conversation.connection.process.kill_all()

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


def list_work(source: AcpSource, runs: Iterable[AcpRun]) -> Iterator[Work]:
    """Yield nothing for an idle agent."""
    if source.check_runner:
        yield from source.check_runner.list_work()
    for conversation in source.list_open():
        state = conversation.driver.state
        commands = [item for item in state.background if isinstance(item, Command)]
        background = tuple(filter(_is_alive, commands))
        is_busy = not conversation.is_idle
        if not (is_busy or background) and state.inventory.commands:
            conversation.driver.scan(0.0)  # without late output, nothing else looks between turns
        if is_busy or state.inventory.commands:
            yield AgentWork(conversation, conversation.current.turn, background, runs)
            for item in background:
                yield BackgroundCommand(conversation, item)


def _is_alive(item: Command) -> bool:
    try:
        return any(map(processes.is_alive, item.processes))
    except OSError:
        return True
