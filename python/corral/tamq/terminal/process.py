"""Inspect processes and terminals. A process is identified by pid, start time and boot.

`None` means that the process is gone. `OSError` means that it could not be inspected.
"""

import errno
import fcntl
import os
import struct
import termios
from typing import NamedTuple

from corral.core.system import procfs
from corral.tamq.terminal.base import ProcessId

_NO_LOOK = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS})

boot_id = procfs.boot_id


class LineMode(NamedTuple):
    """The terminal's canonical mode and echo flags."""

    canonical: bool
    echo: bool


def read(pid: int) -> procfs.Stat | None:
    """Return the process with this pid, or `None` if it is gone or a zombie. Raises `OSError`."""
    stat = procfs.read_stat(pid)
    if stat is None or not stat.alive:
        return None
    return stat


def identify(pid: int) -> ProcessId | None:
    """Return the `ProcessId` of the process that currently has this pid."""
    stat = read(pid)
    return None if stat is None else ProcessId(pid, stat.start_ticks, boot_id())


def find(process: ProcessId) -> procfs.Stat | None:
    """Return this exact process, or `None` if it has exited, even if its pid was reused."""
    if process.boot_id != boot_id():
        return None
    stat = read(process.pid)
    return stat if stat is not None and stat.start_ticks == process.start_ticks else None


def command(pid: int) -> str:
    """Return the process name (at most 15 bytes), or an empty string."""
    try:
        with os.fdopen(os.open(f"/proc/{pid}/comm", os.O_RDONLY), "rb") as file:
            return file.read().decode(errors="replace").removesuffix("\n")
    except OSError:
        return ""


class Tty(NamedTuple):
    """A terminal's device number (as in `procfs.Stat`), line mode and count of unread bytes."""

    device: int
    mode: LineMode
    unread: int


def terminal_at(path: str) -> Tty | None:
    """Inspect the terminal at a path; `None` if there is none. Raises `OSError` if unsure."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_NOCTTY | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError as error:
        if error.errno in _NO_LOOK:
            raise
        return None
    try:
        unread = struct.unpack("i", fcntl.ioctl(fd, termios.FIONREAD, b"\0" * 4))[0]
        return Tty(os.fstat(fd).st_rdev, line_mode(fd), unread)
    except OSError, termios.error:
        return None
    finally:
        os.close(fd)


def line_mode(fd: int) -> LineMode:
    """Return the line mode of a terminal or pty master. Raises `termios.error` for other files."""
    flags = termios.tcgetattr(fd)[3]  # the local modes
    return LineMode(canonical=bool(flags & termios.ICANON), echo=bool(flags & termios.ECHO))
