"""Read a file in a folder that somebody else can change, without being led to another file."""

import os
import stat
from pathlib import Path


class NotRegularError(Exception):
    """The path names no regular file, or leads through a link."""


def read_regular_file(file: Path, max_bytes: int) -> tuple[bytes, os.stat_result]:
    """Return the start of a file's content, and its status. Raises `OSError` too.

    `file` must be a real path. O_PATH opens nothing, and the kernel then names the file that we
    really hold, so not even a link that appears during the call is followed to its content.
    """
    descriptor = os.open(file, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC)
    try:
        handle = Path(f"/proc/self/fd/{descriptor}")
        status = os.fstat(descriptor)
        if handle.readlink() != file or not stat.S_ISREG(status.st_mode):
            raise NotRegularError
        with handle.open("rb") as stream:
            return stream.read(min(max_bytes, status.st_size)), status
    finally:
        os.close(descriptor)
