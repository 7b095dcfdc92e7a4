"""Plan the sandboxes of a deployment's agents, and refuse paths that would defeat them."""

import os
import sys
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final

from corral.core.diagnosis.findings import Finding
from corral.core.errors import ConfigError
from corral.local.config import homes, isolation, paths
from corral.local.config.description import SERVICE_TABLES, WORK_FOLDER, Description
from corral.local.stack import location, trust, unit_file
from corral.local.stack.findings import Report, warn
from corral.local.stack.own_agent import OwnAgent
from corral.local.stack.topology import IMPORT_ROOT
from corral.local.tools import installations, scripts, visibility
from corral.runner.acp.tools import mcp
from corral.runner.planning import mounts
from corral.runner.projects.environment_script import locate_script
from corral.runner.sandbox.confinement import SandboxPlan
from corral.runner.sandbox.layout import is_within
from corral.runner.sandbox.programs import passes_through

_PUBLIC: Final = ("ca_file", ".log_config", ".avatar")  # the ends of keys


def add_plans(described: Description, directory: Path, config: Path, report: Report) -> Description:
    """Return the description with a plan for each sandboxed agent. Raises `ConfigError`."""
    confined = {name: agent for name, agent in described.agents.items() if agent.sandbox}
    if not confined:
        return described
    directory = directory.absolute()
    hidden = (
        directory,
        location.find_state_folder(),
        *trust.list_trusted(),
        unit_file.find_service() or directory,
        unit_file.find_path().parent,
        *map(Path, _list_secret_files(described)),
    )
    excluded = paths.resolve_all(hidden) + list_writable(confined.values())
    settings = (config.absolute(), *_list_public_files(described))
    for finding in _check_unprotected(described):
        report(finding)
    for name, agent in confined.items():
        _check_paths(name, agent, directory)
        servers = mounts.list_local_servers([agent.runner])
        tools = _select_tools(name, agent, excluded, report)
        tokens = [file for path in tools for file in installations.list_settings_files(path)]
        commands = [agent.runner["command"][0], *(server["command"] for server in servers)]
        tokens += _list_secret_scripts(tools, commands)
        plan = SandboxPlan(
            home=directory / location.HOMES_FOLDER / name,
            user_home=Path.home(),
            variables=agent.sandbox_variables,
            readable=(*map(Path, agent.sandbox_readable), *tools),
            writable=tuple(map(Path, agent.sandbox_writable)),
            workplaces=(Path(agent.directory),),
            hidden=(*hidden, *tokens, agent.directory / location.OLD_PARENT),
            frozen=(*settings, *_protect_code(agent, report)),
            instructions=agent.sandbox_instructions,
        )
        plan = mounts.add_runners(plan, [agent.runner], lambda text: report(warn(text)))
        confined[name] = replace(agent, sandbox_plan=plan)
    plans = [agent.plan_sandbox() for agent in confined.values()]
    for name, agent in confined.items():
        if agent.isolate:
            confined[name] = isolation.add_network(name, agent, plans, report)
        if agent.isolate or homes.locate_people(name, directory).exists():  # they are never merged
            confined[name] = homes.add_homes(name, confined[name], described, directory)
    return replace(described, agents={**described.agents, **confined})


def list_writable(agents: Iterable[OwnAgent]) -> list[Path]:
    """Return the real paths that the settings let the sandboxed agents write."""
    named: list[str | Path] = []
    for agent in agents:
        if agent.sandbox:
            named += [agent.directory, *agent.sandbox_writable]
            named += mounts.list_projects([agent.runner], "shared")
    return paths.resolve_all(named)


def _select_tools(name: str, agent: OwnAgent, excluded: list[Path], report: Report) -> list[Path]:
    """Return the saved tools, without those that are now secret or that an agent can change."""
    tools = [path for path in map(Path, agent.sandbox_tools) if not passes_through(path, excluded)]
    for path in tools:
        if installations.holds_secrets(path):
            problem = f"agents.{name}.sandbox_tools: {path} may hold tokens"
            raise ConfigError(problem, hint="name only the programs and installations in it")
    withheld = [path for path in tools if scripts.is_withheld(path, tools)]
    for path in withheld:
        tools.remove(path)
        if str(path) not in agent.sandbox_readable:
            warning = f"{path} may hold a secret, so {name}'s sandbox hides it"
            hint = "if it holds none, move it from sandbox_tools to sandbox_readable"
            report(warn(f"{warning}; {hint}"))
    return tools


def _list_secret_scripts(tools: Iterable[Path], commands: Iterable[str]) -> list[Path]:
    """The agent's own programs stay, because it could not start without them."""
    needed = {Path(command).name for command in commands}
    secret_scripts: list[Path] = []
    for path in tools:
        secret_scripts += scripts.list_secret_scripts(path)
    return [script for script in secret_scripts if script.name not in needed]


def _protect_code(agent: OwnAgent, report: Report) -> list[Path]:
    """Return the agent's folders from which Corral loads code outside the sandbox."""
    folders = [sys.prefix, *(entry for entry in sys.path if entry.startswith("/"))]
    code = paths.resolve_all(folders)
    if (IMPORT_ROOT.parent / "corral").is_file():  # a checkout's script and environments
        code.append(IMPORT_ROOT.parent.resolve())
    writable = list_writable([agent])
    for path in writable:
        if path in code:
            report(warn(f"Corral loads code from {path}, so it is read-only in the sandbox"))
    return [folder for folder in code if is_within(folder, writable)]


def list_service_paths(described: Description) -> Iterator[tuple[str, str]]:
    for service in SERVICE_TABLES:
        yield from paths.list_paths(service, getattr(described, service) or {})


def _list_public_files(described: Description) -> list[Path]:
    """Return what a server trusts, but is no secret. Synapse's `log_config` can run any code."""
    return [Path(path) for key, path in list_service_paths(described) if key.endswith(_PUBLIC)]


def _check_unprotected(described: Description) -> Iterator[Finding]:
    """A mount cannot protect a file that is missing, nor all that a program loads."""
    agents = described.agents
    writable = list_writable(agents.values())
    for path in (*_list_public_files(described), *map(Path, _list_secret_files(described))):
        if not os.access(path, os.F_OK) and passes_through(path, writable):
            warning = f"a sandboxed agent could create the missing {path}, which Corral would trust"
            yield warn(f"{warning}; name a file outside its folders")
    for name, agent in agents.items():
        if agent.sandbox or agent.chat:
            continue
        sourced = map(locate_script, agent.runner.get("projects", {}).values())
        for word in (*agent.runner.get("command", ()), *filter(None, sourced)):
            path = Path(agent.directory, word)
            if os.path.isfile(path) and passes_through(path, writable):  # noqa: PTH113
                warning = f"agent {name} has no sandbox, and a sandboxed agent can change {path}"
                yield warn(f"{warning}; move that file")


def _list_secret_files(described: Description) -> Iterator[str]:
    for key, path in list_service_paths(described):
        if key.endswith(("_file", "_path")) and not key.endswith(_PUBLIC):
            yield path
    for agent in described.agents.values():
        yield from agent.env_files
        for server in agent.runner.get("mcp_servers", {}).values():
            yield from mcp.list_server_secrets(server)


def _check_paths(name: str, agent: OwnAgent, directory: Path) -> None:
    settings = {
        "working_directory": [agent.directory],
        "projects": [project["path"] for project in agent.runner.get("projects", {}).values()],
        "sandbox_readable": agent.sandbox_readable,
        "sandbox_writable": agent.sandbox_writable,
        "sandbox_tools": agent.sandbox_tools,
    }
    for key, values in settings.items():
        for path in values:
            if exposed := _name_exposed(Path(os.path.realpath(path)), directory.resolve()):
                hint = "name only what the agent needs"
                if key == "working_directory":
                    hint = "give it a folder of its own, such as: mkdir ~/agent && cd ~/agent"
                problem = f"{path} would expose {exposed} in the sandbox"
                raise ConfigError(f"agents.{name}.{key}: {problem}", hint=hint)


def _name_exposed(path: Path, deployment: Path) -> str:
    """Name what a sandbox must hide and this path would show, or return an empty text."""
    if exposed := mounts.name_exposed(path):
        return exposed
    if path.is_relative_to(deployment) and deployment / WORK_FOLDER not in path.parents:
        return "the deployment"
    return ""


def check_hidden(name: str, agent: OwnAgent) -> Iterator[Finding]:
    if agent.sandbox_plan:
        for finding in visibility.find_hidden(name, complete_plan(agent)):
            yield replace(finding, check=f"agent {name}")


def complete_plan(agent: OwnAgent) -> SandboxPlan:
    """Add the agent's command and path variables, so that other commands see what it sees."""
    plan = agent.plan_sandbox()
    given = agent.collect_variables()
    names = ("PATH", *visibility.PATH_VARIABLES, *installations.VARIABLES)
    variables = {name: given[name] for name in names if name in given and given[name].isprintable()}
    return replace(
        plan,
        forges=None,  # only the runner has the tokens
        network=plan.network and replace(plan.network, of_remotes=None),  # 0.11 would refuse it
        variables={**plan.variables, **variables},
        helpers=(*plan.helpers, tuple(agent.runner["command"])),
        needed=tuple(visibility.list_named_paths(agent.runner, variables)),
    )


def list_stored(directory: Path) -> dict[str, Path]:
    """Return the file with each sandboxed agent's plan of the last start."""
    return {path.stem: path for path in sorted((directory / location.HOMES_FOLDER).glob("*.json"))}
