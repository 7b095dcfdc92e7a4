"""Supervise QEMU for an external test driver: `keeper RUN_PID PROGRAM ARG…`.

That driver starts VMs from short-lived threads. The parent-death signal fires when the parent
thread exits, so it cannot tie QEMU to the driver. QEMU is tied to this process instead. The driver
signals it as it would signal QEMU, and it exits if the driver or the run does.
"""

import os
import select
import signal
import subprocess
import sys

from corral.core.system import procfs
from corral.local.servers.tether import tethered


def main(argv: list[str]) -> int:
    """The program's exit status. The program ends when this process, its parent or the run does."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    try:
        watched = [procfs.pidfd_open(pid) for pid in (int(argv[1]), os.getppid())]
    except ProcessLookupError:
        return 1
    with subprocess.Popen(tethered(argv[2:])) as program:
        select.select([procfs.pidfd_open(program.pid), *watched], [], [])
        program.kill()  # does nothing to one that has ended
    return exit_status(program.returncode)


def exit_status(returncode: int) -> int:
    """What a shell says of a process that ended so: 128 and the number of a signal."""
    return returncode if returncode >= 0 else 128 - returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv))
