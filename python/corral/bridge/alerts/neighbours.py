"""Request the faults of the gateway and of the cowboy daemons on this host."""

import asyncio
import json
import os
from pathlib import Path
from typing import Final

from corral.bridge.a2a.address import Address
from corral.bridge.settings import BridgeSettings
from corral.core.diagnosis.findings import Finding, fault
from corral.core.http import probe
from corral.core.text import printable

_HINT: Final = "run corral doctor"


def list_gateways(settings: BridgeSettings) -> set[str]:
    """Return the agents' Unix sockets. An agent on the network is not polled."""
    addresses = [Address.parse(agent.url) for agent in settings.agents.values()]
    return {address.socket for address in addresses if address.socket}


async def check_gateway(socket: str) -> list[Finding]:
    ready = await asyncio.to_thread(probe.fetch, "http://localhost/readyz", unix_socket=socket)
    if ready.error:
        text = f"no response at {socket}: {ready.error}"
        return [fault("gateway", "gateway_unreachable", text, _HINT)]
    trouble = ready.body.get("trouble")
    if not trouble or not isinstance(trouble, dict):
        return []
    errors = ", ".join(f"{role}: {error}" for role, error in trouble.items())
    return [
        fault("gateway", "leg_in_trouble", f"it cannot relay messages ({printable(errors)})", _HINT)
    ]


class Daemon:
    """An agent's cowboy daemon. While it does not respond, its earlier faults stand."""

    def __init__(self, agent: str, runtime_dir: Path) -> None:
        self._agent = agent
        self._socket = runtime_dir / agent / "control.sock"
        self._faults: list[Finding] = []

    async def check(self) -> list[Finding]:
        try:
            async with asyncio.timeout(probe.TIMEOUT_S):
                self._faults = await self._request_faults()
        except OSError, ValueError, KeyError:
            text = "its cowboy daemon does not respond"
            return [*self._faults, fault(f"agent {self._agent}", "daemon_unreachable", text, _HINT)]
        return self._faults

    async def _request_faults(self) -> list[Finding]:
        reader, writer = await asyncio.open_unix_connection(self._socket)
        try:
            writer.write(b'{"op": "alerts"}\n')
            response = json.loads(await reader.read())
        finally:
            writer.close()
        findings = []
        for alert in response["alerts"]:
            check = alert["check"]
            # The agents and the bridge share one disk, which is one alert.
            subject = "disk" if check == "disk" else f"agent {self._agent}: {check}"
            findings.append(
                fault(subject, alert["code"], printable(alert["text"]), printable(alert["hint"]))
            )
        return findings


def list_daemons() -> list[Daemon]:
    """Return the daemons that the environment names, as that of `corral up` does. Blocks."""
    config_dir = os.environ.get("COWBOY_CONFIG_DIR")
    runtime_dir = os.environ.get("COWBOY_RUNTIME_DIR")
    if not (config_dir and runtime_dir):
        return []
    files = sorted(Path(config_dir).glob("*/sources.json"))
    return [Daemon(file.parent.name, Path(runtime_dir)) for file in files]
