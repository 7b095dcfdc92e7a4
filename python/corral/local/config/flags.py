"""The flags of `corral up` that patch an agent's table in `corral.toml`."""

import argparse
import os
import shlex
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from corral.core import files
from corral.core.errors import ConfigError, UsageError
from corral.cowboy import presets
from corral.cowboy.config import BACKGROUND_TIMEOUT_MAX_S, AcpRunner
from corral.local.config import agents, expanded_presets, hand_edits, last_start, unattended
from corral.local.config.paths import locate, locate_command
from corral.local.config.toml_text import Tables
from corral.local.stack import projects
from corral.local.stack.own_agent import (
    ISOLATION_KEYS,
    SANDBOX_KEYS,
    SANDBOX_LISTS,
    SYSTEM_OPTION,
    OwnAgent,
    http_url,
    runs_chat_script,
    set_system_prompt,
)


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
    add("--preset", choices=sorted(presets.load()), help="run this coding agent")
    add("--permissions", choices=["ask", "deny", "allow"], help="for ACP tool calls (default: ask)")
    add("--mode", metavar="NAME", help="the ACP agent's mode, such as Claude's auto")
    add("--auto-continue", action="store_true", help="continue after a limit, outage or kill")
    add(
        "--unattended",
        action="store_true",
        help="for a night's work: --isolate, --auto-continue, a reviewed mode and 8-hour turns",
    )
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
    add(
        "--sandbox",
        action=argparse.BooleanOptionalAction,
        help="hide your home, secrets and processes from it; needs bubblewrap",
    )
    add(
        "--isolate",
        action=argparse.BooleanOptionalAction,
        help="--sandbox with a closed network and a hidden API key",
    )
    add("--allow-host", action="append", metavar="HOST[:PORT]", help="for --isolate; repeatable")
    add(
        "--sandbox-tools", action="store_true", help="let it run the tools on your PATH; lists them"
    )
    add(
        "--sandbox-instructions",
        action=argparse.BooleanOptionalAction,
        help="let it read your instructions and skills, such as ~/.claude/CLAUDE.md",
    )
    for flag, verb in (("--sandbox-readable", "read"), ("--sandbox-writable", "write")):
        add(flag, action="append", metavar="PATH", help=f"let it {verb} this too; repeatable")


def _add_workspace_options(add: Callable[..., object]) -> None:
    for flag, text in (
        ("--project", "offer this for `!project`; each conversation clones a git repository"),
        ("--shared-project", "like --project, but all conversations work in PATH"),
    ):
        add(flag, action="append", default=[], metavar="NAME=PATH", help=f"{text}; repeatable")
    add(
        "--project-token",
        action="append",
        default=[],
        metavar="NAME=VARIABLE",
        help="push and open pull requests with this token, which it never gets; needs --isolate",
    )
    add(
        "--project-forge",
        action="append",
        default=[],
        metavar="NAME=KIND",
        help="for a token on your own server: github, gitlab or gitea, which includes Forgejo",
    )
    add(
        "--project-forge-url",
        action="append",
        default=[],
        metavar="NAME=URL",
        help="that server's web address, if the remote does not tell",
    )
    add(
        "--follow",
        choices=("notify", "fix", "off"),
        help="what its pull requests' failures, conflicts and reviews cause; default: notify",
    )
    add("--default-project", metavar="NAME", help="where new conversations start")
    add("--shared-memory", action="store_true", help="let it keep notes across conversations")


def from_options(given: argparse.Namespace, command: Sequence[str]) -> OwnAgent | None:
    """Return the agent on the command line, else the one saved in `--dir`, else None."""
    if table := read_program(given, command):
        table["working_directory"] = str(Path.cwd())
    else:
        table = last_start.import_agent_table(given.dir, {})
    patch_settings(table, given, merges=False)
    if not table:
        return None
    late_output = table.pop("late_output", False)
    agent = agents.read_agent(table, Path.cwd(), Path.cwd())
    agent.check()
    return replace(agent, late_output=late_output)


def names_program(given: argparse.Namespace, command: Sequence[str]) -> bool:
    return bool(read_program(given, command))


def patch_program(
    table: Tables, program: Tables, name: str, folder: Path, saved_to: Path | None
) -> Tables:
    """Return the table of the agent `name` with this program, and with its other keys."""
    copied = expanded_presets.find_preset(table)
    if copied and not _has_program(table, program, folder):
        table = expanded_presets.fold_preset(table, copied)
    if _has_program(table, program, folder):
        return table
    replaced = (*agents.PROGRAM_NAMING_KEYS, "url")
    table = program | {key: value for key, value in table.items() if key not in replaced}
    invalid = agents.list_inapplicable_keys(table)
    hand_edits.leave_out(table, invalid, name, "cannot apply to the new program", saved_to)
    if not saved_to or "working_directory" not in table:
        table["working_directory"] = str(Path.cwd())
    return table


def _has_program(table: Tables, program: Tables, folder: Path) -> bool:
    current = table | {"command": locate_command(table.get("command", []), folder)}
    return all(current.get(key) == value for key, value in program.items())


def patch_settings(table: Tables, given: argparse.Namespace, *, merges: bool) -> set[str]:
    """Set and return the keys that flags name. With `merges`, other projects and servers stay."""
    settings = _read_acp_settings(given)
    changes = read_lists(given) | _read_settings(table, given) | settings
    if (settings or given.allow_mode) and agents.read_kind(table) != "acp":
        raise UsageError(
            "each of --permissions, --mode, --auto-continue, --allow-always, --allow-mode, "
            "--background-timeout, --mcp-config, --shared-memory and the project options needs "
            "--acp or --preset"
        )
    if merges:
        for key in changes.keys() & {"projects", "mcp_servers"}:
            changes[key] = _merge_members(table.get(key, {}), changes[key])
    changes |= _read_tokens(table | changes, given)
    changes |= _read_follow(table | changes, given)
    changes |= _read_sandbox_switch(table, given)
    if getattr(given, "unattended", False):
        changes |= unattended.choose_settings(table | changes)
    table |= changes
    if not merges and table.get("sandbox") is False:
        for key in SANDBOX_KEYS:
            table.pop(key, None)
    if not merges and table.get("isolate") is False:
        for key in ISOLATION_KEYS:
            table.pop(key, None)
    if changes.get("system") == "":
        del table["system"]
    return set(changes)


def _read_tokens(table: Tables, given: argparse.Namespace) -> Tables:
    """Return the table's `projects` if a flag for a token or its forge changes them."""
    variables = projects.read_token_options(getattr(given, "project_token", ()))
    kinds = projects.read_forge_options(getattr(given, "project_forge", ()))
    urls = projects.read_forge_url_options(getattr(given, "project_forge_url", ()))
    if not (variables or kinds or urls):
        return {}
    known = dict(table.get("projects", {}))
    for flag, key, values in (
        ("--project-token", "token_env", variables),
        ("--project-forge", "forge", kinds),
        ("--project-forge-url", "forge_url", urls),
    ):
        for name, value in values.items():
            if name not in known:
                hint = f"add --project {name}=PATH"
                raise UsageError(f"{flag}: there is no project {name!r}", hint=hint)
            known[name] = known[name] | {key: value}
    return {"projects": known}


def _read_follow(table: Tables, given: argparse.Namespace) -> Tables:
    """Return the table's `projects` if --follow changes those with a token."""
    mode = getattr(given, "follow", None)
    if mode is None:
        return {}
    known = dict(table.get("projects", {}))
    names = [name for name, project in known.items() if project.get("token_env")]
    if not names:
        hint = "add --project-token NAME=VARIABLE"
        raise UsageError("--follow needs a project with a token", hint=hint)
    for name in names:
        known[name] = known[name] | {"follow": mode}
    return {"projects": known}


def _merge_members(old: Tables, new: Tables) -> Tables:
    """An MCP server with another address or program does not get the old one's secrets."""
    merged = dict(old)
    for name, member in new.items():
        before = old.get(name, {})
        is_same = all(before.get(key) == member.get(key) for key in ("url", "command"))
        merged[name] = before | member if is_same else member
    return merged


def read_lists(given: argparse.Namespace) -> Tables:
    """Return the agent's lists that repeatable flags name."""
    if any("=" in name for name in given.env):
        raise UsageError(
            "--env takes a name, not NAME=value: other users can read command lines",
            hint="export the variable, or use --env-file",
        )
    lists = {"env": list(given.env), "env_files": [locate(file) for file in given.env_file]}
    for key in SANDBOX_LISTS:
        lists[key] = [locate(path) for path in getattr(given, key, None) or ()]
    lists["allowed_hosts"] = list(getattr(given, "allow_host", None) or ())
    if given.allow_mode:
        lists["modes"] = [*AcpRunner.model_fields["modes"].default, *given.allow_mode]
    return {key: entries for key, entries in lists.items() if entries}


def _read_settings(table: Tables, given: argparse.Namespace) -> Tables:
    """Return the settings that are not only for ACP agents."""
    settings: Tables = {}
    kind = agents.read_kind(table)
    if (given.env or given.env_file) and not kind:
        raise UsageError("--env and --env-file need an agent", hint="add: -- COMMAND")
    if given.late_output:
        if not kind:
            raise UsageError("--late-output needs an agent", hint="add: -- COMMAND")
        settings["late_output"] = True
    if (system := getattr(given, "system", None)) is not None:
        if "model_url" in table:
            settings["system"] = system if system.strip() else ""
        elif runs_chat_script(table.get("command", ())):
            settings["command"] = set_system_prompt(table["command"], system)
        else:
            raise UsageError("--system needs --model-url and --model")
    if (transcriber := getattr(given, "transcriber", None)) is not None:
        if kind not in ("exec", "acp"):
            raise UsageError("--transcriber needs an agent", hint="add: -- COMMAND")
        settings["transcriber"] = transcriber
    return settings


def _read_sandbox_switch(table: Tables, given: argparse.Namespace) -> Tables:
    """Return the keys that --sandbox, --isolate, --sandbox-instructions and their negations set."""
    wanted = getattr(given, "sandbox", None)
    isolate = _read_isolate(table, given)
    if wanted is None and (isolate or (isolate is False and table.get("isolate"))):
        wanted = True  # --no-isolate keeps the sandbox
    has_paths = any(getattr(given, key, None) for key in (*SANDBOX_LISTS, "sandbox_tools"))
    if (wanted or has_paths) and not agents.runs_here(table):
        raise UsageError(
            "a sandbox needs an agent that Corral starts",
            hint="add --preset, --model-url or -- COMMAND; it cannot confine an --a2a server",
        )
    is_confined = agents.has_sandbox(table) if wanted is None else wanted
    if has_paths and not is_confined:
        raise UsageError(
            "--sandbox-tools, --sandbox-readable and --sandbox-writable need --sandbox"
        )
    instructions = getattr(given, "sandbox_instructions", None)
    if instructions and not is_confined:
        raise UsageError("--sandbox-instructions needs --sandbox")
    switches = {"sandbox": wanted, "sandbox_instructions": instructions, "isolate": isolate}
    # A --no-… flag needs no key, unless the table already has one.
    present = {*table, "sandbox"} if table.get("isolate") else set(table)
    return {key: on for key, on in switches.items() if on or (on is False and key in present)}


def _read_isolate(table: Tables, given: argparse.Namespace) -> bool | None:
    wanted: bool | None = getattr(given, "isolate", None)
    if getattr(given, "sandbox", None) is False:
        if wanted:
            raise UsageError("--isolate cannot be combined with --no-sandbox")
        wanted = False
    if getattr(given, "unattended", False) and not wanted:
        has_sandbox = getattr(given, "sandbox", None) or table.get("sandbox")
        if False in (wanted, table.get("isolate"), has_sandbox):
            hint = "pass --isolate, and neither --no-isolate nor --no-sandbox"
            raise UsageError("--unattended needs isolation, which is turned off", hint=hint)
        wanted = True
    is_isolated = table.get("isolate") if wanted is None else wanted
    if getattr(given, "allow_host", None) and not is_isolated:
        raise UsageError("--allow-host needs --isolate")
    return wanted


def _read_acp_settings(given: argparse.Namespace) -> dict[str, Any]:
    mode = getattr(given, "mode", None)
    if mode is not None and not mode.strip():
        raise UsageError("--mode takes the name of one of the agent's modes")
    settings = {
        "permissions": given.permissions,
        "mode": mode,
        "auto_continue": getattr(given, "auto_continue", False),
        "allow_always": given.allow_always,
        "projects": projects.read_options(given.project, given.shared_project),
        "default_project": given.default_project,
        "shared_memory": given.shared_memory,
    }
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


def read_program(given: argparse.Namespace, command: Sequence[str]) -> Tables:
    """Return the keys for the program on the command line, if there is one."""
    if given.model_url or given.model:
        if not (given.model_url and given.model):
            raise UsageError("--model-url and --model go together")
        if command or given.preset or given.acp:
            raise UsageError("--model-url cannot be combined with COMMAND, --acp or --preset")
        return {"model_url": given.model_url, "model": given.model}
    program: Tables = {}
    if given.preset:
        program["preset"] = given.preset
    elif given.acp:
        if not command:
            raise UsageError("--acp needs a command", hint="for example: --acp -- gemini --acp")
        program["kind"] = "acp"
    if command:
        program["command"] = locate_command(list(command))
    return program


def join_system_option(argv: Sequence[str]) -> list[str]:
    """Join `--system` and its value, which argparse would take for an option after a dash."""
    words = list(argv)
    while "--system" in words[:-1]:
        index = words.index("--system")
        words[index : index + 2] = [SYSTEM_OPTION + words[index + 1]]
    return words
