"""The free space of one file system, and a ballast file that keeps some of it for the stores."""

import contextlib
import os
from pathlib import Path
from typing import Final, NamedTuple

from corral.runner.disk import btrfs

MIB: Final = 1024**2
RESERVE_MAX_BYTES: Final = 256 * MIB
RESERVE_SHARE: Final = 0.2
BYTES_PER_INODE: Final = 16 * 1024  # what a free inode counts as
BALLAST_MAX_BYTES: Final = 32 * MIB
STORES_NEED_BYTES: Final = 20 * MIB  # PostgreSQL's log grows by 16 MiB at a time


class Space(NamedTuple):
    """One reading of a disk, in which the ballast counts as free."""

    free_bytes: int
    room_bytes: int  # less than `free_bytes` if the inodes will run out first
    reserve_bytes: int

    @property
    def is_low(self) -> bool:
        return self.room_bytes < self.reserve_bytes


class Disk:
    """The file system of a folder, which need not exist yet. Methods raise `OSError`.

    A command can fill a disk between two readings. Releasing the ballast then lets the stores go
    on. The file has no name, so a kill leaves nothing behind.
    """

    def __init__(self, folder: Path) -> None:
        folder = folder.absolute()
        self._folder = next(path for path in (folder, *folder.parents) if path.exists())
        self.device = self._folder.stat().st_dev
        self._btrfs_counters = btrfs.find_counters(self._folder)
        self._ballast: int | None = None

    def measure(self) -> Space:
        stat = os.statvfs(self._folder)
        free_bytes = stat.f_bavail * stat.f_frsize
        if self._btrfs_counters:
            free_bytes = max(0, free_bytes - btrfs.measure_pending(self._btrfs_counters))
        free_bytes += self._measure_ballast()
        room_bytes = free_bytes
        size_bytes = stat.f_blocks * stat.f_frsize
        if stat.f_files:  # btrfs has no fixed number
            room_bytes = min(room_bytes, stat.f_favail * BYTES_PER_INODE)
            size_bytes = min(size_bytes, stat.f_files * BYTES_PER_INODE)
        reserve_bytes = min(RESERVE_MAX_BYTES, int(size_bytes * RESERVE_SHARE))
        return Space(free_bytes, room_bytes, reserve_bytes)

    def fit_ballast(self, space: Space) -> None:
        """Hold as much as leaves the stores what they need."""
        wanted_bytes = min(BALLAST_MAX_BYTES, space.free_bytes - STORES_NEED_BYTES)
        if wanted_bytes < MIB:
            self.release_ballast()
        elif abs(wanted_bytes - self._measure_ballast()) >= MIB:
            with contextlib.suppress(OSError):  # not every file system has unnamed files
                if self._ballast is None:
                    self._ballast = os.open(self._folder, os.O_TMPFILE | os.O_RDWR, 0o600)
                os.posix_fallocate(self._ballast, 0, wanted_bytes)
                os.ftruncate(self._ballast, wanted_bytes)

    def release_ballast(self) -> None:
        if self._ballast is not None:
            os.close(self._ballast)
            self._ballast = None

    def _measure_ballast(self) -> int:
        return 0 if self._ballast is None else os.fstat(self._ballast).st_size
