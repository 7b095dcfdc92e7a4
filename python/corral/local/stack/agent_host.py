"""Run Redis, cowboy and a gateway for the agents behind the local bridge.

They share one persistent directory. The gateway uses each agent's source `a2a`.
"""

import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from corral.local.stack.cowboy import DAEMON, REDIS, RUNNER, AgentStack, Options
from corral.local.stack.gateway import GATEWAY, SOURCE, Front
from corral.local.stack.operator_env import leave_only, operator_variables
from corral.local.stack.own_agent import OwnAgent

AGENT_NAME: Final = "scout"
PROCESSES: Final = (REDIS, RUNNER, DAEMON, GATEWAY)
# Fewer wake-ups while nothing happens. Neither delays a message.
IDLE_BLOCK_MS: Final = 10_000
IDLE_REDIS: Final = {"hz": "2"}


class GatewaySide:
    """Starts the agents' services. `base` may be reused. Without an agent, the demo's runs."""

    def __init__(
        self,
        base: Path,
        own: OwnAgent | None = None,
        agents: Mapping[str, OwnAgent] | None = None,
        settings: Mapping[str, Any] | None = None,
        top: Path | None = None,
    ) -> None:
        base.mkdir(parents=True, exist_ok=True, mode=0o700)
        self.own_agents = dict(agents or {})
        if own:
            self.own_agents[AGENT_NAME] = own
        edit = self._serve_rooms if self.own_agents else _use_uppercase_agent
        options = Options(
            AGENT_NAME,
            base=base,
            top=top,
            sweep=False,
            edit=edit,
            agents=self.own_agents,
            settings=IDLE_REDIS,
        )
        self.deployment = AgentStack(options)
        self.deployment.keep = True
        first, *others = self.deployment.agents
        leave_only(first, self.deployment.topology, *others)
        self.supervisor = self.deployment.supervisor
        description = "Your agent." if self.own_agents else "Answers in capitals."
        descriptions = dict.fromkeys(self.deployment.agents, description)
        self.front = Front(self.deployment, base, descriptions, settings)
        self.supervisor.add(self.front.service())

    def _serve_rooms(self, sources: dict[str, Any]) -> None:
        for source in sources["sources"].values():
            source.setdefault("block_ms", IDLE_BLOCK_MS)
        sources["sources"][SOURCE] |= {"progress": True, "late_output": True, "schedule_tool": True}
        sources["sources"][SOURCE] |= self.own_agents[sources["agent"]].source

    def variables(self) -> dict[str, str]:
        """Return the operator's environment for `corral-gateway` and `cowboy`.

        It has no secrets.
        """
        return {**self.front.variables(), **operator_variables(self.deployment)}

    async def start(self, timeout_s: float) -> None:
        """Start the services in order, each once the previous one is ready."""
        await self.deployment.__aenter__()
        names = self.deployment.name_processes(RUNNER, DAEMON)
        await self.deployment.start(*names, GATEWAY, timeout_s=timeout_s)

    async def stop(self) -> None:
        """Stop the running services, even after a partial start."""
        await self.supervisor.stop(GATEWAY, *self.deployment.name_processes(DAEMON, RUNNER))
        await self.deployment.__aexit__(None, None, None)


def _use_uppercase_agent(sources: dict[str, Any]) -> None:
    code = Path(__file__).parents[1] / "agents" / "uppercase.py"
    sources["sources"][SOURCE]["runner"] = {
        "kind": "exec",
        "command": [sys.executable, "-S", "-E", "-I", str(code)],
        "turn_timeout_s": 3_600,
    }
