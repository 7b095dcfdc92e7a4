"""Derive from an agent's runners what its sandbox shows, and what it must not show."""

import contextlib
import os
import pwd
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from corral.core.errors import ConfigError
from corral.runner.acp.tools import mcp
from corral.runner.projects.repositories.repository import follow_git_file
from corral.runner.sandbox.confinement import SandboxPlan
from corral.runner.sandbox.imports import select_vendors
from corral.runner.sandbox.layout import TEMPORARY, is_within

Runner = Mapping[str, Any]  # as in sources.json, with a command


def add_runners(
    plan: SandboxPlan, runners: Sequence[Runner], warn: Callable[[str], None]
) -> SandboxPlan:
    """`plan` has the operator's paths, and the working directories. Raises `ConfigError`."""
    servers = list_local_servers(runners)
    # A local MCP server runs inside, and reads its secrets itself. A bare name is a credential.
    secrets = [Path(path) for server in servers for path in mcp.list_server_secrets(server)]
    vendors: list[str] = []
    for runner in runners:
        vendors += select_vendors(runner["command"], is_acp=runner["kind"] == "acp")
    return replace(
        plan,
        program=runners[0]["command"][0] if runners else "",
        readable=(*plan.readable, *filter(Path.is_absolute, secrets)),
        workplaces=(*plan.workplaces, *list_projects(runners, "shared")),
        frozen=(*_protect_sources(plan, runners, warn), *plan.frozen),
        helpers=tuple((server["command"], *server.get("args", ())) for server in servers),
        vendors=tuple(dict.fromkeys(vendors)),
    )


def list_servers(runners: Sequence[Runner]) -> list[Mapping[str, Any]]:
    return [server for runner in runners for server in runner.get("mcp_servers", {}).values()]


def list_local_servers(runners: Sequence[Runner]) -> list[Mapping[str, Any]]:
    return [server for server in list_servers(runners) if server.get("command")]


def list_projects(runners: Sequence[Runner], checkout: str) -> list[Path]:
    return [
        Path(project["path"])
        for runner in runners
        for project in runner.get("projects", {}).values()
        if project.get("checkout", "clone") == checkout
    ]


def _protect_sources(
    plan: SandboxPlan, runners: Sequence[Runner], warn: Callable[[str], None]
) -> list[Path]:
    """Return what must be read-only: Corral clones outside the sandbox, and trusts the source."""
    sources = list_projects(runners, "clone")
    for source in tuple(sources):
        if folder := follow_git_file(source):
            sources.append(folder.parents[1] if folder.parent.name == "worktrees" else folder)
    real = [Path(os.path.realpath(source)) for source in sources]
    for path in (*plan.writable, *list_projects(runners, "shared")):
        if is_within(Path(os.path.realpath(path)), real):
            problem = f"{path} is the source of clones, so the sandbox must not write it"
            hint = 'give the source a remote to push to, or set checkout = "shared"'
            raise ConfigError(f"agents.{plan.home.name}: {problem}", hint=hint)
    for directory in plan.workplaces:
        if is_within(Path(os.path.realpath(directory)), real):
            warn(f"{directory} is the source of clones, so it is read-only in the sandbox")
            sources.append(directory)
    return sources


def name_exposed(path: Path) -> str:
    """Name what every sandbox must hide and this real path would show, or return nothing."""
    homes = [str(Path.home())]
    with contextlib.suppress(KeyError):
        homes.append(pwd.getpwuid(os.geteuid()).pw_dir)
    if any(Path(os.path.realpath(home)).is_relative_to(path) for home in homes):
        return "your home"
    sessions = [Path(TEMPORARY), Path(f"/run/user/{os.geteuid()}")]  # tmux, and the session bus
    if any(folder.is_relative_to(path) for folder in sessions) or is_within(path, [Path("/proc")]):
        return "your other processes"
    return ""
