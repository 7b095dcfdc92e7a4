"""Find the work that has taken a disk's space. Linux has no such account, so there are three signs.

1. Files that the work has open on that disk have grown, even deleted ones.
2. Its write counters match the loss, and the loss ends while all work is paused.
3. The disk loses room whenever this work runs alone. Empty files show in no counter.

The first two count only for work that has also written in the latest step of the loss.
"""

import asyncio
import contextlib
import os
import random
import signal
import stat
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Protocol

from corral.core.clock import mono_s
from corral.runner.disk.space import MIB, Disk, Space
from corral.runner.supervision import processes
from corral.runner.supervision.processes import Process
from corral.runner.supervision.termination import SUSPEND_SCANS_MAX

WRITTEN_MIN_BYTES: Final = MIB
LOSS_MIN_SHARE: Final = 0.3  # other agents' work may have caused the rest
COUNTED_MAX_FACTOR: Final = 4  # a counter far above the loss counts pipes or other disks
POLL_S: Final = 0.002
SLOT_S: Final = 0.05
SLOW_ROUND_S: Final = 1.0  # of a second trial, for work that rests between its writes
TRIAL_ROUNDS: Final = 6
NOISY_ROUNDS_MAX: Final = 1  # in which the disk loses room although all work is paused


class Work(Protocol):
    """Processes that are stopped together. It is hashable, and equal while it is the same work."""

    def list_processes(self) -> list[Process]:
        """Raises `OSError`."""

    def stop(self, reason: str) -> None:
        """Kill it without a grace period, and tell its person."""


@dataclass
class Writes:
    """What some processes and their reaped children have written so far."""

    sent_bytes: int = 0  # to anything, including pipes
    stored_bytes: int = 0  # to any block device
    open_files: dict[int, int] = field(default_factory=dict)  # bytes on the disk, by inode


class Period:
    """The time since one reading of the disk. Methods raise `OSError`."""

    def __init__(self, disk: Disk, works: Collection[Work]) -> None:
        self._disk = disk
        self._before: dict[Work, Writes] = {}
        self.follow(works)
        self.start: Space = disk.measure()
        self.start_s = mono_s()

    def follow(self, works: Collection[Work]) -> None:
        """Count new work's writes from now on, and drop the work that has ended."""
        self._before = {work: self._before.get(work) or self._read(work) for work in works}

    def find_by_files(self) -> list[Work]:
        amounts = {
            work: _measure_growth(before, self._read(work)) for work, before in self._before.items()
        }
        return self._select_largest(amounts)

    def find_by_counters(self) -> list[Work]:
        limit_bytes = self._measure_loss() * COUNTED_MAX_FACTOR
        stored = {}
        sent = {}
        for work, before in self._before.items():
            now = self._read(work)
            if (amount := now.stored_bytes - before.stored_bytes) <= limit_bytes:
                stored[work] = amount
            if (amount := now.sent_bytes - before.sent_bytes) <= limit_bytes:
                sent[work] = amount
        if self._has_block_device:
            return self._select_largest(stored)
        return self._select_largest(stored) or self._select_largest(sent)

    def select_active(self, works: Collection[Work]) -> list[Work]:
        """Return those of the works that have written enough to have a part in the loss."""
        least_bytes = min(WRITTEN_MIN_BYTES, self._measure_loss() * LOSS_MIN_SHARE)
        active = []
        for work in works:
            before = self._before[work]
            now = self._read(work)
            amount = now.stored_bytes - before.stored_bytes
            if not self._has_block_device:
                amount = max(amount, now.sent_bytes - before.sent_bytes)
            if max(amount, _measure_growth(before, now)) >= max(1, least_bytes):
                active.append(work)
        return active

    @property
    def _has_block_device(self) -> bool:
        return os.major(self._disk.device) != 0

    def _select_largest(self, amounts: Mapping[Work, int]) -> list[Work]:
        """Return the largest writers, if together they explain the loss."""
        least_bytes = max(WRITTEN_MIN_BYTES, max(amounts.values(), default=0) // 2)
        largest = [work for work, amount in amounts.items() if amount >= least_bytes]
        lost_bytes = self._measure_loss()
        explained_bytes = sum(amounts[work] for work in largest)
        if lost_bytes < WRITTEN_MIN_BYTES or explained_bytes < lost_bytes * LOSS_MIN_SHARE:
            return []
        return largest

    def _measure_loss(self) -> int:
        return self.start.free_bytes - self._disk.measure().free_bytes

    def _read(self, work: Work) -> Writes:
        writes = Writes()
        for process in work.list_processes():
            folder = Path(f"/proc/{process.pid}")
            with contextlib.suppress(OSError):  # it has exited, or hides itself
                lines = (folder / "io").read_text().splitlines()
                counters = {name: int(value) for name, value in map(str.split, lines)}
                writes.sent_bytes += counters["wchar:"]
                writes.stored_bytes += counters["write_bytes:"] - counters["cancelled_write_bytes:"]
                writes.open_files.update(_list_open_files(folder, self._disk.device))
        return writes


def _measure_growth(before: Writes, now: Writes) -> int:
    """Return how much a work has added to its open files."""
    grown_bytes = sum(
        max(0, size - before.open_files.get(inode, 0)) for inode, size in now.open_files.items()
    )
    # It may only have opened a large file, or share one with the real writer.
    return min(grown_bytes, now.sent_bytes - before.sent_bytes)


def _list_open_files(process: Path, device: int) -> Iterator[tuple[int, int]]:
    """Yield the inode and the used bytes of each file that is open for writing."""
    for link in (process / "fd").iterdir():
        with contextlib.suppress(OSError):
            if link.lstat().st_mode & stat.S_IWUSR and (file := link.stat()).st_dev == device:
                yield file.st_ino, file.st_blocks * 512


class Pause:
    """The work that is suspended while its writes are examined."""

    def __init__(self) -> None:
        self._suspended: dict[Work, list[Process]] = {}

    def suspend(self, work: Work) -> None:
        """Scan again, because a process may fork before it is suspended. Raises `OSError`."""
        known = self._suspended.setdefault(work, [])
        for _ in range(SUSPEND_SCANS_MAX):
            new = [process for process in work.list_processes() if process not in known]
            if not new:
                return
            for process in sorted(new, key=lambda one: one.start_ticks):
                known.append(process)
                processes.send_signal(process, signal.SIGSTOP)

    @contextlib.contextmanager
    def lift(self, work: Work) -> Iterator[None]:
        """Let the work run. Afterwards its known processes stop first, as a scan takes time."""
        self._resume(work)
        yield
        for process in self._suspended[work]:
            processes.send_signal(process, signal.SIGSTOP)
        self.suspend(work)

    def _resume(self, work: Work) -> None:
        """Children go first, so that no shell finds its job stopped."""
        for process in reversed(self._suspended[work]):
            processes.send_signal(process, signal.SIGCONT)

    def close(self) -> None:
        for work in self._suspended:
            self._resume(work)


async def find_fillers(
    disk: Disk, period: Period, step: Period, works: Collection[Work], pause: Pause
) -> list[Work]:
    """Return the work that is causing the period's loss. All of it must be suspended."""
    if found := step.select_active(period.find_by_files()):
        return found
    if found := step.select_active(period.find_by_counters()):
        for _ in range(NOISY_ROUNDS_MAX + 1):
            if not await _loses_room(disk, SLOT_S):
                return found
    if found := await _find_by_trial(disk, works, pause, SLOT_S):
        return found
    return await _find_by_trial(disk, works, pause, SLOW_ROUND_S / (len(works) + 1))


async def _find_by_trial(
    disk: Disk, works: Collection[Work], pause: Pause, slot_s: float
) -> list[Work]:
    """The order is random, because another agent's runner may hold its trial at the same time."""
    trial = Period(disk, works)
    suspects = list(works)
    noisy_rounds = 0
    for _ in range(TRIAL_ROUNDS):
        disk.fit_ballast(disk.measure())  # a full disk loses nothing, and would clear everyone
        slots = [None, *suspects]
        random.shuffle(slots)
        for work in slots:
            if work is None:
                if await _loses_room(disk, slot_s):
                    noisy_rounds += 1
                continue
            room_bytes = disk.measure().room_bytes
            with pause.lift(work):
                await _loses_room(disk, slot_s)
            await asyncio.sleep(POLL_S)  # for its last write to end
            if disk.measure().room_bytes >= room_bytes:
                suspects.remove(work)
        if found := trial.find_by_files():
            return found
        if not suspects or noisy_rounds > NOISY_ROUNDS_MAX:
            return []
    return suspects


async def _loses_room(disk: Disk, within_s: float) -> bool:
    room_bytes = disk.measure().room_bytes
    deadline_s = mono_s() + within_s
    while mono_s() < deadline_s:
        await asyncio.sleep(POLL_S)
        if disk.measure().room_bytes < room_bytes:
            return True
    return False
