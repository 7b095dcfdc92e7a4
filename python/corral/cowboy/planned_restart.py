"""Before a planned restart, stop new starts and wait for running turns. See `daemon/drain.py`."""

import os
import re
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from corral.core.clock import mono_s
from corral.core.control_socket import ask
from corral.core.errors import CorralError
from corral.core.system.procfs import read_stat

WAIT_MAX_S: Final = 300
POLL_S: Final = 0.5
REQUEST_TIMEOUT_S: Final = 5.0
LEASE_S: Final = 15  # turns start again this long after the caller has died
FINAL_LEASE_S: Final = 120  # a switch installs the boot loader before it stops the runner
UNREACHABLE_MAX_S: Final = 15.0  # for a killed daemon to come back


@dataclass
class _Daemon:
    agent: str
    socket: Path
    caller: str | None
    reached_at_s: float
    error: CorralError | None = None
    running: int = 0

    @property
    def is_busy(self) -> bool:
        """Whether to keep waiting: turns are running, or the daemon may still come back."""
        if self.error is not None:
            return mono_s() < self.reached_at_s + UNREACHABLE_MAX_S
        return self.running > 0

    def poll(self, lease_s: float) -> None:
        """Renew the drain lease, and note the number of running turns."""
        request = {"op": "drain", "lease_s": lease_s, "caller": self.caller}
        try:
            self.running = int(ask(self.socket, request, REQUEST_TIMEOUT_S)["running"])
        except CorralError as error:
            self.error = error
        else:
            self.error = None
            self.reached_at_s = mono_s()


def drain_agents(
    sockets: Mapping[str, Path], report: Callable[[str], None], hint: str = ""
) -> None:
    """Return when no agent has a running turn, or after `WAIT_MAX_S`. Restart their runners then.

    `sockets` has each agent's control socket, which a stopped daemon has removed. `hint` follows
    the waiting message.
    """
    caller = _find_calling_session()
    deadline_s = mono_s() + WAIT_MAX_S
    daemons = [
        _Daemon(agent, socket, caller, mono_s())
        for agent, socket in sockets.items()
        if os.access(socket, os.F_OK)
    ]
    if busy := _poll_all(daemons, LEASE_S):
        report(f"waiting up to {WAIT_MAX_S // 60} minutes for the turns of {', '.join(busy)} …")
        if hint:
            report(hint)
    while busy and mono_s() < deadline_s:
        time.sleep(POLL_S)
        busy = _poll_all(daemons, LEASE_S)
    _poll_all(daemons, FINAL_LEASE_S)
    for daemon in daemons:
        if daemon.error is not None:
            report(f"cannot wait for {daemon.agent}: {daemon.error.message}")
        elif daemon.running:
            report(f"the restart interrupts {daemon.running} of {daemon.agent}'s turns")


def _poll_all(daemons: list[_Daemon], lease_s: float) -> list[str]:
    """Return the busy agents. A daemon that hangs must not let the others' leases expire."""
    with ThreadPoolExecutor(len(daemons) or 1) as pool:
        list(pool.map(lambda daemon: daemon.poll(lease_s), daemons))
    return [daemon.agent for daemon in daemons if daemon.is_busy]


def _find_calling_session() -> str | None:
    """Return the session whose agent runs this command, even with a cleared environment."""
    pid = os.getpid()
    with suppress(OSError):
        while stat := read_stat(pid):
            with suppress(PermissionError):
                variables = b"\0" + Path(f"/proc/{pid}/environ").read_bytes()
                if match := re.search(rb"\0CORRAL_SESSION_ID=(\w+)", variables):
                    return match[1].decode()
            pid = stat.ppid
    return None
