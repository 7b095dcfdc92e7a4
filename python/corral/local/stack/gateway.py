"""Configure and start the gateway of a local deployment."""

import asyncio
import json
import os
import secrets
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

from corral.core.chat.commands import HANDOFF, PROJECT, TAKEBACK, AgentKind
from corral.core.files import describe_loss
from corral.core.http import probe
from corral.cowboy.config import AcpRunner, ExecRunner, Runner, parse_sources
from corral.local.servers import config_files
from corral.local.servers.redis import check_socket_path, write_private
from corral.local.servers.supervisor import Service
from corral.local.stack.cowboy import AgentStack
from corral.local.stack.topology import base_environment
from corral.runner.vendors.registry import find_handoff_program
from corral.runner.vendors.system_prompt import is_chat_agent

GATEWAY: Final = "gateway"
CLIENT: Final = "bridge"
SOURCE: Final = "a2a"


def _describe_commands(runner: Runner) -> dict[str, object]:
    """Return the settings from which the bridge learns the agent's chat commands."""
    if isinstance(runner, AcpRunner):
        missing = [] if runner.projects else [PROJECT.name]
        if find_handoff_program(runner.command) is None:
            missing += [HANDOFF.name, TAKEBACK.name]
        settings: dict[str, object] = {"kind": AgentKind.ACP, "missing_commands": missing}
        if any(one.token_env and one.follow != "off" for one in runner.projects.values()):
            settings["follows_pulls"] = True
        if any(project.token_env for project in runner.projects.values()):
            settings["issue_processes"] = runner.processes_max
        return settings
    is_chat = isinstance(runner, ExecRunner) and is_chat_agent(runner.command, None)
    return {"kind": AgentKind.CHAT if is_chat else AgentKind.OTHER}


class Front:
    """Writes the gateway's files in `base`. `service` is its process, for a supervisor.

    `agents` maps names to descriptions. An existing token and tasks in `base` are kept.
    """

    def __init__(
        self,
        deployment: AgentStack,
        base: Path,
        agents: Mapping[str, str],
        settings: Mapping[str, Any] | None = None,
    ) -> None:
        self.folder = base / GATEWAY
        self.folder.mkdir(exist_ok=True, mode=0o700)
        self.agents = dict(agents)
        self.socket = self.folder / "socket"
        check_socket_path(self.socket)
        self.token_file = self.folder / "token"
        if describe_loss(self.token_file):
            write_private(self.token_file, secrets.token_urlsafe(24) + "\n")
        self.config_file = self.folder / "gateway.json"
        config = self._config(deployment)
        config_files.write(self.config_file, config | dict(settings or {}))

    def _config(self, deployment: AgentStack) -> dict[str, Any]:
        topology = deployment.topology
        agents: dict[str, dict[str, Any]] = {}
        for agent, description in self.agents.items():
            identity = topology.rendered["identities"][f"source.{agent}.{SOURCE}"]
            file = topology.credential_file(identity["credential"])
            source = parse_sources(json.dumps(topology.sources[agent])).sources[SOURCE]
            entry: dict[str, Any] = {
                "password_file": str(file),
                "source": SOURCE,
                "description": description,
            }
            entry |= source.runner.model_dump(include={"turn_timeout_s", "approval_timeout_s"})
            entry["prompt_max_bytes"] = source.content_limit_bytes
            if source.runner.kind == "acp":
                if source.schedule_tool:
                    entry["schedule_tool"] = True
                own = deployment.own_agents.get(agent)
                entry["shared_files"] = not (own and own.homes)
            agents[agent] = entry | _describe_commands(source.runner)
        return {
            "socket": str(self.socket),
            "socket_mode": 0o600,
            "state_dir": str(self.folder),
            "redis_url": topology.redis_url,
            "agents": agents,
            "clients": {CLIENT: str(self.token_file)},
        }

    def variables(self) -> dict[str, str]:
        """Return the environment for `corral-gateway`. It has no secrets."""
        return {"GATEWAY_CONFIG": str(self.config_file)}

    def agent_entries(self) -> dict[str, dict[str, Any]]:
        """Return the agents' entries for the bridge's settings, marked as idempotent."""
        return {
            agent: {
                "url": f"unix:{quote(str(self.socket))}:/a2a/{agent}/",
                "display_name": agent.capitalize(),
                "token_file": str(self.token_file),
                "idempotent": True,
            }
            for agent in self.agents
        }

    def service(self) -> Service:
        program = [sys.executable, "-P", "-m", "corral.gateway.main", "run"]
        environment = base_environment() | self.variables()
        environment["SSL_CERT_FILE"] = os.devnull  # it uses no TLS, but aiohttp would load all CAs
        return Service(GATEWAY, lambda _: program, environment, self.folder, self._ready)

    async def _ready(self) -> bool:
        return await responds("http://localhost/readyz", self.socket)


async def responds(url: str, socket: Path | None = None) -> bool:
    """Whether a GET, optionally through a Unix socket, gets status 200."""
    unix_socket = str(socket) if socket else None
    response = await asyncio.to_thread(probe.fetch, url, unix_socket=unix_socket)
    return response.status == 200
