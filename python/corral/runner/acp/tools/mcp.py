"""Describe the operator's MCP servers to an agent, with their secrets from files."""

import shutil
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from corral.core import files
from corral.core.errors import CorralError
from corral.runner.protocol.plan import AcpPlan, build_search_path

# Agents put a server's variables on command lines, so the server's own process reads its secrets.
_EXEC_WITH_SECRETS = """
import os, sys
sys.path.append(sys.argv[1])
from pathlib import Path
from corral.core.files import read_secret
end = sys.argv.index("--")
for name, _, path in (pair.partition("=") for pair in sys.argv[2:end]):
    os.environ[name] = read_secret(Path(path))
os.execv(sys.argv[end + 1], sys.argv[end + 1 :])
"""


class ServerError(Exception):
    """A server cannot be offered. The message names no path and no secret."""


def list_secret_files(plan: AcpPlan) -> list[Path]:
    paths = []
    for server in plan.mcp_servers.values():
        paths += [_locate(plan, name) for name in list_server_secrets(server)]
    return paths


def list_server_secrets(server: Mapping[str, Any]) -> list[str]:
    names = [*server.get("env_files", {}).values(), *server.get("header_files", {}).values()]
    return [name for name in (*names, server.get("token_file")) if name]


def describe_server(plan: AcpPlan, name: str, capabilities: Mapping[str, Any]) -> dict[str, object]:
    """Return an entry of `mcpServers`. Raises `ServerError`."""
    server = plan.mcp_servers[name]
    if server["command"]:
        return {"name": name, **_describe_program(plan, server)}
    transport = server["type"] or "http"
    if not capabilities.get(transport):
        raise ServerError(f"the agent does not support the transport {transport}")
    headers = {key: _read(plan, file) for key, file in server["header_files"].items()}
    if server["token_file"]:
        headers["Authorization"] = f"Bearer {_read(plan, server['token_file'])}"
    pairs = _list_pairs(server["headers"] | headers)
    return {"name": name, "type": transport, "url": server["url"], "headers": pairs}


def is_available(plan: AcpPlan, name: str, capabilities: Mapping[str, Any]) -> bool:
    try:
        describe_server(plan, name, capabilities)
    except ServerError:
        return False
    return True


def _describe_program(plan: AcpPlan, server: Mapping[str, Any]) -> dict[str, object]:
    path = build_search_path(plan, plan.working_directory)
    program = shutil.which(server["command"], path=path)
    if program is None:
        raise ServerError("its program was not found")
    command = [program, *server["args"]]
    if secrets := server["env_files"]:
        for file in secrets.values():
            _read(plan, file)  # raises now if the server could not read it later
        pairs = [f"{key}={_locate(plan, file)}" for key, file in secrets.items()]
        root = str(Path(files.__file__).parents[2])
        command = [sys.executable, "-I", "-c", _EXEC_WITH_SECRETS, root, *pairs, "--", *command]
    return {"command": command[0], "args": command[1:], "env": _list_pairs(server["env"])}


def _list_pairs(values: Mapping[str, str]) -> list[dict[str, str]]:
    return [{"name": name, "value": value} for name, value in values.items()]


def _locate(plan: AcpPlan, file: str) -> Path:
    """A name that is not an absolute path is one of the runner's systemd credentials."""
    return Path(plan.environment.get("CREDENTIALS_DIRECTORY", "/nonexistent"), file)


def _read(plan: AcpPlan, file: str) -> str:
    try:
        return files.read_secret(_locate(plan, file))
    except CorralError as error:
        raise ServerError("a secret file is missing, empty or unreadable") from error
