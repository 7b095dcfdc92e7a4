"""The flags of `corral up` that change the tables of a `corral.toml`."""

import argparse
import json
import os
import shlex
import sys
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from corral.core import files
from corral.core.errors import ConfigError, UsageError
from corral.cowboy import presets, strictjson
from corral.cowboy.config import BACKGROUND_TIMEOUT_MAX_S, AcpRunner
from corral.local.config import accounts, agents, last_start
from corral.local.config.description import BRIDGE_DEFAULTS, NAMED_TABLES, REMOVABLE
from corral.local.config.paths import locate, locate_command, locate_files
from corral.local.config.toml_text import Tables
from corral.local.stack import projects
from corral.local.stack.bridge import A2A_NAME
from corral.local.stack.own_agent import SYSTEM_OPTION, Chat, OwnAgent, http_url, set_system_prompt


def set_agent(tables: Tables, name: str, agent: OwnAgent, previous: OwnAgent | None) -> None:
    """Describe an agent. An unchanged key keeps its spelling, such as a relative path."""
    table = tables.setdefault("agents", {}).setdefault(name, {})
    old, new = agents.describe_agent(previous) if previous else {}, agents.describe_agent(agent)
    program_keys = {"preset", "command", "model_url", "model", "kind"}
    if any(old.get(key) != new.get(key) for key in program_keys):
        old = {}
        for key in table.keys() & {*agents.PROGRAM_KEYS, "url"}:
            del table[key]
    for key in old.keys() - new.keys():
        table.pop(key, None)
    table |= {key: value for key, value in new.items() if old.get(key) != value}


def apply_bridge_flags(tables: Tables, given: argparse.Namespace, agent: str | None) -> None:
    """`agent` gets the schedules and webhooks; None leaves them to the file's first agent."""
    tables.setdefault("bridge", {})
    if given.synapse_database:
        tables["synapse_database"] = given.synapse_database
    if given.a2a:
        old = tables.setdefault("agents", {}).get(A2A_NAME, {})
        account = {key: old[key] for key in accounts.AGENT_KEYS if key in old}
        tables["agents"][A2A_NAME] = account | read_a2a_flags(given)
    target = {"agent": agent} if agent else {}
    for name, schedule in getattr(given, "schedule", ()):
        tables.setdefault("schedules", {}).setdefault(name, {}).update(schedule | target)
    for name, _, prompt in (pair.partition("=") for pair in getattr(given, "webhook", ())):
        tables.setdefault("webhooks", {}).setdefault(name, {}).update({"prompt": prompt} | target)
    declared = {key: set(tables.get(key, ())) for key in NAMED_TABLES}
    for name, _, value in (pair.partition("=") for pair in getattr(given, "bridge_setting", ())):
        path = name.split(".")
        _set_nested(tables if path[0] in NAMED_TABLES else tables["bridge"], path, value)
    # One that only --bridge-setting declares has the bridge's own default: nobody approves.
    for key, person in (("schedules", "owner"), ("webhooks", "approver")):
        members = tables.get(key)
        for name, table in members.items() if isinstance(members, dict) else ():
            if name not in declared[key] and isinstance(table, dict):
                table.setdefault(person, False)


def read_a2a_flags(given: argparse.Namespace) -> dict[str, Any]:
    table: dict[str, Any] = {"url": given.a2a, "display_name": A2A_NAME.capitalize()}
    if given.a2a_token_file:
        table["token_file"] = locate(given.a2a_token_file)
    for name, _, value in (setting.partition("=") for setting in given.a2a_setting):
        table[name] = value.split() if name == "oauth_scopes" else locate_files(value, keys=[name])
    return table


def _set_nested(table: Tables, path: Sequence[str], text: str) -> None:
    *parents, key = path
    for parent in parents:
        if not isinstance(table.get(parent), dict):
            table[parent] = {}
        table = table[parent]
    try:
        value = json.loads(text)
    except ValueError:
        value = text
    if isinstance(value, dict) and isinstance(default := BRIDGE_DEFAULTS.get(".".join(path)), dict):
        value = dict.fromkeys(default) | value  # it replaces the whole default
    table.pop(key, None)
    table |= _replace_nulls({key: locate_files(value, keys=path)})


def _replace_nulls(table: Tables) -> Tables:
    replaced: Tables = {}
    for key, value in table.items():
        if value is not None:
            replaced[key] = _replace_nulls(value) if isinstance(value, dict) else value
        elif key in REMOVABLE:
            replaced[key] = False
    return replaced


def _parse_command(text: str) -> list[str]:
    """Split a command as a shell would, and make its program's path absolute."""
    try:
        words = [text] if "/" in text and os.path.lexists(text) else shlex.split(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    return locate_command(words)


def add_options(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group(
        "your own agent",
        "COMMAND gets each message on standard input and prints the reply. It runs in the current "
        "directory with your HOME and PATH. The next start in the same --dir uses the same agent.",
    )
    add = group.add_argument
    add("--acp", action="store_true", help="COMMAND speaks the Agent Client Protocol")
    add("--preset", choices=sorted(presets.load()), help="run this ACP agent")
    add("--permissions", choices=["ask", "deny", "allow"], help="for ACP tool calls (default: ask)")
    add("--allow-always", action="store_true", help='let a sender answer "always" to a tool call')
    add("--allow-mode", action="append", metavar="ID", help="permit this `!mode`; repeatable")
    _add_workspace_options(add)
    add("--mcp-config", type=Path, metavar="FILE", help="MCP servers, as in an .mcp.json")
    add("--background-timeout", type=int, metavar="S", help="stop ACP background work after this")
    add("--late-output", action="store_true", help="also without --bridge, let it post unasked")
    add("--model-url", type=http_url, metavar="URL", help="chat with an OpenAI-compatible server")
    add("--model", metavar="NAME", help="the model for --model-url")
    add("--system", metavar="TEXT", help="the system prompt for --model-url; '' removes it")
    add(
        "--transcriber", type=_parse_command, metavar="COMMAND", help="for voice notes; gets a path"
    )
    add("--env", action="append", default=[], metavar="NAME", help="pass on a variable; repeatable")
    add("--env-file", action="append", default=[], metavar="FILE", help="pass on NAME=value lines")
    hides = "hide your home, secrets and processes from it; needs bubblewrap"
    add("--sandbox", action=argparse.BooleanOptionalAction, help=hides)
    for flag, verb in (("--sandbox-readable", "read"), ("--sandbox-writable", "write")):
        add(flag, action="append", metavar="PATH", help=f"let it {verb} this too; repeatable")


def _add_workspace_options(add: Callable[..., object]) -> None:
    for flag, text in (
        ("--project", "offer this for `!project`; each conversation clones a git repository"),
        ("--shared-project", "the same, but all conversations work in PATH"),
    ):
        add(flag, action="append", default=[], metavar="NAME=PATH", help=f"{text}; repeatable")
    add("--default-project", metavar="NAME", help="where new conversations start")
    add("--shared-memory", action="store_true", help="let it keep notes across conversations")


def from_options(given: argparse.Namespace, command: Sequence[str]) -> OwnAgent | None:
    """Return the agent on the command line, else the one saved in `--dir`, else None."""
    agent = read_options(given, command, lambda: last_start.import_agent(given.dir))
    agent = apply_sandbox_flags(given, agent, {})
    if agent is not None:
        agent.check()
    return agent


def names_program(given: argparse.Namespace, command: Sequence[str]) -> bool:
    return bool(_read_program(given, command))


def read_options(
    given: argparse.Namespace, command: Sequence[str], saved: Callable[[], OwnAgent | None]
) -> OwnAgent | None:
    """Return the agent on the command line, else the `saved` one with the options applied."""
    if any("=" in name for name in given.env):
        raise UsageError(
            "--env takes a name, not NAME=value: other users can read command lines",
            hint="export the variable, or use --env-file",
        )
    agent = _read_program(given, command) or saved()
    if given.env or given.env_file:
        if agent is None:
            raise UsageError("--env and --env-file need an agent", hint="add: -- COMMAND")
        env_files = [locate(file) for file in given.env_file]
        agent = replace(agent, env=given.env, env_files=env_files)
    if given.late_output:
        if agent is None:
            raise UsageError("--late-output needs an agent", hint="add: -- COMMAND")
        agent = replace(agent, late_output=True)
    if (system := getattr(given, "system", None)) is not None:
        if agent is None or not agent.is_chat:
            raise UsageError("--system needs --model-url and --model")
        if agent.chat:
            agent = agent.with_chat(replace(agent.chat, system=system if system.strip() else ""))
        else:
            agent.runner["command"] = set_system_prompt(agent.runner["command"], system)
    if (transcriber := getattr(given, "transcriber", None)) is not None:
        if agent is None or "command" not in agent.runner:
            raise UsageError("--transcriber needs an agent", hint="add: -- COMMAND")
        agent = replace(agent, runner=agent.runner | {"transcriber": transcriber})
    if settings := _read_acp_settings(given):
        if agent is None or agent.runner["kind"] != "acp":
            flags = (
                "--permissions, --allow-always, --allow-mode, --background-timeout, --mcp-config, "
                "--shared-memory and the project options"
            )
            raise UsageError(f"each of {flags} needs --acp or --preset")
        agent.runner.update(settings)
        strictjson.parse(AcpRunner, json.dumps(agent.runner))
    return agent


def apply_sandbox_flags(
    given: argparse.Namespace, agent: OwnAgent | None, earlier: dict[str, Any]
) -> OwnAgent | None:
    """A new program keeps the `earlier` sandbox settings: only --no-sandbox ends a sandbox."""
    wanted = getattr(given, "sandbox", None)
    lists: dict[str, Any] = {
        key: [locate(path) for path in paths]
        for key in ("sandbox_readable", "sandbox_writable")
        if (paths := getattr(given, key, None))
    }
    if agent is None:
        if wanted or lists:
            hint = "add --preset, --model-url or -- COMMAND; it cannot confine an --a2a server"
            raise UsageError("--sandbox needs an agent that Corral starts", hint=hint)
        return None
    if earlier and not agent.sandbox:
        agent = replace(agent, **earlier)
        if wanted is None:
            print("up: the agent keeps its sandbox; --no-sandbox ends it", file=sys.stderr)
    if wanted or (wanted is None and agent.sandbox):
        return replace(agent, sandbox=True, **lists)
    if lists:
        raise UsageError("--sandbox-readable and --sandbox-writable need --sandbox")
    return replace(agent, sandbox=False, sandbox_readable=(), sandbox_writable=())


def _read_acp_settings(given: argparse.Namespace) -> dict[str, Any]:
    settings = {
        "permissions": given.permissions,
        "allow_always": given.allow_always,
        "projects": projects.read_options(given.project, given.shared_project),
        "default_project": given.default_project,
        "shared_memory": given.shared_memory,
    }
    if given.allow_mode:
        settings["modes"] = [*AcpRunner.model_fields["modes"].default, *given.allow_mode]
    settings = {key: value for key, value in settings.items() if value}
    if (timeout_s := given.background_timeout) is not None:
        if not 1 <= timeout_s <= BACKGROUND_TIMEOUT_MAX_S:
            raise UsageError(f"--background-timeout takes 1 to {BACKGROUND_TIMEOUT_MAX_S} seconds")
        settings["background_timeout_s"] = timeout_s
    if given.mcp_config:
        path = Path(locate(given.mcp_config))
        config = files.read_config(path)
        servers = config.get("mcpServers", config)
        if not isinstance(servers, dict):
            raise ConfigError(f"{given.mcp_config}: mcpServers must be an object")
        settings["mcp_servers"] = {
            name: agents.read_mcp_server(path.parent, f"{given.mcp_config}: server {name}", server)
            for name, server in servers.items()
        }
    return settings


def _read_program(given: argparse.Namespace, command: Sequence[str]) -> OwnAgent | None:
    if given.model_url or given.model:
        if not (given.model_url and given.model):
            raise UsageError("--model-url and --model go together")
        if command or given.preset or given.acp:
            raise UsageError("--model-url cannot be combined with COMMAND, --acp or --preset")
        chat = Chat(given.model_url, given.model)
        return OwnAgent({"kind": "exec"}, str(Path.cwd())).with_chat(chat)
    runner: dict[str, Any] = {}
    if given.preset:
        runner = agents.read_preset(given.preset)
    if command:
        runner |= {"kind": "exec", "command": locate_command(list(command))}
    if given.acp or given.preset:
        if not runner:
            raise UsageError("--acp needs a command", hint="for example: --acp -- gemini --acp")
        runner |= {"kind": "acp", "working_directory": str(Path.cwd())}
    return OwnAgent(runner, str(Path.cwd())) if runner else None


def join_system_option(argv: Sequence[str]) -> list[str]:
    """Join `--system` and its value, which argparse would take for an option after a dash."""
    words = list(argv)
    while "--system" in words[:-1]:
        index = words.index("--system")
        words[index : index + 2] = [SYSTEM_OPTION + words[index + 1]]
    return words
