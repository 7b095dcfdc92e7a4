"""Kill all processes of a run: by cgroup, or by session, process group, token and ancestry.

`kill` may be called at any time. `prove_gone` is called after the leader has exited, and the leader
is reaped only after it returns.
"""

import asyncio
import contextlib
import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Protocol

from corral.core import logs
from corral.runner import helpers
from corral.runner.sandbox.temporary import TemporaryFolder
from corral.runner.supervision import cgroup as cgroups
from corral.runner.supervision import processes
from corral.runner.supervision.processes import Process
from corral.runner.supervision.recovery import end_cgroup
from corral.runner.supervision.verify_exit import (
    CLEAN_SCANS,
    SCAN_PAUSE_FIRST_S,
    Marks,
    Scanner,
)

_log = logs.get("cowboy.runner")


class Containment(Protocol):
    """Tracks one run's processes from the fork until its leader is reaped."""

    @property
    def group(self) -> str:
        """As in the protocol: ``pgid:<number>`` or ``cgroup:<path>``."""

    def list_processes(self) -> list[Process]:
        """Return the run's live processes. Raises `OSError`."""

    def kill(self) -> None:
        """SIGKILL the leader and every process that can be reached immediately."""

    async def prove_gone(self) -> None:
        """Kill the run's processes until none is left."""

    def release(self) -> None:
        """Stop tracking the leader, which is about to be reaped."""


class GroupContainment:
    def __init__(self, leader: int, start_ticks: int, token: str, scanner: Scanner) -> None:
        self._marks = Marks(token, leader, start_ticks)
        self._scanner = scanner
        scanner.add(self._marks)

    @property
    def group(self) -> str:
        return f"pgid:{self._marks.leader}"

    def list_processes(self) -> list[Process]:
        return self._scanner.list_processes(self._marks)

    def kill(self) -> None:
        kill_leader(self._marks.leader)
        kill_group(self._marks.leader)

    async def prove_gone(self) -> None:
        await self._scanner.prove_gone(self._marks)

    def release(self) -> None:
        self._scanner.discard(self._marks)


class Strays:
    """Finds processes that moved themselves out of their run's cgroup, as their uid permits.

    Once the cgroup is killed, the topmost of them is a child of the runner, which adopts orphans. A
    stray is any child that is no leader, no helper, and in no run's cgroup.
    """

    def __init__(self) -> None:
        self._cgroups: dict[int, str] = {}  # by leader, which may not have joined it yet

    def add(self, leader: int, cgroup: str) -> None:
        self._cgroups[leader] = cgroup

    def discard(self, leader: int) -> None:
        del self._cgroups[leader]

    async def end(self) -> None:
        """Kill strays until two consecutive scans find none."""
        clean_scans = 0
        while True:
            strays = self.find()
            for process in strays:
                processes.kill(process)
            clean_scans = 0 if strays else clean_scans + 1
            if clean_scans >= CLEAN_SCANS:
                return
            await asyncio.sleep(SCAN_PAUSE_FIRST_S)

    def find(self) -> list[Process]:
        known = self._cgroups.keys() | helpers.PIDS
        others = (pid for pid in processes.children() if pid not in known)
        strays = (processes.read(pid) for pid in others)
        return [
            process
            for process in strays
            if process is not None and process.alive and not self._in_a_run(process.pid)
        ]

    def _in_a_run(self, pid: int) -> bool:
        return not cgroups.names_of(pid).isdisjoint(self._cgroups.values())


class CgroupContainment:
    def __init__(self, leader: int, path: Path, strays: Strays) -> None:
        self._leader = leader
        self._path = path
        self._strays = strays
        strays.add(leader, path.name)

    @property
    def group(self) -> str:
        return f"cgroup:{self._path}"

    def list_processes(self) -> list[Process]:
        table = processes.read_table()
        pids = set(cgroups.list_pids(self._path))
        pids.update(stray.pid for stray in self._strays.find())
        while True:  # add their descendants, which may have left the cgroup
            children = {pid for pid, process in table.items() if process.ppid in pids}
            if children <= pids:
                break
            pids |= children
        return [process for process in table.values() if process.pid in pids and process.alive]

    def kill(self) -> None:
        # The leader may not have joined yet; it does so before it reads the barrier.
        kill_leader(self._leader)
        cgroups.kill(self._path)

    async def prove_gone(self) -> None:
        await end_cgroup(self._path)
        await self._strays.end()

    def release(self) -> None:
        self._strays.discard(self._leader)


class SandboxContainment:
    """A containment that removes its sandbox's temporary files once the processes are gone."""

    def __init__(self, inner: Containment, folder: TemporaryFolder) -> None:
        self._inner = inner
        self._folder = folder
        self.group = inner.group
        self.list_processes = inner.list_processes
        self.kill = inner.kill
        self.release = inner.release

    async def prove_gone(self) -> None:
        await self._inner.prove_gone()
        await self._folder.remove_gradually()


def kill_all(containment: Containment) -> None:
    """Kill at once even the processes that have left the leader's group."""
    with contextlib.suppress(OSError):  # `prove_gone` finds them later
        for process in containment.list_processes():
            processes.kill(process)
    containment.kill()


def kill_leader(leader: int) -> None:
    """Kill the leader. It is not reaped yet, so its pid cannot have been reused."""
    with _log_refusal(leader):
        os.kill(leader, signal.SIGKILL)


def kill_group(leader: int) -> None:
    """Kill the leader's process group atomically, so that no fork escapes."""
    # ESRCH: the leader was killed before it called setsid.
    with _log_refusal(leader), contextlib.suppress(ProcessLookupError):
        os.killpg(leader, signal.SIGKILL)


@contextlib.contextmanager
def _log_refusal(leader: int) -> Iterator[None]:
    try:
        yield
    except PermissionError:
        # A setuid program cannot be killed. The run ends when it exits.
        _log.warning("kill_refused", leader=leader)
