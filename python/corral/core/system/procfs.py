"""Read process status from /proc, and watch or signal a process through a pidfd."""

import contextlib
import functools
import os
import signal
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from corral.core.errors import UnavailableError

if TYPE_CHECKING:
    import ctypes

_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
_STAT_MAX_BYTES: Final = 4096
_DEAD_STATES: Final = frozenset({b"Z", b"X", b"x"})
_PF_KTHREAD: Final = 0x00200000  # include/linux/sched.h
# These system calls have the same numbers on every architecture except Alpha and MIPS.
_SYS_PIDFD_SEND_SIGNAL: Final = 424
_SYS_PIDFD_OPEN: Final = 434


class Stat(NamedTuple):
    """Fields of /proc/PID/stat. Pids are reused: identify a process by pid and `start_ticks`."""

    pid: int
    ppid: int
    pgid: int
    session: int
    tty: int
    foreground: int
    start_ticks: int
    alive: bool
    kernel_thread: bool


def parse_stat(text: bytes) -> Stat:
    """Parse one line of /proc/PID/stat. The command name may contain spaces and parentheses."""
    # `fields[0]` is the state, which is field 3 in proc(5).
    fields = text[text.rindex(b")") + 2 :].split(None, 20)
    pid = int(text[: text.index(b" ")])
    ppid, pgid, session, tty, foreground, flags = map(int, fields[1:7])
    state = fields[0]
    threads = fields[17]
    start_ticks = int(fields[19])
    # A process whose main thread has exited looks like a zombie while its other threads run.
    alive = state not in _DEAD_STATES or int(threads) > 1
    kernel_thread = bool(flags & _PF_KTHREAD)
    return Stat(pid, ppid, pgid, session, tty, foreground, start_ticks, alive, kernel_thread)


def read_stat(pid: int) -> Stat | None:
    """Return a process's status, or None if it does not exist.

    An `OSError` (no free descriptor, for example) means that the process may well be alive.
    """
    try:
        text = _read(f"/proc/{pid}/stat")
    except FileNotFoundError, ProcessLookupError:
        return None
    return parse_stat(text) if text else None


@functools.cache
def boot_id() -> str:
    """Return the id of this boot. Raises `UnavailableError` if /proc hides it."""
    try:
        return _read(_BOOT_ID).decode("ascii").strip()
    except (FileNotFoundError, PermissionError) as error:
        raise UnavailableError(
            f"{_BOOT_ID}: {error.strerror}", hint="mount all of /proc (systemd: ProcSubset=all)"
        ) from error


def _read(path: str | Path) -> bytes:
    """Read a small file in /proc without blocking, so that the event loop may call this."""
    fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        return os.read(fd, _STAT_MAX_BYTES)
    finally:
        os.close(fd)


def pidfd_open(pid: int) -> int:
    """`os.pidfd_open`, also on Pythons built with old kernel headers, such as conda-forge's."""
    if hasattr(os, "pidfd_open"):
        return os.pidfd_open(pid)
    return _syscall(_SYS_PIDFD_OPEN, pid, 0)


def pidfd_send_signal(pidfd: int, number: int) -> None:
    """`signal.pidfd_send_signal`, with the same fallback as `pidfd_open`."""
    if hasattr(signal, "pidfd_send_signal"):
        signal.pidfd_send_signal(pidfd, number)
    else:
        _syscall(_SYS_PIDFD_SEND_SIGNAL, pidfd, number, 0, 0)


@functools.cache
def _load_libc() -> ctypes.CDLL:
    import ctypes

    return ctypes.CDLL(None, use_errno=True)


def _syscall(*arguments: int) -> int:
    import ctypes

    result: int = _load_libc().syscall(*map(ctypes.c_long, arguments))
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return result


def list_listeners() -> list[tuple[int, int]]:
    """Return the port and the inode of each listening TCP socket."""
    listeners = []
    for name in ("tcp", "tcp6"):
        with contextlib.suppress(FileNotFoundError):  # no IPv6
            for line in Path("/proc/net", name).read_text(encoding="ascii").splitlines():
                fields = line.split()
                if fields[3] == "0A":  # TCP_LISTEN
                    port = fields[1].rpartition(":")[2]
                    listeners.append((int(port, 16), int(fields[9])))
    return listeners
