"""Have the kernel kill a whole process group when the runner dies.

The parent-death signal reaches only an adapter. The program behind it would go on with its turn,
and run calls that nobody records.
"""

import fcntl
import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def tether_group(pgid: int) -> Iterator[None]:
    """The group is also killed when the block ends. Raises `OSError`.

    Closing one end of a pipe signals the owner of the other. The kernel holds the group itself,
    not its number, so a reused id cannot cause a wrong kill.
    """
    ends = os.pipe()
    try:
        for fd in ends:  # either may be closed first
            fcntl.fcntl(fd, fcntl.F_SETOWN, -pgid)
            fcntl.fcntl(fd, fcntl.F_SETSIG, signal.SIGKILL)
            fcntl.fcntl(fd, fcntl.F_SETFL, os.O_ASYNC)
        yield
    finally:
        for fd in ends:
            os.close(fd)
