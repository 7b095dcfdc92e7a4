"""A process as /proc describes it, and its place among the others. No I/O."""

from collections.abc import Mapping
from typing import NamedTuple

Key = tuple[int, int]  # pid and start time


class Process(NamedTuple):
    """One process. ``start_ticks`` counts from boot, and ``alive`` is false for a zombie.

    A process whose main thread has exited looks like a zombie, but is alive while others run.
    ``session`` is 0 if the session leader is outside this PID namespace, as in a container.
    """

    pid: int
    ppid: int
    pgid: int
    session: int
    start_ticks: int
    alive: bool
    of_kernel: bool = False

    @property
    def key(self) -> Key:
        return self.pid, self.start_ticks


Table = Mapping[int, Process]  # by pid


def list_ancestors(process: Process, table: Table) -> list[Process]:
    """Return the nearest first. The table is no atomic snapshot, so it may contain a cycle."""
    ancestors: list[Process] = []
    parent = table.get(process.ppid)
    while parent and parent not in ancestors:
        ancestors.append(parent)
        parent = table.get(parent.ppid)
    return ancestors
