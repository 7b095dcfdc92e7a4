"""Plan the sandboxes of a deployment's agents, and refuse paths that would defeat them."""

import contextlib
import os
import shlex
import sys
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from corral.core.diagnosis.findings import Finding
from corral.core.errors import ConfigError
from corral.local import hints, unit_file
from corral.local.briefing import Briefing
from corral.local.config import isolation, paths, subscriptions
from corral.local.config.description import SERVICE_TABLES, WORK_FOLDER, Description
from corral.local.notes import print_note, print_warning
from corral.local.servers.redis import write_private
from corral.local.stack import location, trust
from corral.local.stack.own_agent import OwnAgent
from corral.local.stack.topology import IMPORT_ROOT
from corral.local.tools import installations, scripts, trials, visibility
from corral.runner.acp.tools import mcp
from corral.runner.planning import mounts
from corral.runner.projects.environment_script import locate_script
from corral.runner.sandbox.confinement import SandboxPlan
from corral.runner.sandbox.layout import is_within
from corral.runner.sandbox.programs import passes_through

HOMES_FOLDER: Final = location.HOMES_FOLDER
_PUBLIC: Final = ("ca_file", ".log_config", ".avatar")  # the ends of keys


def add_plans(described: Description, directory: Path, config: Path) -> Description:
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
    excluded = [
        Path(os.path.realpath(path)) for path in (*hidden, *list_writable(confined.values()))
    ]
    settings = (config.absolute(), *_list_public_files(described))
    _warn_of_unprotected(described)
    for name, agent in confined.items():
        _check_paths(name, agent, directory)
        servers = mounts.list_local_servers([agent.runner])
        tools = _select_tools(name, agent, excluded)
        tokens = [file for path in tools for file in installations.list_settings_files(path)]
        commands = [agent.runner["command"][0], *(server["command"] for server in servers)]
        tokens += _list_secret_scripts(tools, commands)
        plan = SandboxPlan(
            home=directory / HOMES_FOLDER / name,
            user_home=Path.home(),
            variables=agent.sandbox_variables,
            readable=(*map(Path, agent.sandbox_readable), *tools),
            writable=tuple(map(Path, agent.sandbox_writable)),
            workplaces=(Path(agent.directory),),
            hidden=(*hidden, *tokens, agent.directory / location.OLD_PARENT),
            frozen=(*settings, *_protect_code(agent)),
            instructions=agent.sandbox_instructions,
        )
        plan = mounts.add_runners(plan, [agent.runner], print_warning)
        confined[name] = replace(agent, sandbox_plan=plan)
    plans = [agent.plan_sandbox() for agent in confined.values()]
    for name, agent in confined.items():
        if agent.isolate:
            confined[name] = isolation.add_network(name, agent, plans)
        if agent.isolate or _locate_people(name, directory).exists():  # homes are never merged
            from corral.local.config.homes import add_homes

            confined[name] = add_homes(name, confined[name], described, directory)
    # The agent reaches loopback, and could otherwise register and write to the other agents.
    synapse = {"enable_registration": False, **described.synapse}
    return replace(described, agents={**described.agents, **confined}, synapse=synapse)


def _locate_people(name: str, directory: Path) -> Path:
    return (directory / HOMES_FOLDER / name).with_suffix(location.PEOPLE_SUFFIX)


def announce_sharing(
    name: str, described: Description, directory: Path, briefing: Briefing | None = None
) -> None:
    agent = described.agents[name]
    admits_several = _admits_several(described.list_allowed(name))
    if admits_several or described.agents_only:  # where another machine admits people
        subscriptions.warn_of_subscription(name, agent)
    if agent.homes:
        from corral.local.config.homes import announce_homes

        announce_homes(name, agent, agent.homes, described.bridge or {}, briefing)
    elif (folder := _locate_people(name, directory)).exists():
        warning = f"{name} has no sandbox, so its users leave their homes and sessions in {folder}"
        hint = "any of them can have it read those; --isolate keeps them apart"
        print_warning(warning, hint)
    elif agent.runner["kind"] == "acp" and admits_several:
        warning = f"{name}'s users can read and influence each other's work and approvals"
        print_warning(warning, "--isolate keeps them apart")


def _admits_several(lists: list[set[str]]) -> bool:
    """Without any list, the homeserver is the local one, which starts with one account."""
    return bool(lists) and all(len(users) > 1 or "*" in "".join(users) for users in lists)


def list_writable(agents: Iterable[OwnAgent]) -> Iterator[Path]:
    """Yield what the settings let the sandboxed agents write."""
    for agent in agents:
        if agent.sandbox:
            yield from map(Path, (agent.directory, *agent.sandbox_writable))
            yield from mounts.list_projects([agent.runner], "shared")


def _select_tools(name: str, agent: OwnAgent, excluded: list[Path]) -> list[Path]:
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
            print_warning(f"{warning}; {hint}")
    return tools


def _list_secret_scripts(tools: Iterable[Path], commands: Iterable[str]) -> list[Path]:
    """The agent's own programs stay, because it could not start without them."""
    needed = {Path(command).name for command in commands}
    secret_scripts: list[Path] = []
    for path in tools:
        secret_scripts += scripts.list_secret_scripts(path)
    return [script for script in secret_scripts if script.name not in needed]


def _protect_code(agent: OwnAgent) -> list[Path]:
    """Return the agent's folders from which Corral loads code outside the sandbox."""
    folders = [sys.prefix, *(entry for entry in sys.path if entry.startswith("/"))]
    code = [Path(os.path.realpath(folder)) for folder in folders]
    if (IMPORT_ROOT.parent / "corral").is_file():  # a checkout's script and environments
        code.append(IMPORT_ROOT.parent.resolve())
    named = [Path(path) for path in (agent.directory, *agent.sandbox_writable)]
    named += mounts.list_projects([agent.runner], "shared")
    writable = [Path(os.path.realpath(path)) for path in named]
    for path in writable:
        if path in code:
            warning = f"Corral loads code from {path}, so it is read-only in the sandbox"
            print_warning(warning)
    return [folder for folder in code if is_within(folder, writable)]


def _list_service_paths(described: Description) -> Iterator[tuple[str, str]]:
    for service in SERVICE_TABLES:
        yield from paths.list_paths(service, getattr(described, service) or {})


def _list_public_files(described: Description) -> list[Path]:
    """Return what a server trusts, but is no secret. Synapse's `log_config` can run any code."""
    return [Path(path) for key, path in _list_service_paths(described) if key.endswith(_PUBLIC)]


def _warn_of_unprotected(described: Description) -> None:
    """A mount cannot protect a file that is missing, nor all that a program loads."""
    agents = described.agents
    writable = [Path(os.path.realpath(path)) for path in list_writable(agents.values())]
    for path in (*_list_public_files(described), *map(Path, _list_secret_files(described))):
        if not os.access(path, os.F_OK) and passes_through(path, writable):
            warning = f"a sandboxed agent could create the missing {path}, which Corral would trust"
            print_warning(f"{warning}; name a file outside its folders")
    for name, agent in agents.items():
        if agent.sandbox or agent.chat:
            continue
        sourced = map(locate_script, agent.runner.get("projects", {}).values())
        for word in (*agent.runner.get("command", ()), *filter(None, sourced)):
            path = Path(agent.directory, word)
            if os.path.isfile(path) and passes_through(path, writable):  # noqa: PTH113
                warning = f"agent {name} has no sandbox, and a sandboxed agent can change {path}"
                print_warning(f"{warning}; move that file")


def _list_secret_files(described: Description) -> Iterator[str]:
    for key, path in _list_service_paths(described):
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


def warn_of_hidden(name: str, agent: OwnAgent) -> None:
    if agent.sandbox_plan:
        for finding in visibility.find_hidden(name, _complete_plan(agent)):
            print_warning(f"agent {name}: {finding.text}", finding.hint)


def check_stored(directory: Path) -> list[Finding]:
    """Return the doctor's warnings about the sandboxes of the last start."""
    findings: list[Finding] = []
    for name, file in list_stored(directory).items():
        with contextlib.suppress(OSError, ValueError):  # the next start rewrites it
            plan = SandboxPlan.parse_json(file.read_bytes())
            findings += visibility.find_hidden(name, plan)
            findings += trials.find_failing(name, plan)
            findings += isolation.check_refusals(name, plan)
    return findings


def _complete_plan(agent: OwnAgent) -> SandboxPlan:
    """Add the agent's command and path variables, so that other commands see what it sees."""
    plan = agent.plan_sandbox()
    given = agent.collect_variables()
    names = ("PATH", *visibility.PATH_VARIABLES, *installations.VARIABLES)
    variables = {name: given[name] for name in names if name in given and given[name].isprintable()}
    return replace(
        plan,
        homes=plan.homes if plan.network else None,  # release 0.7 reads the others
        forges=None,  # only the runner has the tokens
        variables={**plan.variables, **variables},
        helpers=(*plan.helpers, tuple(agent.runner["command"])),
        needed=tuple(visibility.list_named_paths(agent.runner, variables)),
    )


def list_stored(directory: Path) -> dict[str, Path]:
    """Return the file with each sandboxed agent's plan of the last start."""
    return {path.stem: path for path in sorted((directory / HOMES_FOLDER).glob("*.json"))}


def store_plans(agents: Mapping[str, OwnAgent], directory: Path) -> None:
    """Create the private homes, and say what changes for an agent that had no sandbox."""
    stored = list_stored(directory)
    for name, agent in agents.items():
        if (plan := agent.sandbox_plan) is None:
            continue
        for folder in (plan.home.parent, plan.home):
            folder.mkdir(mode=0o700, exist_ok=True)
        if plan.homes:
            from corral.local.config.homes import store_homes

            store_homes(name, plan, plan.homes)
        if stored.pop(name, None) is None:
            _announce_change(name, plan, directory)
        write_private(plan.home.with_suffix(".json"), _complete_plan(agent).format_json())
    # The remaining plans belong to agents that are gone or no longer have a sandbox.
    for path in stored.values():
        path.unlink()


def _announce_change(name: str, plan: SandboxPlan, directory: Path) -> None:
    command = f"{hints.program()} sandbox --dir {shlex.quote(str(directory))} --agent {name}"
    network = "" if plan.network else "The network stays open. "
    sessions = "" if plan.homes else "sessions, "
    advice = [] if plan.forges else [f"To let it push over SSH: {command} --ssh-key"]
    print_note(
        f"{name} now runs in a sandbox, with the private home {plan.home}",
        f"Its earlier {sessions}logins and settings stay behind in {plan.user_home}, "
        "as do your git settings and SSH keys.",
        "Only Claude's deny and ask rules apply inside. "
        "--sandbox-instructions adds your instructions and skills.",
        *advice,
        f"To log in with a subscription: {command} --login",
        f"{network}What it writes in a project may later run outside the sandbox.",
    )
