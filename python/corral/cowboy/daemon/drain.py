"""The daemon's side of a drain: no turn starts until the runner is replaced or the lease expires.

The lease is also kept in a file, so that a daemon that is killed during a drain continues it.
"""

import asyncio
import json
from contextlib import suppress
from typing import Final

from corral.core import logs
from corral.core.control_socket import Request
from corral.core.errors import UnavailableError, UsageError
from corral.cowboy.daemon.state import DaemonState
from corral.runner.protocol.names import session_id

LEASE_MAX_S: Final = 300

_log = logs.get("cowboy.daemon")


class Drain:
    def __init__(self, daemon: DaemonState) -> None:
        """Blocking."""
        self._daemon = daemon
        self._file = daemon.settings.runtime_path(daemon.agent) / "drain.json"
        self._saving = asyncio.Lock()
        self._runner_id: str | None = None
        self._until_s = 0.0  # monotonic; after a boot, the runner has another id
        self._callers: set[str] = set()  # sessions that asked, and must not wait for each other
        with suppress(OSError, ValueError, TypeError):
            self._runner_id, until_s = json.loads(self._file.read_bytes())
            self._until_s = float(until_s)

    def is_active(self) -> bool:
        runner = self._daemon.runner
        if runner is None or self._daemon.clock.mono_s() >= self._until_s:
            return False
        # Another id means that the restart is over. None means that no runner is connected.
        return runner.runner_id in (None, self._runner_id)

    async def renew(self, request: Request) -> dict[str, object]:
        """Start no turn for `lease_s`, and count the turns that a restart would interrupt."""
        lease_s = request.get("lease_s")
        daemon = self._daemon
        if not isinstance(lease_s, int | float) or not 0 < lease_s <= LEASE_MAX_S:
            raise UsageError(f"lease_s must be a number above 0 and at most {LEASE_MAX_S}")
        if daemon.runner is None:
            return {"running": 0}
        if not daemon.runner.connected:
            raise UnavailableError("its runner is unreachable")
        if not self.is_active():
            _log.info("drain_started", agent=daemon.agent)
            self._runner_id = daemon.runner.runner_id
            self._until_s = 0.0
            self._callers = set()
        self._until_s = max(self._until_s, daemon.clock.mono_s() + lease_s)
        if caller := request.get("caller"):
            self._callers.add(str(caller))
        async with self._saving:
            await asyncio.to_thread(self._save)
        return {"running": await daemon.writer.submit(lambda _conn: self._count_running())}

    def _save(self) -> None:
        draft = self._file.with_suffix(".new")
        with suppress(OSError):  # with a full disk, the drain lasts as long as this daemon
            draft.write_text(json.dumps([self._runner_id, self._until_s]), encoding="ascii")
            draft.replace(self._file)

    def _count_running(self) -> int:
        """Runs in the writer's thread, between ticks."""
        count = 0
        for source, engine in self._daemon.engines.items():
            if not engine.loaded.is_set():
                raise UnavailableError("its ledger is not loaded")
            if engine.machine.wakes_session:  # a live session outlasts the runner
                continue
            for turn in engine.machine.turns.list_running():
                session = session_id(self._daemon.agent, source, turn.channel or b"")
                if session not in self._callers:
                    count += 1
        return count
