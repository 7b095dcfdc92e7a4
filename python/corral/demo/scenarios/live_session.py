"""The demo's second agent, `pilot`: a live session that replies from a terminal.

It has its own daemon and runner. TAMQ wakes the session under `tamq run`, which replies with
`cowboy reply`. The daemon, runner and session are all killed. The source uses `on_interrupt =
"resume"`, so a killed session's turn goes to the next session.
"""

import asyncio
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Self

import redis

from corral.demo.checker.evidence import Effect, TurnRow
from corral.demo.checker.ledger import copy_ledger, read_effects, read_ledger
from corral.demo.checker.mentions import LIVE
from corral.demo.checker.wakes import ACKNOWLEDGED
from corral.demo.deployment import Deployment
from corral.demo.scenarios.pacing import Runs
from corral.demo.scenarios.wakes import socket_in
from corral.local.agents.reply_session import JOURNAL
from corral.local.servers import wait
from corral.local.servers.supervisor import Service, Supervisor, left_behind
from corral.local.stack.cowboy import DAEMON, RUNNER, plain_launch
from corral.local.stack.gateway import SOURCE
from corral.runner.runs.wake import CLIENT_ID
from corral.tamq.client import AsyncClient
from corral.tamq.errors import TamqError

REPO: Final = "helm"  # must match examples/demo.nix
PILOT_RUNNER: Final = f"{LIVE} {RUNNER}"
PILOT_DAEMON: Final = f"{LIVE} {DAEMON}"
PILOT_SESSION: Final = f"{LIVE} session"
PROCESSES: Final = (PILOT_RUNNER, PILOT_DAEMON, PILOT_SESSION)
QUIET_S: Final = 20.0
END_S: Final = 30.0


def woken_in(folder: str) -> Callable[[Path, dict[str, Any]], None]:
    """Point the agent's sources at the TAMQ in this folder."""

    def edit(base: Path, sources: dict[str, Any]) -> None:
        sources["sources"][SOURCE]["runner"]["socket"] = str(socket_in(base / folder))

    return edit


@dataclass(frozen=True)
class Left:
    """The scenario's evidence: turns, session journals and problems."""

    turns: list[TurnRow]
    effects: list[Effect]
    trouble: list[str]


class Pilot:
    """Provides the pilot's processes to a supervisor. `tamq` is the environment of TAMQ commands.

    As an async context manager, it waits on exit until the session's program has ended.
    """

    def __init__(self, deployment: Deployment, tamq: Mapping[str, str]) -> None:
        self.deployment = deployment
        self.journal = deployment.base / "pilot.jsonl"
        self.runs = Runs(self.journal, LIVE, SOURCE)
        self.client = AsyncClient(Path(tamq["TAMQ_SOCKET"]))
        topology = deployment.topology
        self._session = {
            **tamq,
            JOURNAL: str(self.journal),
            "COWBOY_CONFIG_DIR": str(topology.config_dir),
            "COWBOY_RUNTIME_DIR": str(topology.runtime_dir),
        }

    def services(self) -> list[Service]:
        """Return the services in start order, as in `PROCESSES`."""
        module = [sys.executable, "-P", "-m"]
        program = [*module, "corral.local.agents.reply_session", self._session["TAMQ_SOCKET"]]
        line = [*module, "corral.tamq.main", "run", "--repo", REPO, "--max-attempts", "9"]
        session = Service(
            PILOT_SESSION,
            lambda _: [*line, "--", *program],
            self._session,
            self.deployment.base,
            self._registered,
        )
        return [*self.deployment.cowboy(LIVE, plain_launch(LIVE), f"{LIVE} "), session]

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        """Wait for the session's program, which gets SIGHUP when `tamq run` stops."""
        marker = f"{JOURNAL}={self.journal}"
        await wait.until_true(lambda: not left_behind(marker), END_S, "the session to exit")

    async def _registered(self) -> bool:
        with suppress(TamqError):
            endpoints = (await self.client.request({"op": "endpoints"}))["endpoints"]
            return any(endpoint["repos"] == [REPO] for endpoint in endpoints)
        return False

    def is_busy(self) -> bool:
        """Whether a session has started a turn whose reply is not confirmed yet."""
        effects = read_effects(self.journal)
        started = {effect.turn for effect in effects if effect.ev == "start"}
        confirmed = {effect.turn for effect in effects if effect.ev in {"taken", "refused"}}
        return bool(started - confirmed)

    # ------------------------------------------------------------ results

    async def left(self, supervisor: Supervisor, *, finished: bool = True) -> Left:
        """Stop the pilot's daemon and runner, and return its evidence.

        After a finished run, wait until the pilot is idle first.
        """
        errors = []
        try:
            if finished:
                await wait.until_async(self.is_idle, QUIET_S, f"{LIVE} to become idle")
        except wait.WaitTimeoutError as error:
            errors.append(str(error))
        await supervisor.stop(PILOT_DAEMON, PILOT_RUNNER)
        ledger = self.deployment.topology.ledger(LIVE)
        copy = await asyncio.to_thread(copy_ledger, ledger, self.deployment.base / "copy" / LIVE)
        rows, _, faults = await asyncio.to_thread(read_ledger, copy)
        effects = await asyncio.to_thread(read_effects, self.journal)
        return Left(rows, effects, [*errors, *faults])

    async def is_idle(self) -> bool:
        """Whether its streams are drained, no turn is open and no wake is pending."""
        with suppress(redis.RedisError, OSError, TamqError):
            request = {"op": "history", "client_id": CLIENT_ID, "limit": 100}
            wakes = (await self.client.request(request))["messages"]
            return (
                all(wake["state"] == ACKNOWLEDGED for wake in wakes)
                and not any(await self.deployment.state_of(SOURCE, LIVE))
                and await self.deployment.no_open_turns(LIVE)
            )
        return False
