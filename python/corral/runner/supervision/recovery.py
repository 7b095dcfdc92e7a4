"""Kill the processes that a previous runner left behind.

A recorded pid may have been reused. A session or process group is therefore killed only if it still
contains the original leader or a process with the run's token.
"""

import asyncio
import os
from collections.abc import Collection, Mapping
from pathlib import Path

from corral.core import logs
from corral.core.backoff import Backoff
from corral.core.clock import mono_s
from corral.core.crashpoints import crashpoint, register
from corral.runner.supervision import cgroup as cgroups
from corral.runner.supervision import processes
from corral.runner.supervision.cgroup import CgroupRoot
from corral.runner.supervision.processes import Process
from corral.runner.supervision.store import RecordPhase, RecordStore, RunRecord
from corral.runner.supervision.verify_exit import (
    CLEAN_SCANS,
    STUCK_WARNING_EVERY_S,
    TokensOf,
)

RECOVER_BEFORE = register("runner.recover.before", "records are read, nothing is killed yet")
RECOVER_KILLED = register("runner.recover.killed", "old runs are gone, their records are not")

# After this long without a visible environment, a process is assumed to have none.
EXEC_MAX_S = 0.1

_log = logs.get("cowboy.runner")


async def recover(store: RecordStore, boot: str, cgroup_root: CgroupRoot | None) -> dict[str, int]:
    """Kill all recorded runs, and return the turn and attempt of those that never started.

    Returns only after all their processes have exited. Raises `StorageError` for a bad record.
    """
    records = store.load()
    crashpoint(RECOVER_BEFORE)
    of_this_boot = [record for record in records if record.boot == boot]
    groups = {Path(record.cgroup) for record in of_this_boot if record.cgroup is not None}
    if cgroup_root is not None:
        cgroup_root.sweep()
        groups.update(cgroup_root.existing())
    await _kill_until_gone([record for record in of_this_boot if record.pid], groups)
    crashpoint(RECOVER_KILLED)
    for record in records:
        _log.info("run_ended_by_restart", turn_id=record.turn, phase=record.phase.value)
        store.remove(record)
    prepared = [record for record in of_this_boot if record.phase is RecordPhase.PREPARED]
    return {record.turn: record.attempt for record in prepared}


async def _kill_until_gone(records: Collection[RunRecord], groups: Collection[Path]) -> None:
    backoff = Backoff(initial_s=0.001, max_s=0.1, jitter=0.0)
    unreadable = _UnreadableProcesses()
    clean_scans = 0
    warned_s = mono_s()
    while records and clean_scans < CLEAN_SCANS:
        table = processes.read_table()
        left = find_leftovers(table, records, os.getpid(), processes.read_tokens)
        for process in left:
            processes.kill(process)
        settled = unreadable.all_settled(table, min(record.start_ticks for record in records))
        clean_scans = clean_scans + 1 if settled and not left else 0
        if left and mono_s() - warned_s > STUCK_WARNING_EVERY_S:
            warned_s = mono_s()
            _log.warning("old_run_not_gone", pids=[process.pid for process in left])
        await asyncio.sleep(backoff.next_s())
    for group in sorted(groups):
        await end_cgroup(group)


class _UnreadableProcesses:
    """Young processes without a visible environment: inside execve, or started without one."""

    def __init__(self) -> None:
        self._since_s: dict[tuple[int, int], float] = {}

    def all_settled(self, table: Mapping[int, Process], oldest_ticks: int) -> bool:
        """Whether all such processes have lacked an environment for longer than an execve takes."""
        now_s = mono_s()
        self._since_s = {
            process.key: self._since_s.get(process.key, now_s)
            for process in table.values()
            if process.start_ticks >= oldest_ticks and processes.in_exec(process)
        }
        return all(now_s - since_s >= EXEC_MAX_S for since_s in self._since_s.values())


async def end_cgroup(path: Path) -> None:
    """Kill the cgroup, wait until it is empty, and remove it."""
    backoff = Backoff(initial_s=0.0005, max_s=0.1, jitter=0.0)
    warned_s = mono_s()
    while True:
        cgroups.kill(path)
        if not cgroups.is_populated(path) and cgroups.try_remove(path):
            return
        if mono_s() - warned_s > STUCK_WARNING_EVERY_S:
            warned_s = mono_s()
            _log.warning("cgroup_not_gone", cgroup=str(path))
        await asyncio.sleep(backoff.next_s())


def find_leftovers(
    table: Mapping[int, Process],
    records: Collection[RunRecord],
    own_pid: int,
    tokens_of: TokensOf,
) -> list[Process]:
    """Return the live processes of the recorded runs, including descendants.

    A matching session or group id counts only if that id still belongs to the run.
    """
    oldest = min((record.start_ticks for record in records), default=0)
    young = [process for process in table.values() if process.start_ticks >= oldest]
    tokens = {process.pid: tokens_of(process.pid) for process in young if process.alive}
    members: set[int] = set()
    for record in records:
        members |= _find_members(young, record, tokens)

    # Add their descendants.
    children: dict[int, list[int]] = {}
    for process in young:
        children.setdefault(process.ppid, []).append(process.pid)
    below = list(members)
    while below:
        new = set(children.get(below.pop(), ())) - members
        members |= new
        below.extend(new)
    return [table[pid] for pid in sorted(members) if table[pid].alive and pid != own_pid]


def _find_members(
    young: Collection[Process], record: RunRecord, tokens: Mapping[int, Collection[str]]
) -> set[int]:
    """Return the pids with the run's token, its leader, and its session and group."""
    marked = {process.pid for process in young if record.token in tokens.get(process.pid, ())}
    leader = {
        process.pid
        for process in young
        if process.pid == record.pid and process.start_ticks == record.start_ticks
    }
    group = {process.pid for process in young if record.pid in {process.session, process.pgid}}
    members = marked | leader
    if leader or group & marked:  # otherwise the id may have been reused
        members |= group
    return members
