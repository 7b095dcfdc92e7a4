"""Inject external faults: SIGKILL, a temporary SIGSTOP, and the kill of a hung process."""

import time
from dataclasses import dataclass
from typing import Literal

from corral.local.servers import wait
from corral.local.servers.supervisor import Supervisor

What = Literal["kill", "pause", "stall"]


@dataclass(frozen=True)
class Fault:
    """A fault injected into processes, `at_s` seconds into the workload.

    `pause` stops them for `for_s` seconds. `stall` stops them and kills them after `for_s`, so that
    requests sent meanwhile never get a response.
    """

    at_s: float
    what: What
    processes: tuple[str, ...]
    for_s: float = 0.0

    def __str__(self) -> str:
        lasting = f" for {self.for_s:.2f} s" if self.for_s else ""
        return f"{self.at_s:.2f} s: {self.what} {'+'.join(self.processes)}{lasting}"


async def inject(supervisor: Supervisor, fault: Fault, start_s: float) -> None:
    """Wait until the fault is due, then inject it."""
    await wait.at(start_s + fault.at_s)
    if fault.what == "kill":
        for name in fault.processes:
            supervisor.kill(name)
        return
    stopped = [name for name in fault.processes if supervisor.pause(name)]
    await wait.at(time.monotonic() + fault.for_s)
    for name in stopped:
        if not supervisor.services[name].paused:
            continue  # it was killed by something else meanwhile
        if fault.what == "stall":
            supervisor.kill(name, "stalled")
        else:
            supervisor.resume(name)
