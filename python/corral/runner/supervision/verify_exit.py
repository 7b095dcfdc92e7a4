"""Verify that all processes of a run are gone, on hosts without delegated cgroups.

A process belongs to a run if it or an ancestor has the run's session, process group or environment
token. The runner adopts orphans, so all of a run's processes remain its descendants. A descendant
that belongs to no run has hidden its origin, and is killed when the next run ends.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field

from corral.core import logs
from corral.core.clock import mono_s
from corral.runner import helpers
from corral.runner.supervision import processes
from corral.runner.supervision.processes import Process
from corral.runner.tasks import report_errors

# One scan can miss a process that is being forked; two consecutive scans cannot.
CLEAN_SCANS = 2
SCAN_PAUSE_FIRST_S = 0.001
SCAN_PAUSE_MAX_S = 0.1
STUCK_WARNING_EVERY_S = 5.0

TokensOf = Callable[[int], Collection[str]]
_DESCENDANT = ""  # in a set of owners: a descendant of the runner

_log = logs.get("cowboy.runner")


@dataclass(frozen=True, slots=True)
class Marks:
    """A run's identifiers: its token, and its leader, whose pid is the session and group id."""

    token: str
    leader: int
    start_ticks: int


def find_survivors(
    table: Mapping[int, Process],
    ending: Collection[Marks],
    live: Iterable[Marks],
    own_pid: int,
    tokens_of: TokensOf,
) -> dict[str, list[Process]]:
    """Return the live processes of each run in ``ending``, by token.

    ``live`` lists all runs whose leader is not reaped yet, including ``ending``: only their ids
    cannot have been reused. ``tokens_of`` reads an environment, and is called only for processes no
    older than the oldest run in ``ending``.
    """
    alive: dict[str, list[Process]] = {marks.token: [] for marks in ending}
    oldest = min(marks.start_ticks for marks in ending)
    ownership = _Ownership(table, live, own_pid, tokens_of, oldest)
    for process in table.values():
        if process.alive and process.start_ticks >= oldest and process.pid != own_pid:
            owners = ownership.owners(process.pid)
            hidden = owners == {_DESCENDANT} and process.pid not in helpers.PIDS
            for token, processes_left in alive.items():
                if hidden or token in owners:
                    processes_left.append(process)
    return alive


class _Ownership:
    def __init__(
        self,
        table: Mapping[int, Process],
        live: Iterable[Marks],
        own_pid: int,
        tokens_of: TokensOf,
        oldest: int,
    ) -> None:
        self._table = table
        self._by_leader = {marks.leader: marks.token for marks in live}
        self._live = frozenset(self._by_leader.values())
        self._own_pid = own_pid
        self._tokens_of = tokens_of
        self._oldest = oldest
        self._known: dict[int, frozenset[str]] = {own_pid: frozenset({_DESCENDANT})}

    def owners(self, pid: int) -> frozenset[str]:
        """Tokens of the runs that the process belongs to, and `_DESCENDANT` for descendants."""
        chain = []
        while pid not in self._known:
            process = self._table.get(pid)
            # The table is not an atomic snapshot, so it may contain a cycle.
            if process is None or pid in chain:
                break
            chain.append(pid)
            pid = process.ppid
        owners = self._known.get(pid, frozenset())
        for below in reversed(chain):
            owners |= self._direct_owners(self._table[below])
            self._known[below] = owners
        return owners

    def _direct_owners(self, process: Process) -> frozenset[str]:
        numbers = {process.pid, process.session, process.pgid} & self._by_leader.keys()
        named = frozenset(self._by_leader[number] for number in numbers)
        if process.start_ticks >= self._oldest and process.alive:
            named |= self._live.intersection(self._tokens_of(process.pid))
        return named


@dataclass(slots=True)
class _Ending:
    marks: Marks
    over: asyncio.Future[None]
    clean_scans: int = 0
    warned_s: float = field(default_factory=mono_s)


class Scanner:
    """Kills leftover processes and verifies their exit. One scan serves all ending runs."""

    def __init__(self, own_pid: int) -> None:
        self._own_pid = own_pid
        self._live: dict[str, Marks] = {}
        self._ending: dict[str, _Ending] = {}
        self._scanning: asyncio.Task[None] | None = None

    def add(self, marks: Marks) -> None:
        """Track a newly forked leader."""
        self._live[marks.token] = marks

    def discard(self, marks: Marks) -> None:
        """Drop a leader that is about to be reaped, because its pid may be reused."""
        self._live.pop(marks.token, None)

    def list_processes(self, marks: Marks) -> list[Process]:
        """Return the processes that `prove_gone` would kill now. Raises `OSError`."""
        table = processes.read_table()
        live = self._live.values()
        survivors = find_survivors(table, [marks], live, self._own_pid, processes.read_tokens)
        return survivors[marks.token]

    async def prove_gone(self, marks: Marks) -> None:
        """Kill the run's processes until two consecutive scans find none."""
        ending = _Ending(marks, asyncio.get_running_loop().create_future())
        self._ending[marks.token] = ending
        if self._scanning is None or self._scanning.done():
            self._scanning = report_errors(asyncio.create_task(self._scan_until_idle()))
        await ending.over

    async def _scan_until_idle(self) -> None:
        delay_s = SCAN_PAUSE_FIRST_S
        while self._ending:
            clean = self._scan()
            delay_s = SCAN_PAUSE_FIRST_S if clean else min(delay_s * 2, SCAN_PAUSE_MAX_S)
            if self._ending:
                await asyncio.sleep(delay_s)

    def _scan(self) -> bool:
        """Scan all processes once. Return True if no ending run has any left."""
        ending = [entry.marks for entry in self._ending.values()]
        try:
            table = processes.read_table()
            left = find_survivors(
                table, ending, self._live.values(), self._own_pid, processes.read_tokens
            )
        except OSError as error:
            _log.warning("scan_failed", error=error.strerror)
            left = {marks.token: [] for marks in ending}
            for entry in self._ending.values():
                entry.clean_scans = -1  # `_kill_survivors` adds 1, and this scan must not count
        for token, alive in left.items():
            self._kill_survivors(self._ending[token], alive)
        return not any(left.values())

    def _kill_survivors(self, entry: _Ending, alive: list[Process]) -> None:
        for process in alive:
            processes.kill(process)
        entry.clean_scans = 0 if alive else entry.clean_scans + 1
        if entry.clean_scans >= CLEAN_SCANS:
            del self._ending[entry.marks.token]
            entry.over.set_result(None)
        elif alive and mono_s() - entry.warned_s > STUCK_WARNING_EVERY_S:
            entry.warned_s = mono_s()
            _log.warning("run_not_gone", leader=entry.marks.leader, pids=[p.pid for p in alive])
