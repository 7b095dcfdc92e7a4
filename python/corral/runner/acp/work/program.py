"""The program behind an adapter, such as `claude` or `codex`. An adapter outlives its death."""

import contextlib
import signal
from collections.abc import Callable, Mapping

from corral.runner.supervision import processes
from corral.runner.supervision.processes import Process


class Program:
    """It has no processes before `attach`, or if the agent is a single program."""

    def __init__(self) -> None:
        self.processes: list[Process] = []  # with any wrapper
        self.is_lost = False
        self._list_processes: Callable[[], list[Process]] = list
        self._argument = ""
        self._session_id = ""

    def attach(
        self, list_processes: Callable[[], list[Process]], argument: str, session_id: str
    ) -> None:
        """Find it by an `argument` of its command line. Raises `OSError`."""
        self._list_processes = list_processes
        self._argument = argument
        self._session_id = session_id
        self.processes = self._find(list_processes())

    def check(self) -> bool:
        """Return whether it is lost. A new one that the adapter has started takes its place."""
        if self.is_lost or all(processes.is_alive(one.key) for one in self.processes):
            return self.is_lost
        with contextlib.suppress(OSError):
            known = {one.key for one in self.processes}
            parents = {one.ppid for one in self.processes}
            started_ticks = max(one.start_ticks for one in self.processes)
            newer = [one for one in self._list_processes() if one.start_ticks > started_ticks]
            found = [one for one in self._find(newer) if one.key not in known]
            if any(one.ppid in parents for one in found):
                self.processes = found
            else:
                self.is_lost = True
        return self.is_lost

    def kill(self) -> None:
        for process in self.processes:
            processes.send_signal(process, signal.SIGKILL)

    def _find(self, candidates: list[Process]) -> list[Process]:
        """An adapter may run a program for each session, and then names the session to it."""
        arguments = {one: processes.read_arguments(one.pid) for one in candidates}
        found = [one for one in candidates if self._argument and self._argument in arguments[one]]
        named = [one for one in found if self._session_id in " ".join(arguments[one])]
        return _drop_forks(named or found, arguments)


def _drop_forks(found: list[Process], arguments: Mapping[Process, list[str]]) -> list[Process]:
    """Until it executes a command, a fork has the command line of its older original."""
    originals: dict[tuple[str, ...], Process] = {}
    for process in sorted(found, key=lambda one: (one.start_ticks, one.pid)):
        originals.setdefault(tuple(arguments[process]), process)
    return list(originals.values())
