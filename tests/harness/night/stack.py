"""The deployment that nights share: the whole chain, the model, an agent and two people."""

import asyncio
import contextlib
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import asyncpg

from corral.cowboy import presets
from corral.local.servers.tether import tethered
from corral.local.servers.wait import until_true
from corral.local.stack.cowboy import RUNNER
from corral.local.stack.gateway import SOURCE
from corral.runner.protocol.restart_lock import announce_restart
from corral.runner.supervision import processes
from tests.harness.agents.lab import SUBSCRIPTION, AgentLab, find_acp_command
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.chain.stack import PATIENCE_S, VERBS, ChainStack
from tests.harness.night.stub_adapter import PROGRAM_ARGUMENTS
from tests.lint.repository import ROOT

MODEL = "tests.harness.night.model"
STUB = "tests.harness.night.stub_adapter"
ADAPTERS = {STUB, "claude-agent-acp", "codex-acp"}
JOBS_MAX = 16  # the bridge's `concurrency`
VICTIMS = {"kill everything": list(VERBS)} | {f"kill {name}": [name] for name in VERBS}


class NightStack(ChainStack):
    """A chain for `jobs` nights at once. Without a `lab`, its agent is the stub."""

    def __init__(self, agent: str, jobs: int, lab: AgentLab | None) -> None:
        self.agent = agent
        self.nights_max = jobs
        self.lab = lab
        super().__init__()
        if lab:
            service = self.supervisor(RUNNER).services[RUNNER]
            service.directory = lab.work
            channels = {"COWBOY_CHANNELS_DIR": str(lab.root / "channels")}
            service.environment = {**service.environment, **channels}

    @property
    def model_folder(self) -> Path:
        return (self.lab.root if self.lab else self.base) / "model"

    def _configure_agent(self) -> dict[str, Any]:
        if self.lab is None:
            command = [sys.executable, "-Sm", STUB, str(self.model_folder)]
            return {"kind": "acp", "command": command, "environment": {"PYTHONPATH": str(ROOT)}}
        variables = (*SUBSCRIPTION, "TZ=UTC", "CLAUDE_CODE_MAX_RETRIES=0")
        return presets.load()[self.agent].runner.model_dump() | {
            "command": self.lab.command("env", *variables, *find_acp_command(self.agent)),
            "environment": {"TZ": "UTC"},
            "permissions": "allow",
        }

    def _edit(self, sources: dict[str, Any]) -> None:
        # So that a night seldom loses its idle process to another.
        room = {"processes_max": 2 * self.nights_max, "background_max": 256}
        self.runner = self._configure_agent() | room | {"auto_continue": True}
        super()._edit(sources)
        sources["sources"][SOURCE] |= {
            "late_output": True,
            "turns_concurrent_max": JOBS_MAX,
            "trim_interval_ms": 5_000,
        }

    async def _enter(self) -> None:
        if self.lab is None:
            await self._start_model()
        await super()._enter()
        self.guest = await self._closing.enter_async_context(await self.bridge.person("guest"))
        pool = asyncpg.create_pool(self.bridge.postgres.dsn("bridge"), min_size=1, max_size=2)
        self.pool = await self._closing.enter_async_context(pool)
        self._closing.callback(asyncio.create_task(self._follow_rooms()).cancel)

    async def _start_model(self) -> None:
        self.model_folder.mkdir()
        argv = tethered([sys.executable, "-m", MODEL, str(self.model_folder), "0"])
        variables = {"PYTHONPATH": f"{ROOT / 'python'}:{ROOT}"}
        with (self.model_folder / "stderr").open("w") as log:
            model = self._closing.enter_context(subprocess.Popen(argv, env=variables, stderr=log))
        self._closing.callback(model.kill)
        await until_true((self.model_folder / "requests.jsonl").exists, PATIENCE_S, "the model")

    async def _follow_rooms(self) -> None:
        while True:
            await self.person.sync()

    async def take_down(self, kill: str) -> list[str]:
        """Apply a plan's shared kill, and return its victims."""
        victims = VICTIMS.get(kill, [RUNNER])
        if kill == "restart":
            with announce_restart(one.parent for one in self.base.glob("far/**/runner.sock")):
                await self.stop(RUNNER)
        else:
            await asyncio.gather(*map(self.kill, victims))
        return victims

    def read_lineage(self, folder: Path) -> list[int]:
        """Return the ancestors of a night's latest command."""
        return [int(pid) for pid in (folder / "lineage").read_text().split()]

    def kill_agent(self, kill: str, lineage: list[int]) -> bool:
        """Kill the adapter among a command's ancestors, or its program. False if it is gone."""
        table = processes.read_table()

        def list_below(pid: int, words: set[str]) -> list[processes.Process]:
            return [
                process
                for process in table.values()
                if table[pid] in processes.list_ancestors(process, table)
                and words & {Path(word).name for word in processes.read_arguments(process.pid)}
            ]

        runner = self.supervisor(RUNNER).services[RUNNER].process
        adapters = [one for one in list_below(runner.pid, ADAPTERS) if one.pid in lineage]
        victims = sorted(adapters, key=lambda one: lineage.index(one.pid))[:1]
        if victims and kill == "kill program":
            victims = list_below(victims[0].pid, set(PROGRAM_ARGUMENTS.values()))
        for victim in victims:
            processes.send_signal(victim, signal.SIGKILL)
        return bool(victims)


@contextlib.asynccontextmanager
async def open_stack(agent: str, jobs: int) -> AsyncIterator[NightStack]:
    """Run the deployment with `stub`, or with the real `claude` or `codex`."""
    ready_to_start()
    with contextlib.nullcontext() if agent == "stub" else AgentLab(model=MODEL) as lab:
        if lab:
            with (lab.home / ".codex/config.toml").open("a") as config:
                for kind in ("request", "stream"):
                    config.write(f"model_providers.scripted.{kind}_max_retries = 0\n")
        async with NightStack(agent, jobs, lab) as stack:
            yield stack
