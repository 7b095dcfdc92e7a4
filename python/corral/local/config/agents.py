"""An `[agents.NAME]` table of `corral.toml`.

The table is flat. Each key goes to the model that has a field of that name: the runner's, the
source's, or the bridge's settings for the agent. A new field of those models needs no change here.
"""

import difflib
import json
import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any, Final, get_args

from pydantic import BaseModel, ConfigDict
from pydantic.dataclasses import dataclass
from pydantic.fields import FieldInfo

from corral.bridge.settings import AgentSettings
from corral.core.errors import ConfigError
from corral.cowboy import presets, strictjson
from corral.cowboy.config import McpServer, Runner, SourceConfig
from corral.local.config.expanded_presets import find_preset, fold_preset, is_complete, read_preset
from corral.local.config.paths import locate, locate_command
from corral.local.config.toml_text import omit, pick
from corral.local.stack import own_agent
from corral.local.stack.agent_settings import (
    ISOLATION_KEYS,
    SANDBOX_KEYS,
    SANDBOX_LISTS,
    IsolationSettings,
    SandboxSettings,
    VariableSettings,
)
from corral.local.stack.own_agent import Chat, OwnAgent
from corral.local.stack.topology import render_source
from corral.local.tools import installations
from corral.runner.network.hosts import parse_entry


@dataclass(frozen=True, kw_only=True, config=ConfigDict(strict=True))
class LocalKeys(IsolationSettings, SandboxSettings, VariableSettings):
    """The keys that only `corral up` has."""

    preset: str | None = None
    model_url: str | None = None
    model: str | None = None
    system: str | None = None
    working_directory: str | None = None

    @property
    def chat(self) -> Chat | None:
        if self.model_url and self.model:
            return Chat(self.model_url, self.model, self.system or "")
        return None


RUNNERS: Final[Mapping[str, type[BaseModel]]] = {
    get_args(model.model_fields["kind"].annotation)[0]: model for model in get_args(Runner)
}
_DERIVED: Final = {"stream", "outbox", "group", "consumer", "runner"}
LOCAL_FIELDS: Final[Mapping[str, FieldInfo]] = vars(LocalKeys)["__pydantic_fields__"]
LOCAL_KEYS: Final = frozenset(LOCAL_FIELDS)
RUNNER_KEYS: Final = frozenset(key for model in RUNNERS.values() for key in model.model_fields)
SOURCE_KEYS: Final = frozenset(SourceConfig.model_fields.keys() - _DERIVED)
BRIDGE_KEYS: Final = frozenset(AgentSettings.model_fields)
PROGRAM_KEYS: Final = LOCAL_KEYS | RUNNER_KEYS | SOURCE_KEYS
PROGRAM_NAMING_KEYS: Final = ("command", "preset", "model_url", "model", "kind")


def check_keys(table: Iterable[str], known: Collection[str]) -> None:
    for key in table:
        if key not in known:
            similar = difflib.get_close_matches(key, known, 1)
            guess = f"; did you mean {similar[0]}?" if similar else ""
            raise ConfigError(f"{key}: there is no such setting{guess}")


def runs_here(table: Mapping[str, Any]) -> bool:
    return bool(table.keys() & PROGRAM_NAMING_KEYS)


def read_kind(table: Mapping[str, Any]) -> str:
    """Return the kind of a valid table's runner, or nothing if the agent does not run here."""
    if not runs_here(table):
        return ""
    default = "acp" if "preset" in table else "exec"
    return str(table.get("kind", default))


def list_kinds(key: str) -> list[str]:
    """Return the kinds of runner whose agents can have this key."""
    if key in LOCAL_KEYS or key not in RUNNER_KEYS:
        return list(RUNNERS)
    return [kind for kind, model in RUNNERS.items() if key in model.model_fields]


def list_inapplicable_keys(table: Mapping[str, Any]) -> list[str]:
    """Return the keys that only another kind of program has."""
    foreign = RUNNER_KEYS - LOCAL_KEYS - set(RUNNERS[read_kind(table)].model_fields)
    if "model_url" not in table:
        foreign |= {"system"}
    return [key for key in table if key in foreign]


def read_agent(table: Mapping[str, Any], folder: Path, default_directory: Path) -> OwnAgent:
    """Read an agent that runs here. Raises `ConfigError`, which begins with the key."""
    if isinstance(table.get("sandbox_tools"), bool):
        raise ConfigError("sandbox_tools: is a list of paths, which --sandbox-tools --save writes")
    local = strictjson.parse(LocalKeys, _to_json(pick(table, LOCAL_KEYS)))
    if any("=" in name for name in local.env):
        raise ConfigError("env: takes names, not NAME=value; put values in a file of env_files")
    directory = locate(local.working_directory or str(default_directory), folder)
    runner = _read_runner(pick(table, RUNNER_KEYS - LOCAL_KEYS), local, folder)
    if runner["kind"] == "acp":
        runner["working_directory"] = directory
    strictjson.parse(RUNNERS[runner["kind"]], _to_json(runner))
    source = pick(table, SOURCE_KEYS)
    defaults = render_source("agent", "a2a")
    strictjson.parse(SourceConfig, _to_json(defaults | source | {"runner": runner}))
    _check_isolation(table, local)
    if has_sandbox(table) and "command" not in runner:
        raise ConfigError(
            f'sandbox: cannot confine kind = "{runner["kind"]}", for which Corral starts no program'
        )
    for keys in (SANDBOX_LISTS, ("sandbox_tools", "sandbox_variables"), ("sandbox_instructions",)):
        if any(map(table.get, keys)) and "sandbox" not in table and not local.isolate:
            raise ConfigError(f"sandbox: must be true for {' and '.join(keys)}")
    if local.sandbox_variables.keys() - installations.VARIABLES:
        raise ConfigError(f"sandbox_variables: takes only {', '.join(installations.VARIABLES)}")
    env_files = [locate(file, folder) for file in local.env_files]
    agent = OwnAgent(
        runner, directory, env=list(local.env), env_files=env_files, source=source, chat=local.chat
    )
    for project, variable in agent.token_variables.items():
        if not local.isolate:
            raise ConfigError(f"projects.{project}.token_env: needs isolate = true, or --isolate")
        if variable in (*runner.get("environment", ()), *own_agent.INHERITED):
            raise ConfigError(f"projects.{project}.token_env: the agent itself gets {variable}")
    return replace(agent, **_read_sandbox_keys(table, local, folder))


def has_sandbox(table: Mapping[str, Any]) -> bool:
    return bool(table.get("sandbox") or table.get("isolate"))


def _check_isolation(table: Mapping[str, Any], local: LocalKeys) -> None:
    if local.isolate and table.get("sandbox") is False:
        raise ConfigError("isolate: needs the sandbox; remove sandbox = false")
    if table.keys() & ISOLATION_KEYS and "isolate" not in table:
        raise ConfigError("isolate: must be true for allowed_hosts, ask_for_hosts and owner")
    if local.owner and not re.fullmatch(r"@[^\s:*]+:[^\s*]+", local.owner):
        raise ConfigError("owner: must be a Matrix id, such as @alice:example.org")
    for entry in local.allowed_hosts:
        if parse_entry(entry) is None:
            shown = entry.rpartition("@")[2][:80]  # a URL may have a password
            raise ConfigError(
                f"allowed_hosts: {shown!r} is not like example.org, *.example.org or localhost:8080"
            )


def _read_sandbox_keys(table: Mapping[str, Any], local: LocalKeys, folder: Path) -> dict[str, Any]:
    """Return a valid table's settings as fields of `OwnAgent`."""
    if not has_sandbox(table):
        return {}
    fields = pick(table, SANDBOX_KEYS) | {"sandbox": True}
    for key in (*SANDBOX_LISTS, "sandbox_tools"):
        fields[key] = [locate(path, folder) for path in table.get(key, ())]
    variables = local.sandbox_variables.items()
    fields["sandbox_variables"] = {name: locate(path, folder) for name, path in variables}
    return fields if local.isolate else omit(fields, ISOLATION_KEYS)


def _read_runner(given: dict[str, Any], local: LocalKeys, folder: Path) -> dict[str, Any]:
    runner: dict[str, Any] = {"kind": "exec"}
    if local.preset is not None:
        if local.preset not in presets.load():
            raise ConfigError(f"preset: must be one of {', '.join(sorted(presets.load()))}")
        runner = read_preset(local.preset)
    if local.model_url or local.model:
        if not local.chat or local.preset or "command" in given:
            raise ConfigError("model_url: needs model, and neither command nor preset")
        if problem := own_agent.find_url_problem(local.chat.model_url):
            raise ConfigError(f"model_url: {problem}")
        runner["command"] = local.chat.build_command()
    elif local.system is not None:
        raise ConfigError("system: needs model_url and model")
    if isinstance(given.get("environment"), dict):
        given["environment"] = runner.get("environment", {}) | given["environment"]
    runner |= given
    if not isinstance(runner["kind"], str) or runner["kind"] not in RUNNERS:
        raise ConfigError(f"kind: must be one of {', '.join(RUNNERS)}")
    for key in given:
        if key not in RUNNERS[runner["kind"]].model_fields:
            raise ConfigError(f'{key}: needs kind = "{list_kinds(key)[0]}"')
    return _locate_programs(runner, folder)


def _locate_programs(runner: dict[str, Any], folder: Path) -> dict[str, Any]:
    for key, example in (("command", '"tr", "a-z", "A-Z"'), ("transcriber", '"./transcribe"')):
        match runner.get(key):
            case str():
                raise ConfigError(f"{key}: must be a list of words, such as [{example}]")
            case list(command):
                runner[key] = locate_command(command, folder)
    if isinstance(socket := runner.get("socket"), str) and socket:
        runner["socket"] = locate(socket, folder)
    if isinstance(projects := runner.get("projects"), dict):
        runner["projects"] = {
            name: _locate_project(project, folder) for name, project in projects.items()
        }
    if isinstance(servers := runner.get("mcp_servers"), dict):
        runner["mcp_servers"] = {
            name: read_mcp_server(folder, f"mcp_servers.{name}", server)
            for name, server in servers.items()
        }
    return runner


def read_mcp_server(folder: Path, label: str, server: Any) -> dict[str, Any]:
    """Validate a server, and make its paths absolute from `folder`. Errors begin with `label`."""
    if isinstance(server, dict) and "/" in str(server.get("command")):
        server = server | {"command": locate(str(server["command"]), folder)}
    try:
        checked = strictjson.parse(McpServer, json.dumps(server, default=str))
    except ConfigError as error:
        raise ConfigError(f"{label}: {error}") from None
    settings = checked.model_dump(mode="json", exclude_unset=True)
    for key in settings.keys() & {"env_files", "header_files"}:
        settings[key] = {name: locate(path, folder) for name, path in settings[key].items()}
    if checked.token_file:
        settings["token_file"] = locate(checked.token_file, folder)
    return settings


def _locate_project(project: Any, folder: Path) -> Any:
    match project:
        case {"environment_script": str(script)} if script.startswith("~"):
            project = project | {"environment_script": locate(script, folder)}
    match project:
        case {"path": str(path)}:
            return project | {"path": locate(path, folder)}
    return project


def describe_agent(agent: OwnAgent) -> dict[str, Any]:
    """Return the shortest table that `read_agent` turns into this agent."""
    table: dict[str, Any] = {}
    implied: dict[str, Any] = {"kind": "exec"}
    if agent.chat:
        table |= {key: value for key, value in asdict(agent.chat).items() if value}
        implied["command"] = agent.runner["command"]
    table |= {key: value for key, value in agent.runner.items() if implied.get(key) != value}
    if (preset := find_preset(table)) and is_complete(table, preset):
        table = fold_preset(table, preset)
    table["working_directory"] = agent.directory
    settings = own_agent.collect_settings(agent)
    defaults = own_agent.collect_settings(OwnAgent({}, ""))
    changed = {key: value for key, value in settings.items() if value != defaults[key]}
    turned_off = {key: value for key, value in changed.items() if value is False}
    return table | turned_off | dict(agent.source) | changed


def _to_json(table: Mapping[str, Any]) -> str:
    return json.dumps(table, default=str)  # TOML has dates
