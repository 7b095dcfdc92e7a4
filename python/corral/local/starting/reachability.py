"""Warn of each A2A server and model server that cannot be used now, and of unknown writers.

The deployment runs anyway, because such a server may start later.
"""

import asyncio
import contextlib
import json
import os
import re
import sys
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from corral.bridge.a2a.target import Target
from corral.bridge.settings import BridgeSettings
from corral.core.diagnosis.findings import Finding, is_healthy
from corral.core.errors import CorralError
from corral.core.http import proxies
from corral.local.notes import print_warning
from corral.local.servers.tether import tethered
from corral.local.stack.own_agent import OwnAgent
from corral.local.stack.topology import base_environment
from corral.runner.forge.setup import tokens, writer_access
from corral.runner.protocol.forge_route import ForgeRoute
from corral.runner.python_command import build_python_command

TIMEOUT_S: Final = 8.0
_SILENT: Final = f"no response within {TIMEOUT_S:g} s"
# The doctor shows these codes. A start has only words.
_CAUSES: Final = {
    "a2a_connect": "nothing accepts connections there",
    "a2a_dns": "its host name does not resolve",
    "a2a_tls": "TLS failed, or its certificate is not trusted",
    "a2a_card_missing": "it has no agent card",
}


async def warn_of_unreachable(
    agents: Mapping[str, OwnAgent],
    settings: BridgeSettings | None = None,
    remote_agents: Collection[str] = (),
) -> None:
    """`agents` run here. `remote_agents` are the A2A servers among the bridge's agents."""
    targets = []
    if settings and remote_agents:
        targets = await asyncio.to_thread(_list_targets, settings, remote_agents)
    async with asyncio.TaskGroup() as group:
        checks = [group.create_task(_check_model(name, agent)) for name, agent in agents.items()]
        checks += [group.create_task(_check_a2a(target)) for target in targets]
        for name, agent in agents.items():
            variables = agent.collect_variables() if agent.forges else {}
            for route in tokens.build_routes(agent.forges, variables).values():
                checks.append(group.create_task(_check_writers(name, route, variables)))
    for check in checks:
        if warning := check.result():
            print_warning(warning)


def _list_targets(settings: BridgeSettings, names: Collection[str]) -> list[Target]:
    from corral.bridge.worker_options import agent_targets  # it loads the worker

    return [target for name, target in agent_targets(settings).items() if name in names]


async def _check_a2a(target: Target) -> str:
    """Return a warning, or an empty text if the server can be used."""
    from corral.bridge.a2a import card_checks  # it loads aiohttp

    problem = f"agent {target.agent}: cannot use the A2A server at {_hide_query(target.url)}"
    try:
        async with asyncio.timeout(TIMEOUT_S):
            examination = await card_checks.check_agent(target)
    except TimeoutError:
        return f"{problem}: {_SILENT} (check that it runs, and that no firewall is in between)"
    for finding in examination.findings:
        if not is_healthy([finding]):
            return f"{problem}: {_name_cause(finding, target.url)} ({finding.hint})"
    return ""


def _name_cause(finding: Finding, url: str) -> str:
    if finding.code == "a2a_tls" and "#sha256=" in url.lower():
        return "TLS failed, or its certificate does not match the fingerprint"
    if finding.code.startswith("a2a_http_"):
        return f"{finding.text}: HTTP {finding.code.removeprefix('a2a_http_')}"
    return _CAUSES.get(finding.code, finding.text)


async def _check_model(name: str, agent: OwnAgent) -> str:
    """Return a warning if the agent has a model server that cannot be used, or an empty text."""
    if agent.chat is None:
        return ""
    try:
        variables = agent.environment() | agent.runner.get("environment", {})
    except CorralError, OSError:  # the agent's own check has reported it
        return ""
    url = agent.chat.model_url
    command = [sys.executable, "-P", "-m", "corral.local.starting.model_probe"]
    if cause := await _run_probe(command, os.fsencode(url), variables):
        return (
            f"agent {name}: cannot use the model server at {_hide_query(url)}: {cause} "
            "(messages fail until it responds; start it, or correct the URL)"
        )
    return ""


async def _check_writers(name: str, route: ForgeRoute, variables: Mapping[str, str]) -> str:
    """Return a warning if the forge does not say who may write, or an empty text."""
    if not route["token"]:  # the agent's own check has reported it
        return ""
    command = build_python_command(writer_access.CHECK_MODULE)
    if await _run_probe(command, json.dumps(route).encode(), variables) != "false":
        return ""
    return f"agent {name}: {writer_access.describe_unknown_writers(route)} ({writer_access.REMEDY})"


async def _run_probe(command: Sequence[str], question: bytes, variables: Mapping[str, str]) -> str:
    """Return the output of a program that asks a server, with the proxy of an agent's variables."""
    network = {key: value for key, value in variables.items() if key in proxies.VARIABLES}
    process = await asyncio.create_subprocess_exec(
        *tethered(list(command)),
        env=base_environment() | network,
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        start_new_session=True,
    )
    try:
        async with asyncio.timeout(TIMEOUT_S):
            output, _ = await process.communicate(question)
    except TimeoutError:
        return _SILENT
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()
    return output.decode(errors="replace").strip()


def _hide_query(url: str) -> str:
    """It may hold a key."""
    return re.sub(r"\?[^#]+", "?…", url)
