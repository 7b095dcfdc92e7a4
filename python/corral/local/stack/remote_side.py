"""Agents and their gateway, for a bridge that runs elsewhere."""

import json
import secrets
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from corral.core import files
from corral.core.errors import UnavailableError
from corral.core.settings import load
from corral.gateway import certificates, network
from corral.gateway.settings import GatewaySettings
from corral.local.servers import ports, wait
from corral.local.servers.redis import write_private
from corral.local.stack.agent_host import GatewaySide
from corral.local.stack.gateway import CLIENT, GATEWAY
from corral.local.stack.operator_env import write_exports
from corral.local.stack.own_agent import OwnAgent

SAY_TOKEN_FILE: Final = "say-token"  # noqa: S105


class RemoteSide(GatewaySide):
    """`corral say` is a client of its own, so the bridge never gets its tasks' late output."""

    def __init__(
        self, base: Path, agents: Mapping[str, OwnAgent], settings: Mapping[str, Any]
    ) -> None:
        say_token = base / GATEWAY / SAY_TOKEN_FILE
        clients = {CLIENT: str(base / GATEWAY / "token"), "say": str(say_token)}
        super().__init__(base, None, agents, {**settings, "clients": clients})
        if files.describe_loss(say_token):
            write_private(say_token, secrets.token_urlsafe(24) + "\n")
        self.settings = load(GatewaySettings, **files.read_config(self.front.config_file))
        certificates.prepare_context(self.settings)
        write_exports(base / "env", self.variables())

    async def check_address(self) -> None:
        """Fail before anything starts if the gateway cannot listen."""
        if (address := self.settings.address) is None:
            return

        def is_free() -> bool:
            try:
                network.bind_address(address).close()
            except UnavailableError:
                return False
            return True

        try:
            await wait.until_true(is_free, ports.RELEASE_S, "the port")
        except wait.WaitTimeoutError:
            network.bind_address(address).close()  # raises the cause

    def explain_usage(self) -> list[str]:
        """Return what the bridge's operator needs. The token itself is not shown."""
        address = self.settings.address
        if address is None:
            lines = [
                "The gateway is not on a network; --listen ADDRESS:PORT puts it there.",
                "For a bridge on this machine, add to its corral.toml:",
            ]
        else:
            lines = [
                f"Copy {self.front.token_file} to the bridge's machine as ~/agents-token,",
                "and add to the corral.toml there:",
            ]
        for agent, entry in self.front.agent_entries().items():
            url = network.build_url(self.settings, agent) if address else entry["url"]
            token_file = "~/agents-token" if address else entry["token_file"]
            lines += [
                f"  [agents.{agent}]",
                f"  url = {json.dumps(url, ensure_ascii=False)}",
                f"  token_file = {json.dumps(token_file, ensure_ascii=False)}",
                "  idempotent = true",
            ]
        lines.append("If that file has an agent of the same name, replace its table.")
        if address and not self.settings.has_base_url:
            lines.append("Change the host and port if the bridge reaches this machine by others.")
        return lines
