"""End trees of processes with SIGTERM, and with SIGKILL after a grace period.

A tree ends from its leaves up. A parent that cannot handle SIGTERM stays suspended until its
descendants have exited. Otherwise a shell would go on to its next command, and the death of a
sandbox or a terminal would cut short the cleanup inside it.
"""

import asyncio
import contextlib
import signal
from collections.abc import Callable, Collection, Iterator

from corral.core.clock import mono_s
from corral.runner.supervision import processes
from corral.runner.supervision.processes import Process, Reaction
from corral.runner.supervision.verify_exit import CLEAN_SCANS

TERM_GRACE_S = 3.0
KILL_WAIT_S = 1.0
SCAN_PAUSE_S = 0.02
SUSPEND_SCANS_MAX = 8  # a process that refuses signals can fork for ever

Find = Callable[[], list[Process]]


@contextlib.contextmanager
def suspend(targets: Collection[Process]) -> Iterator[None]:
    try:
        _signal_all(targets, signal.SIGSTOP)
        yield
    finally:
        _signal_all(targets, signal.SIGCONT)


async def terminate(find: Find) -> list[Process]:
    """End the live processes that `find` returns, and return those that survive even SIGKILL.

    What a signal handler starts gets no SIGTERM. Raises `OSError` if /proc cannot be read.
    """
    suspended: dict[processes.Key, Process] = {}
    try:
        # Scan again, because a process may fork before it is suspended.
        for _ in range(SUSPEND_SCANS_MAX):
            new = [process for process in find() if process.key not in suspended]
            if not new:
                break
            suspended |= {process.key: process for process in new}
            _signal_all(new, signal.SIGSTOP)
        if not suspended:
            return []
        await _send_sigterm(find, suspended)
    finally:
        _signal_all(suspended.values(), signal.SIGKILL)  # never leave one suspended
    return await _kill(find)


async def _send_sigterm(find: Find, suspended: dict[processes.Key, Process]) -> None:
    """Signal and resume each process in its turn, until all are gone or the time is up."""
    reactions = {key: processes.read_reaction(process.pid) for key, process in suspended.items()}
    # An orphan still counts for its former ancestors.
    table = {process.pid: process for process in suspended.values()}
    deadline_s = mono_s() + TERM_GRACE_S
    while True:
        alive = find()
        if not alive or mono_s() >= deadline_s:
            return
        table = {process.pid: process for process in alive} | table
        parents: set[int] = set()
        for process in alive:
            ancestors = processes.list_ancestors(table[process.pid], table)
            parents.update(ancestor.pid for ancestor in ancestors)
        due = [
            process
            for key, process in suspended.items()
            if reactions[key] is Reaction.HANDLES or process.pid not in parents
        ]
        _signal_all(due, signal.SIGTERM)
        for process in due:
            del suspended[process.key]
            is_deaf = reactions[process.key] is Reaction.IGNORES
            processes.send_signal(process, signal.SIGKILL if is_deaf else signal.SIGCONT)
        await asyncio.sleep(SCAN_PAUSE_S)


async def _kill(find: Find) -> list[Process]:
    """Send SIGKILL until none is left, and return the survivors after `KILL_WAIT_S`."""
    deadline_s = mono_s() + KILL_WAIT_S
    clean_scans = 0
    while clean_scans < CLEAN_SCANS:
        alive = find()
        if alive and mono_s() >= deadline_s:
            return alive
        _signal_all(alive, signal.SIGKILL)
        clean_scans = 0 if alive else clean_scans + 1
        await asyncio.sleep(SCAN_PAUSE_S if alive else 0)
    return []


def _signal_all(targets: Collection[Process], number: signal.Signals) -> None:
    for process in targets:
        processes.send_signal(process, number)
