"""Release 0.3's view of the commands that an agent has left running. The runner does not use it."""

import contextlib
import os

from corral.runner.acp.work.request_processes import RequestProcesses
from corral.runner.supervision import processes
from corral.runner.supervision.recovery import find_leftovers
from corral.runner.supervision.store import RunRecord

ProcessKey = processes.Key


class Background:
    """Create it before the first prompt: what runs then is part of the agent itself."""

    def __init__(self, record: RunRecord) -> None:
        self._commands: list[processes.Process] = []
        self.processes = RequestProcesses()
        self.processes.attach(
            lambda: find_leftovers(
                processes.read_table(), [record], os.getpid(), processes.read_tokens
            )
        )

    def is_running(self) -> bool:
        """Whether a command from the last `scan` is still alive."""
        return any(processes.is_alive(command.key) for command in self._commands)

    def scan(self) -> bool:
        """Return whether commands are running."""
        with contextlib.suppress(OSError):
            self._commands = list(self.processes.read_commands().values())
        return bool(self._commands)
