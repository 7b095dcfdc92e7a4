"""Fork a child that waits for one byte, the start barrier, before it executes the program.

The child closes all other descriptors before it waits, so only the runner holds the barrier's write
end. If the runner dies, the child reads end of file and exits without executing anything. The
runner has one thread, which makes it safe to run Python after the fork.
"""

import contextlib
import errno
import fcntl
import os
import resource
import signal
import struct
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NoReturn

from corral.core.system import procfs, signals
from corral.runner.supervision import cgroup as cgroups
from corral.runner.supervision import processes

GO = b"g"
_BARRIER_FD = 3
_FAILURE_FD = 4
_FIRST_FREE_FD = 5
_FAILURE = struct.Struct("!i")
# Exit statuses of a child that executed nothing. The failure pipe has the details.
_NEVER_WENT_STATUS = 0
_START_FAILED_STATUS = 127


@dataclass(slots=True)
class Child:
    """The runner's handle on a run's leader. The descriptors are non-blocking.

    The leader's pid is also its process group and session id. It is reaped only after its group is
    gone, so the kernel cannot reuse the pid.
    """

    pid: int
    start_ticks: int
    pidfd: int
    stdin: int
    stdout: int
    stderr: int
    barrier: int
    failure: int

    def close(self, name: str) -> None:
        """Close the descriptor in the named field, if it is open."""
        fd: int = getattr(self, name)
        if fd >= 0:
            setattr(self, name, -1)
            os.close(fd)

    def close_all(self) -> None:
        for name in ("stdin", "stdout", "stderr", "barrier", "failure", "pidfd"):
            self.close(name)

    def start_error(self) -> str | None:
        """Return why the exec failed, or None if it succeeded. Call after the leader exits."""
        with contextlib.suppress(BlockingIOError):
            report = os.read(self.failure, _FAILURE.size)
            if len(report) == _FAILURE.size:
                return os.strerror(_FAILURE.unpack(report)[0])
        return None


def spawn(
    command: Sequence[str],
    environment: Mapping[bytes, bytes],
    cgroup: Path | None,
    nofile_soft: int,
    cwd: Path | None = None,
) -> Child:
    """Fork a child that waits at the barrier. Raises `OSError` and then leaves nothing behind.

    ``nofile_soft`` is the program's soft limit on open descriptors.
    """
    with contextlib.ExitStack() as undo:
        stdin_r, stdin_w = _open_pipe(undo)
        stdout_r, stdout_w = _open_pipe(undo)
        stderr_r, stderr_w = _open_pipe(undo)
        barrier_r, barrier_w = _open_pipe(undo)
        failure_r, failure_w = _open_pipe(undo)
        theirs = [stdin_r, stdout_w, stderr_w, barrier_r, failure_w]  # its descriptors 0 to 4
        place = None if cgroup is None else os.fsencode(cgroup)
        # The runner's signal handlers must not run in the child.
        old_mask = signal.pthread_sigmask(signal.SIG_BLOCK, signals.list_changed_signals())
        try:
            pid = os.fork()
            if pid == 0:
                _exec_child(theirs, command, environment, place, nofile_soft, cwd)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, old_mask)
        child = _attach_to_child(pid, [stdin_w, stdout_r, stderr_r, barrier_w, failure_r])
        undo.pop_all()
    for fd in theirs:
        os.close(fd)
    return child


def reap(child: Child) -> tuple[int | None, int | None]:
    """Reap the exited leader. Return its exit status and signal, one of which is None."""
    _, status = os.waitpid(child.pid, 0)
    if os.WIFSIGNALED(status):
        return None, os.WTERMSIG(status)
    return os.WEXITSTATUS(status), None


def abandon(child: Child) -> None:
    """Kill and reap a child that is still at its barrier and has executed nothing."""
    os.kill(child.pid, signal.SIGKILL)
    reap(child)
    child.close_all()


def has_exited(child: Child) -> bool:
    """Whether the leader has exited. Does not reap it."""
    options = os.WEXITED | os.WNOHANG | os.WNOWAIT
    return os.waitid(os.P_PID, child.pid, options) is not None


def raise_nofile_limit() -> tuple[int, int]:
    """Raise the soft descriptor limit to the hard one. Return the old soft and the hard limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    return soft, hard


def _open_pipe(undo: contextlib.ExitStack) -> tuple[int, int]:
    ends = os.pipe()
    for fd in ends:
        undo.callback(os.close, fd)
    return ends


def _attach_to_child(pid: int, ours: list[int]) -> Child:
    try:
        pidfd = procfs.pidfd_open(pid)
        leader = processes.read(pid)
        if leader is None:
            raise OSError(errno.EIO, "/proc does not show a child")
        for fd in ours:
            os.set_blocking(fd, False)
    except OSError:
        os.kill(pid, signal.SIGKILL)  # not reaped yet, so the pid is not reused
        os.waitpid(pid, 0)
        raise
    stdin, stdout, stderr, barrier, failure = ours
    return Child(pid, leader.start_ticks, pidfd, stdin, stdout, stderr, barrier, failure)


def _exec_child(
    theirs: list[int],
    command: Sequence[str],
    environment: Mapping[bytes, bytes],
    cgroup: bytes | None,
    nofile_soft: int,
    cwd: Path | None,
) -> NoReturn:
    error_number = errno.EINVAL
    failure = theirs[-1]
    try:
        os.setsid()
        signals.reset_signals()
        processes.die_with_parent()  # an optimisation: the next runner kills whatever survives
        failure = _keep_only(theirs)
        _, nofile_hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (nofile_soft, nofile_hard))
        if cgroup is not None:
            cgroups.join(cgroup)
        _yield_to_oom_killer()
        if os.read(_BARRIER_FD, 1) != GO:
            os._exit(_NEVER_WENT_STATUS)
        if cwd is not None:
            os.chdir(cwd)
        os.execvpe(command[0], list(command), environment)
    except OSError as error:
        error_number = error.errno or errno.EINVAL
    finally:
        with contextlib.suppress(OSError):
            os.write(failure, _FAILURE.pack(error_number))
        os._exit(_START_FAILED_STATUS)


def _yield_to_oom_killer() -> None:
    """At a memory limit, have the kernel kill a run's process even if the runner is larger."""
    with contextlib.suppress(OSError):
        # After a fork, a file object costs dozens of copied pages.
        fd = os.open("/proc/self/oom_score_adj", os.O_WRONLY)
        try:
            os.write(fd, b"500")
        finally:
            os.close(fd)


def _keep_only(theirs: list[int]) -> int:
    """Move the pipe ends to descriptors 0-4, close all others, and return the failure pipe."""
    # Move them to high numbers first, because a pipe end may occupy another's target.
    high = [fcntl.fcntl(fd, fcntl.F_DUPFD, 64) for fd in theirs]
    for target, fd in enumerate(high):
        os.dup2(fd, target, inheritable=target < _BARRIER_FD)
    # Not closerange: without the system call, it tries every descriptor up to the limit.
    for fd in [int(name) for name in os.listdir("/proc/self/fd")]:  # noqa: PTH208
        if fd >= _FIRST_FREE_FD:
            with contextlib.suppress(OSError):  # the listing's descriptor
                os.close(fd)
    return _FAILURE_FD
