"""Tell the processes of an agent's latest request from those of earlier ones, and end them.

ACP does not require an agent to end its commands at `session/cancel`, and Codex does not.
"""

import contextlib
import os
from collections.abc import Callable, Iterable, Iterator, Set

from corral.core import logs
from corral.core.failures.kinds import Leftover
from corral.runner.acp.machine.snapshot import Scan
from corral.runner.supervision import processes, termination
from corral.runner.supervision.process_table import Key, Process, Table, list_ancestors

_log = logs.get("cowboy.runner")


class RequestProcesses:
    """The processes below one agent. It has none until `attach` is called.

    A process is the agent's own, part of a server that the agent talks to, or a command.
    """

    def __init__(self) -> None:
        self.has_ended_server = False  # the agent may not work fully until it is restarted
        self._list_processes: Callable[[], list[Process]] = list
        self.agent_sessions: set[int] = set()
        self._own: set[Key] = set()
        self._earlier: set[Key] | None = None  # None until the request is sent
        self._selected: set[Key] = set()
        self._earlier_leaders: set[Key] = set()  # when the request was stopped
        self._may_have_survivors = False

    @property
    def has_ended_any(self) -> bool:
        return bool(self._selected)

    @property
    def had_others(self) -> bool:
        """Whether more than the agent's own processes ran when the request was sent."""
        return not (self._earlier or set()) <= self._own

    def attach(self, list_processes: Callable[[], list[Process]]) -> None:
        """Call it before the first prompt: what runs then is the agent's own. Raises `OSError`."""
        self._list_processes = list_processes
        own = list_processes()
        self._own = {process.key for process in own}
        self.agent_sessions = {process.session for process in own}

    def adopt(self, found: Iterable[Process]) -> None:
        """Count these as the agent's own processes too."""
        self._own |= {process.key for process in found}

    def begin_request(self) -> None:
        self._earlier = None
        self._selected = set()
        self._earlier_leaders = set()
        self._may_have_survivors = False

    def mark_sent(self) -> None:
        """Count the processes that start from now on as the request's. Raises `OSError`."""
        if self._earlier is None:  # the answer to an async form continues its request
            self._earlier = {process.key for process in self._list_processes()}

    def add_to_request(self, keys: Set[Key]) -> None:
        """Count these earlier processes as the request's."""
        if self._earlier is not None:
            self._earlier -= keys

    def read_commands(self) -> Table:
        """Return the commands of all requests. Raises `OSError`."""
        return {process.pid: process for process in self._list_commands(self._read_table())}

    def scan(self, has_died: Callable[[], bool]) -> Scan:
        commands = None
        with contextlib.suppress(OSError):
            commands = self.read_commands()
        # A death ends commands too, so it is checked afterwards.
        return Scan(commands, self.agent_sessions, has_died())

    def has_commands(self) -> bool:
        with contextlib.suppress(OSError):
            return bool(self.read_commands())
        return False

    @contextlib.contextmanager
    def suspend_parents(self) -> Iterator[None]:
        """Keep the agent from killing the request's commands, or going on after them, meanwhile."""
        parents = []
        with contextlib.suppress(OSError):
            table = self._read_table()
            earlier = {
                command.pid: command
                for command in self._list_commands(table)
                if self._is_earlier(command)
            }
            for command in earlier.values():
                if command.ppid not in earlier:
                    self._earlier_leaders.add(command.key)
            selected = self._select(table)
            selected_pids = {process.pid for process in selected}
            parent_pids = {process.ppid for process in selected} - selected_pids - earlier.keys()
            parents = [table[pid] for pid in parent_pids if pid in table]
        with termination.suspend(parents):
            yield

    async def end_request(self) -> None:
        """End what the request has started."""
        await self._terminate(lambda: self._select(self._read_table()))

    async def end_commands(self, select: Callable[[Table], list[Process]] | None = None) -> None:
        """End the commands of all requests, or those that `select` picks from them."""

        def find() -> list[Process]:
            commands = self.read_commands()
            return select(commands) if select else list(commands.values())

        await self._terminate(find)

    def list_leftovers(self, *, has_delegated: bool) -> list[Leftover]:
        """After a stop, say what may still run, and what else was ended. Empty if nothing."""
        try:
            running = {process.key for process in self._list_processes()}
        except OSError:
            return [Leftover.MAY_RUN]
        leftovers = []
        if running and (self._may_have_survivors or has_delegated):
            leftovers.append(Leftover.MAY_RUN)
        if self._earlier_leaders - running:
            leftovers.append(Leftover.EARLIER_ENDED)
        if self._earlier_leaders & running:
            leftovers.append(Leftover.EARLIER_RUN)
        return leftovers

    async def _terminate(self, find: termination.Find) -> None:
        try:
            survivors = await termination.terminate(find)
        except OSError as error:
            _log.warning("scan_failed", error=error.strerror)
            self._may_have_survivors = True
            return
        self._may_have_survivors = bool(survivors)
        if survivors:
            _log.warning("commands_not_ended", pids=[process.pid for process in survivors])

    def _read_table(self) -> Table:
        return {process.pid: process for process in self._list_processes()}

    def _list_commands(self, table: Table) -> list[Process]:
        return [
            process
            for process in table.values()
            if process.key not in self._own and not is_in_server(process, table, self._own)
        ]

    def _is_earlier(self, process: Process) -> bool:
        return self._earlier is None or process.key in self._earlier

    def _select(self, table: Table) -> list[Process]:
        """Return the request's processes. A new server counts: it may be a command with pipes."""
        commands = {process.key for process in self._list_commands(table)}
        earlier = [
            process
            for process in table.values()
            if process.key in commands and self._is_earlier(process)
        ]
        for process in table.values():
            if self._is_earlier(process) or process.key in self._selected:
                continue
            origin = self._find_earlier_ancestor(process, table)
            if origin is not None and processes.is_interactive_shell(origin.pid):
                self._selected.add(origin.key)  # it would go on with the rest of its input
            elif not self._is_from_earlier(process, origin, earlier, table):
                self._selected.add(process.key)
        selected = [process for process in table.values() if self._is_in_selection(process, table)]
        self._selected.update(process.key for process in selected)
        if any(process.key not in commands for process in selected):
            self.has_ended_server = True
        return selected

    def _find_earlier_ancestor(self, process: Process, table: Table) -> Process | None:
        for ancestor in list_ancestors(process, table):
            if self._is_earlier(ancestor):
                return ancestor
        return None

    def _is_in_selection(self, process: Process, table: Table) -> bool:
        """Whether the process or one of its ancestors is selected."""
        lineage = (process, *list_ancestors(process, table))
        return any(member.key in self._selected for member in lineage)

    def _is_from_earlier(
        self, process: Process, origin: Process | None, earlier: list[Process], table: Table
    ) -> bool:
        """Whether an earlier command has started a new process, as a dev server starts a worker."""
        if origin is not None and origin in earlier:
            return process.session == origin.session
        command_sessions = {command.session for command in earlier}
        agent_sessions = {other.session for other in table.values() if other.key in self._own}
        return process.session in command_sessions - agent_sessions


def is_in_server(process: Process, table: Table, own: set[Key]) -> bool:
    """Agents start MCP and language servers on demand, and talk to them over two pipes.

    Their shell tools give a command a session of its own, or no input.
    """
    for _ in table:  # the table is no atomic snapshot, so it may contain a cycle
        parent = table.get(process.ppid)
        if parent is None:
            return False
        if parent.key in own:
            stdin, stdout = _read_stdio(process.pid)
            piped = all(name.startswith(("pipe:", "socket:")) for name in (stdin, stdout))
            inherited = stdin == _read_stdio(parent.pid)[0]
            return piped and not inherited and process.session == parent.session
        process = parent
    return False


def _read_stdio(pid: int) -> tuple[str, str]:
    try:
        return os.readlink(f"/proc/{pid}/fd/0"), os.readlink(f"/proc/{pid}/fd/1")  # noqa: PTH115
    except OSError:
        return "", ""
