"""Run a program that dies with its parent: `tether.py PARENT_PID - PROGRAM ARG…`.

The parent-death signal survives `execve`, so the program keeps the pid that the supervisor sees. A
hook between fork and exec would be unsafe in a process with threads. Pass `UID:GID` instead of `-`
to drop root.
"""

import ctypes
import os
import signal
import sys

PR_SET_PDEATHSIG = 1
SAME_USER = "-"


def tethered(argv: list[str], user: tuple[int, int] | None = None) -> list[str]:
    """Return a command line that runs `argv` and dies with the calling process.

    The kernel ties it to the starting thread, so that thread must be long-lived. `user` is the uid
    and gid to run as, which only root may set.
    """
    who = SAME_USER if user is None else f"{user[0]}:{user[1]}"
    return [sys.executable, "-S", "-E", __file__, str(os.getpid()), who, *argv]


def main(argv: list[str]) -> None:
    """Request SIGKILL on the parent's death, then execute the program."""
    parent = int(argv[1])
    who = argv[2]
    program = argv[3:]
    if who != SAME_USER:  # first, because changing the user clears the request
        uid, gid = (int(part) for part in who.split(":"))
        os.setgroups([])
        os.setgid(gid)
        os.setuid(uid)
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), "prctl(PR_SET_PDEATHSIG)")
    if os.getppid() != parent:  # the parent died before the request took effect
        sys.exit(1)
    os.execvp(program[0], program)


if __name__ == "__main__":
    main(sys.argv)
