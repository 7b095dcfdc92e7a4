"""Read and kill processes through /proc, identified by pid and start time."""

import contextlib
import ctypes
import os
import re
import signal
from enum import Enum, auto

from corral.core.system import procfs
from corral.runner.protocol.plan import TOKEN_VARIABLE
from corral.runner.supervision import process_table

_READ_BYTES = 128 * 1024
_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36
_LIBC = ctypes.CDLL(None, use_errno=True)
_TOKEN = re.compile(rb"(?:^|\0)" + TOKEN_VARIABLE + rb"=([0-9a-f]+)(?=\0|$)")
_INTERACTIVE_SHELL = re.compile(
    rb"(?:[^\0]*/)?-?(?:a|ba|da|k|z|fi)?sh\0(?:(?:--[a-z-]+|-[ils]+)\0)*"
)

boot_id = procfs.boot_id

Key = process_table.Key
Process = process_table.Process
list_ancestors = process_table.list_ancestors


class Reaction(Enum):
    """What a process does at SIGTERM."""

    DIES = auto()
    HANDLES = auto()
    IGNORES = auto()


def parse_stat(text: bytes) -> Process:
    """Parse one line of /proc/PID/stat."""
    return _from_stat(procfs.parse_stat(text))


def read(pid: int) -> Process | None:
    """The process with this pid now, or None."""
    stat = procfs.read_stat(pid)
    return None if stat is None else _from_stat(stat)


def is_alive(key: Key) -> bool:
    process = read(key[0])
    return process is not None and process.alive and process.key == key  # pids are reused


def _from_stat(stat: procfs.Stat) -> Process:
    return Process(
        stat.pid,
        stat.ppid,
        stat.pgid,
        stat.session,
        stat.start_ticks,
        stat.alive,
        stat.kernel_thread,
    )


def read_table() -> dict[int, Process]:
    """Return all visible processes by pid. Raises `OSError` if /proc cannot be read."""
    processes = (read(int(name)) for name in os.listdir("/proc") if name.isdecimal())  # noqa: PTH208
    return {process.pid: process for process in processes if process is not None}


def read_tokens(pid: int) -> frozenset[str]:
    """Return the run tokens in the process's initial environment; empty if it is unreadable."""
    environment = _read_environment(f"/proc/{pid}") or _environment_of_threads(pid)
    return frozenset(match.decode() for match in _TOKEN.findall(environment))


def in_exec(process: Process) -> bool:
    """Whether the process may be inside execve, where its environment cannot be seen yet.

    A program that was started without any environment looks the same for its whole life.
    """
    if not process.alive or process.of_kernel:
        return False
    try:
        return not _read_file(f"/proc/{process.pid}/environ")
    except FileNotFoundError, ProcessLookupError, PermissionError:
        return False


def read_arguments(pid: int) -> list[str]:
    """Return the process's command line; empty if it is unreadable."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):
        return _read_file(f"/proc/{pid}/cmdline").decode(errors="replace").rstrip("\0").split("\0")
    return []


def is_interactive_shell(pid: int) -> bool:
    """Whether the process is a shell that takes its commands from its input."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):
        return _INTERACTIVE_SHELL.fullmatch(_read_file(f"/proc/{pid}/cmdline")) is not None
    return False


def read_reaction(pid: int) -> Reaction:
    try:
        lines = _read_file(f"/proc/{pid}/status").splitlines()
    except FileNotFoundError, ProcessLookupError, PermissionError:
        return Reaction.DIES
    status = {words[0]: words[-1] for words in map(bytes.split, lines) if words}

    def has_signal(mask: bytes, number: signal.Signals = signal.SIGTERM) -> bool:
        bits = int(status.get(mask, b"0"), 16)
        return bool(bits & (1 << (number - 1)))

    if has_signal(b"SigIgn:") or is_interactive_shell(pid):  # its handler does nothing
        return Reaction.IGNORES
    # A program that waits for SIGTERM blocks it. But a shell blocks every signal, even SIGSEGV,
    # for the moment in which it starts a command.
    is_waiting = has_signal(b"SigBlk:") and not has_signal(b"SigBlk:", signal.SIGSEGV)
    if has_signal(b"SigCgt:") or is_waiting:
        return Reaction.HANDLES
    is_init = status.get(b"NSpid:") == b"1"  # of a namespace; the kernel drops the signal
    return Reaction.IGNORES if is_init else Reaction.DIES


def kill(process: Process) -> bool:
    """SIGKILL exactly this process. Return False if permission is denied."""
    return send_signal(process, signal.SIGKILL)


def send_signal(process: Process, number: int) -> bool:
    """Signal exactly this process. Return False if permission is denied.

    If the pid has been reused, the new process is left alone.
    """
    try:
        pidfd = procfs.pidfd_open(process.pid)
    except ProcessLookupError:
        return True
    try:
        now = read(process.pid)
        if now is not None and now.start_ticks == process.start_ticks:
            procfs.pidfd_send_signal(pidfd, number)
    except ProcessLookupError:
        pass
    except PermissionError:
        return False
    finally:
        os.close(pidfd)
    return True


def children() -> list[int]:
    """Pids of this process's children, zombies included."""
    own = os.getpid()
    try:
        listed = _read_file(f"/proc/self/task/{own}/children")
    except FileNotFoundError:  # a kernel without this file
        return [process.pid for process in read_table().values() if process.ppid == own]
    return [int(pid) for pid in listed.split()]


def adopt_orphans() -> None:
    """Become a subreaper: orphaned descendants become children of this process, not of init."""
    _prctl(_PR_SET_CHILD_SUBREAPER, 1)


def die_with_parent() -> None:
    """Request SIGKILL when the parent dies. Executing a setuid program clears the request."""
    _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)


def _prctl(option: int, value: int) -> None:
    if _LIBC.prctl(option, value, 0, 0, 0) != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"prctl: {os.strerror(number)}")


def _read_environment(task: str) -> bytes:
    """Return the environment; empty for a kernel thread, an exited task, or without permission."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):
        return _read_file(f"{task}/environ")
    return b""


def _environment_of_threads(pid: int) -> bytes:
    """Read the other threads' environment, which outlasts an exited main thread."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        threads = os.listdir(f"/proc/{pid}/task")  # noqa: PTH208
        others = (f"/proc/{pid}/task/{name}" for name in threads if int(name) != pid)
        return b"\0".join(_read_environment(task) for task in others)
    return b""


def _read_file(path: str) -> bytes:
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        parts = []
        while part := os.read(fd, _READ_BYTES):
            parts.append(part)
        return b"".join(parts)
    finally:
        os.close(fd)
