"""Watch the free space while agents work, and stop the work that uses up the reserve.

A low disk alone stops nothing. It must also have lost a quarter of what it had left.
"""

import asyncio
import contextlib
from collections.abc import Callable
from pathlib import Path
from typing import Final

from corral.core import logs
from corral.core.clock import mono_s
from corral.core.diagnosis.findings import BRIEF_FAULT_S, Finding, fault
from corral.core.text import storable
from corral.runner.disk.space import MIB, Disk, Space
from corral.runner.disk.writers import WRITTEN_MIN_BYTES, Pause, Period, Work, find_fillers
from corral.runner.tasks import report_errors

WRITE_MAX_BYTES_PER_S: Final = 4096 * MIB  # the next reading is due before that could matter
INTERVAL_MIN_S: Final = 0.01
INTERVAL_MAX_S: Final = 1.0
LOSS_SHARE: Final = 0.25
LOSS_MIN_BYTES: Final = 2 * MIB
STEP_MAX_S: Final = 1.0
CANCEL_DELAY_S: Final = 0.05  # so that a paused agent finds the cancel before it goes on
REASON: Final = (
    "its work was filling the disk; before you retry, ask it to delete what is not needed"
)

_log = logs.get("cowboy.runner")


class DiskWatch:
    """The watch over the disk of `folder`. It runs from `wake` until `list_work` is empty."""

    def __init__(self, folder: Path, list_work: Callable[[], list[Work]]) -> None:
        self._folder = folder
        self._list_work = list_work
        self._task: asyncio.Task[None] | None = None
        self._period: Period | None = None
        self._step: Period | None = None  # the period's latest part
        self._faults: list[Finding] = []
        self._faults_until_s = 0.0

    def wake(self) -> None:
        if self._task is None or self._task.done():
            self._task = report_errors(asyncio.create_task(self._watch()))

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def list_faults(self) -> list[Finding]:
        return self._faults if mono_s() < self._faults_until_s else []

    async def _watch(self) -> None:
        try:
            disk = Disk(self._folder)
        except OSError:
            return  # the run reports an unusable folder
        try:
            while works := self._list_work():
                delay_s = INTERVAL_MAX_S
                with contextlib.suppress(OSError):  # as without a free descriptor
                    delay_s = await self._check(disk, works)
                await asyncio.sleep(delay_s)
        finally:
            self._period = None
            self._step = None
            disk.release_ballast()

    async def _check(self, disk: Disk, works: list[Work]) -> float:
        """Return the time until the next check."""
        space = disk.measure()
        safe_s = (space.room_bytes - space.reserve_bytes) / WRITE_MAX_BYTES_PER_S
        has_no_size = not space.reserve_bytes
        if safe_s > INTERVAL_MAX_S or has_no_size:
            self._period = None
            disk.release_ballast()
            return INTERVAL_MAX_S

        period = self._period
        step = self._step
        if period is None or step is None or _has_lost_much(space, period.start):  # room was freed
            self._begin_period(disk, works)
        elif not _has_lost_much(period.start, space):
            period.follow(works)
            step.follow(works)
            if _has_ended(step, space):
                self._step = Period(disk, works)
        elif space.is_low:
            await self._stop_fillers(disk, period, step, works)
        else:
            self._begin_period(disk, works)
        # Space that went meanwhile must not cost the ballast before its writer is stopped.
        disk.fit_ballast(space)
        return max(INTERVAL_MIN_S, safe_s)

    def _begin_period(self, disk: Disk, works: list[Work]) -> None:
        self._period = Period(disk, works)
        self._step = self._period

    async def _stop_fillers(
        self, disk: Disk, period: Period, step: Period, works: list[Work]
    ) -> None:
        with contextlib.closing(Pause()) as pause:
            for work in works:
                pause.suspend(work)
            period.follow(works)
            step.follow(works)
            fillers = await find_fillers(disk, period, step, works, pause)
            self._period = None
            if not fillers:
                self._begin_period(disk, works)
                return
            self._record_stop(disk.measure())
            disk.release_ballast()
            for work in fillers:
                work.stop(REASON)
            await asyncio.sleep(CANCEL_DELAY_S)

    def _record_stop(self, space: Space) -> None:
        _log.warning("disk_filler_stopped", free_bytes=space.free_bytes)
        text = storable(f"work that was filling the disk of {self._folder} was stopped")
        hint = "its sender was told; have the agent delete what is not needed, or add space"
        self._faults = [fault("disk use", "disk_filler_stopped", text, hint)]
        self._faults_until_s = mono_s() + BRIEF_FAULT_S


def _has_ended(step: Period, space: Space) -> bool:
    """A step is so short that the work which has written in it is still writing."""
    changed_bytes = abs(step.start.room_bytes - space.room_bytes)
    return changed_bytes >= WRITTEN_MIN_BYTES or mono_s() - step.start_s >= STEP_MAX_S


def _has_lost_much(before: Space, after: Space) -> bool:
    lost_bytes = before.room_bytes - after.room_bytes
    return lost_bytes >= max(LOSS_MIN_BYTES, before.room_bytes * LOSS_SHARE)
