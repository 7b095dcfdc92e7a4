"""Decide whether a turn that the runner's shutdown interrupts may be retried by itself."""

import math

from corral.core.clock import mono_s
from corral.core.failures.kinds import RetryObstacle
from corral.runner.supervision import reboots
from corral.runner.supervision.reboots import Shutdown


class CommandHistory:
    """What an agent's commands say about its part in a shutdown."""

    def __init__(self) -> None:
        self._latest_s = -math.inf
        self._named: set[Shutdown] = set()

    def add(self, command: str) -> None:
        self._latest_s = mono_s()
        if reboots.names_reboot(command):
            self._named.add(Shutdown.REBOOT)
        if reboots.names_switch(command):
            self._named.add(Shutdown.SWITCH)

    def find_obstacle(self, shutdown: Shutdown, *, is_sandboxed: bool) -> RetryObstacle | None:
        """The retry of a task that has rebooted or switched the machine could do that again."""
        if shutdown is Shutdown.UNPLANNED:
            return RetryObstacle.SHUTDOWN
        if shutdown is Shutdown.RESTART:
            return None
        if shutdown is Shutdown.REBOOT:
            obstacle = RetryObstacle.REBOOT
            suspect_s = reboots.SUSPECT_S
        else:
            obstacle = RetryObstacle.SHUTDOWN
            suspect_s = reboots.SWITCH_SUSPECT_S
        is_able = not is_sandboxed and reboots.is_administrator()
        is_suspect = is_able and mono_s() - self._latest_s < suspect_s
        return obstacle if is_suspect or shutdown in self._named else None
