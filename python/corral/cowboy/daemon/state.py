"""The daemon state that its handlers and metrics may use."""

from typing import Protocol

from corral.core.clock import SystemClock
from corral.core.notify import Notifier
from corral.core.sqlite import SqliteWriter
from corral.cowboy.daemon.runner_client import RunnerClient
from corral.cowboy.engine.engine import Engine
from corral.cowboy.engine.session import Session
from corral.cowboy.settings import CowboySettings, RedisEndpoint


class LedgerState(Protocol):
    """Enough to look up and change turns."""

    agent: str
    settings: CowboySettings
    clock: SystemClock
    engines: dict[str, Engine]


class DaemonState(LedgerState, Protocol):
    """Adds the connections, for health reports."""

    uuid: str
    endpoint: RedisEndpoint
    writer: SqliteWriter
    notifier: Notifier
    sessions: dict[str, Session]
    runner: RunnerClient | None

    def clock_step_s(self) -> float: ...


class SourceMetrics(Protocol):
    """Current metric values by source name."""

    def figures(self, name: str) -> dict[str, float]: ...
    def states(self, name: str) -> dict[str, int]: ...
