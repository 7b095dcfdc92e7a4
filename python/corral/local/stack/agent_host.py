"""Run Redis, cowboy and a gateway for one agent behind the local bridge.

They share one persistent directory. The gateway uses the agent's source `a2a`.
"""

import json
import sys
from pathlib import Path
from typing import Any, Final

from corral.cowboy.config import parse_sources
from corral.local.stack.cowboy import DAEMON, REDIS, RUNNER, Deployment, Options
from corral.local.stack.gateway import GATEWAY, SOURCE, Front
from corral.local.stack.operator_env import leave_only, operator_variables
from corral.local.stack.own_agent import OwnAgent

AGENT_NAME: Final = "scout"
PROCESSES: Final = (REDIS, RUNNER, DAEMON, GATEWAY)


class GatewaySide:
    """A context manager that starts all of the agent's services. `base` may be reused."""

    def __init__(self, base: Path, own: OwnAgent | None = None) -> None:
        base.mkdir(parents=True, exist_ok=True, mode=0o700)
        edit = _serve_rooms if own else _use_uppercase_agent
        options = Options(agent=AGENT_NAME, base=base, sweep=False, edit=edit, own=own)
        self.deployment = Deployment(options)
        self.deployment.keep = True
        leave_only(AGENT_NAME, self.deployment.topology)
        self.supervisor = self.deployment.supervisor
        description = "Your agent." if own else "Answers in capitals."
        self.front = Front(self.deployment, base, {AGENT_NAME: description})
        self.supervisor.add(self.front.service())

    def variables(self) -> dict[str, str]:
        """Return the operator's environment for `corral-gateway` and `cowboy`.

        It has no secrets.
        """
        return {**self.front.variables(), **operator_variables(self.deployment)}

    def read_prompt_limit(self) -> int:
        """Return the size of the largest message that the agent accepts, in bytes."""
        sources = parse_sources(json.dumps(self.deployment.topology.sources[AGENT_NAME])).sources
        return sources[SOURCE].content_limit_bytes

    async def start(self, timeout_s: float) -> None:
        """Start the services in order, each once the previous one is ready."""
        await self.deployment.__aenter__()
        await self.deployment.start(RUNNER, DAEMON, GATEWAY, timeout_s=timeout_s)

    async def stop(self) -> None:
        """Stop the running services, even after a partial start."""
        await self.supervisor.stop(GATEWAY, DAEMON, RUNNER)
        await self.deployment.__aexit__(None, None, None)


def _serve_rooms(sources: dict[str, Any]) -> None:
    sources["sources"][SOURCE] |= {"progress": True, "late_output": True, "schedule_tool": True}


def _use_uppercase_agent(sources: dict[str, Any]) -> None:
    code = Path(__file__).parents[1] / "agents" / "uppercase.py"
    sources["sources"][SOURCE]["runner"] = {
        "kind": "exec",
        "command": [sys.executable, "-S", "-E", "-I", str(code)],
        "turn_timeout_s": 3_600,
    }
