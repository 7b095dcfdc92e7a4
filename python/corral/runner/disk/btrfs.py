"""The space that btrfs has promised to writers. `statvfs` calls it free until they are flushed."""

import fcntl
import os
import uuid
from pathlib import Path
from typing import Final

FS_INFO_REQUEST: Final = 0x8400941F  # BTRFS_IOC_FS_INFO, which needs no privilege
FS_INFO_BYTES: Final = 1024
# Data passes these in reverse order, so a flush between two reads counts nothing twice.
PENDING_COUNTERS: Final = ("bytes_reserved", "bytes_may_use")


def find_counters(folder: Path) -> Path | None:
    """Return the sysfs directory of the folder's data space, or None if it is not on btrfs."""
    info = bytearray(FS_INFO_BYTES)
    try:
        descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.ioctl(descriptor, FS_INFO_REQUEST, info)
        finally:
            os.close(descriptor)
    except OSError:
        return None
    fsid = uuid.UUID(bytes=bytes(info[16:32]))
    for kind in ("data", "mixed"):
        counters = Path(f"/sys/fs/btrfs/{fsid}/allocation/{kind}")
        if all(os.access(counters / name, os.R_OK) for name in PENDING_COUNTERS):
            return counters
    return None


def measure_pending(counters: Path) -> int:
    """Return the bytes before any compression. Raises `OSError`."""
    return sum(int((counters / name).read_text()) for name in PENDING_COUNTERS)
