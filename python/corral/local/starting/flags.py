"""Read the command line of `corral up` into options and edits.

No other module sees what argparse returns.
"""

import argparse
import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Any, Final, NoReturn

from corral.core import files
from corral.core.errors import ConfigError, UsageError
from corral.local.config import account_patch, accounts, agents
from corral.local.config.declarations import AGENT_SETTINGS, PROJECT_SETTINGS, Setting
from corral.local.config.edits import Edit, Target
from corral.local.config.paths import locate, locate_command, locate_files
from corral.local.config.toml_text import Tables
from corral.local.stack import projects
from corral.local.stack.agent_host import AGENT_NAME
from corral.local.stack.bridge import A2A_NAME
from corral.local.stack.own_agent import SYSTEM_OPTION
from corral.local.starting.parser import PROCESSES, build_parser
from corral.runner.forge.setup.remotes import is_web_root

# The order in which these keys enter an agent's table. Any other key comes before them.
_KEY_ORDER: Final = (
    "late_output",
    "system",
    "transcriber",
    "permissions",
    "mode",
    "auto_continue",
    "allow_always",
    "projects",
    "default_project",
    "shared_memory",
    "background_timeout_s",
    "mcp_servers",
)


@dataclass(frozen=True, kw_only=True)
class Options:
    """The flags that say what the command does, or how its edits apply."""

    named_dir: Path | None
    print_dir: bool
    config: Path | None
    save: bool
    add: bool
    check: bool
    service: bool
    now: bool
    bridge: bool
    agents_only: bool
    unattended: bool
    sandbox_tools: bool
    account: str | None
    take_over: bool
    replace_cross_signing: Sequence[str | None]
    synapse_database: str | None
    processes: Sequence[str]
    agent: str
    server: str | None

    @property
    def is_plain(self) -> bool:
        """Whether a flag is for a deployment without Matrix."""
        return bool(self.processes or self.server) or self.agent != AGENT_NAME


class CommandLine:
    """A parsed command line. Raises `SystemExit` for a mistake that argparse reports."""

    def __init__(self, argv: Sequence[str], command_name: str) -> None:
        self._parser = build_parser(command_name)
        end = argv.index("--") if "--" in argv else len(argv)
        self._command = list(argv[end + 1 :])
        given = self._given = self._parser.parse_args(_join_system_option(argv[:end]))
        if end < len(argv) and not self._command:
            self.refuse("expected a command after --")
        if set(self._command) <= set(PROCESSES):  # `up -- redis` names processes
            given.processes = [*given.processes, *self._command]
            self._command = []
        for name in given.processes:
            if name not in PROCESSES:
                self.refuse(
                    f"no process {name}; there are: {' '.join(PROCESSES)}. "
                    "Put -- before an agent's command"
                )
        given.bridge |= bool(given.a2a or given.account)
        self.options = Options(**{one.name: vars(given)[one.name] for one in fields(Options)})

    def refuse(self, problem: str) -> NoReturn:
        """Print the usage and the problem, and exit."""
        self._parser.error(problem)

    def find_named_agent(self) -> str:
        """Return the agent whose server or program is on the command line, if there is one."""
        if self._given.a2a:
            return A2A_NAME
        return AGENT_NAME if _read_program(self._given, self._command) else ""

    def check_bridge_flags(self, *, has_bridge: bool) -> None:
        given = self._given
        if given.a2a_token_file and not given.a2a:
            self.refuse("--a2a-token-file needs --a2a")
        if not all(given.a2a and "=" in setting for setting in given.a2a_setting):
            self.refuse("--a2a-setting needs --a2a, and the form NAME=VALUE")
        if not all(has_bridge and "=" in pair for pair in (*given.webhook, *given.bridge_setting)):
            self.refuse("--webhook and --bridge-setting need --bridge, and the form NAME=VALUE")
        if given.schedule and not has_bridge:
            self.refuse("--schedule needs --bridge")

    def read_edits(self) -> list[Edit]:
        """Return the edits. Raises `UsageError` for a bad value, or `ConfigError` for its file."""
        given = self._given
        program = _read_program(given, self._command)
        if given.account and given.a2a and program:
            self.refuse(account_patch.ONE_AGENT)
        return [
            *(Edit(Target.PROGRAM, key, value, "COMMAND") for key, value in program.items()),
            *sorted(_read_agent_edits(given), key=_rank_edit),
            *_read_project_edits(given),
            *_read_plain_edits(given),
            *_read_bridge_edits(given),
        ]


def _join_system_option(argv: Sequence[str]) -> list[str]:
    """Join `--system` and its value, which argparse would take for an option after a dash."""
    words = list(argv)
    while "--system" in words[:-1]:
        index = words.index("--system")
        words[index : index + 2] = [SYSTEM_OPTION + words[index + 1]]
    return words


def _read_program(given: argparse.Namespace, command: list[str]) -> Tables:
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
        program["command"] = locate_command(command)
    return program


def _read_agent_edits(given: argparse.Namespace) -> Iterator[Edit]:
    if given.mode is not None and not given.mode.strip():
        raise UsageError("--mode takes the name of one of the agent's modes")
    if any("=" in name for name in given.env or ()):
        raise UsageError(
            "--env takes a name, not NAME=value: other users can read command lines",
            hint="export the variable, or use --env-file",
        )
    for key, setting in AGENT_SETTINGS.items():
        value = vars(given)[key]
        if value not in (None, ""):
            yield Edit(Target.AGENT, key, _convert_value(setting, value), setting.flag.name)
    if given.system is not None:
        yield Edit(Target.AGENT, "system", given.system if given.system.strip() else "", "--system")
    if offered := projects.read_options(given.project, given.shared_project):
        yield Edit(Target.AGENT, "projects", offered, "--project")
    if given.mcp_config:
        yield Edit(Target.AGENT, "mcp_servers", _read_mcp_config(given.mcp_config), "--mcp-config")


def _rank_edit(edit: Edit) -> int:
    return _KEY_ORDER.index(edit.key) if edit.key in _KEY_ORDER else -1


def _convert_value(setting: Setting, value: Any) -> Any:
    """Return what the table gets for a flag's value. A list begins with its default entries."""
    if setting.is_list:
        entries = map(locate, value) if setting.flag.takes_path else value
        return [*setting.field.default, *entries]
    if setting.flag.takes_path:
        return locate(value)
    _check_range(setting, value)
    return value


def _check_range(setting: Setting, value: Any) -> None:
    """Name the flag for a number outside its field's range. The model reports other faults."""
    if value is False:  # from the flag's `--no-` form
        return
    limits = setting.limits
    lowest = next((limit.ge for limit in limits if hasattr(limit, "ge")), None)
    highest = next((limit.le for limit in limits if hasattr(limit, "le")), None)
    if lowest is not None and highest is not None and not lowest <= value <= highest:
        unit = " seconds" if setting.key.endswith("_s") else ""
        raise UsageError(f"{setting.flag.name} takes {lowest} to {highest}{unit}")


def _read_mcp_config(file: Path) -> Tables:
    path = Path(locate(file))
    config = files.read_config(path)
    servers = config.get("mcpServers", config)
    if not isinstance(servers, dict):
        raise ConfigError(f"{file}: mcpServers must be an object")
    return {
        name: agents.read_mcp_server(path.parent, f"{file}: server {name}", server)
        for name, server in servers.items()
    }


def _read_project_edits(given: argparse.Namespace) -> Iterator[Edit]:
    for key, setting in PROJECT_SETTINGS.items():
        flag = setting.flag
        value = vars(given)[setting.destination]
        if value is None:
            continue
        if not flag.names_project:
            yield Edit(Target.PROJECT, key, _convert_value(setting, value), flag.name)
            continue
        for pair in value:
            name, _, text = pair.partition("=")
            if hint := _advise_on_project_value(setting, text):
                raise UsageError(f"{flag.name} takes {flag.metavar}", hint=hint)
            yield Edit(Target.PROJECT, key, text, flag.name, (name,))


def _advise_on_project_value(setting: Setting, text: str) -> str:
    """Return how to correct the value, or nothing if it is usable."""
    is_token = re.match(r"gh[a-z]_\w{30}|github_pat_|[0-9a-f]{40}", text)
    if setting.key == "token_env" and (is_token or not text.isidentifier()):
        return "export the token, and name its variable, as in shop=GH_TOKEN"
    if setting.key == "forge" and text not in setting.choices:
        return "KIND is github, gitlab or gitea, as in shop=gitea; Forgejo is gitea"
    if setting.key == "forge_url" and not is_web_root(text.rstrip("/")):
        return "give the server's web address without a login, as in shop=https://example.org"
    return "" if text else "write the project's name, then = and the value"


def _read_plain_edits(given: argparse.Namespace) -> Iterator[Edit]:
    """Yield the edits of the flags that set one key to their value."""
    for target, key, value, flag in (
        (Target.SERVER, "url", given.a2a, "--a2a"),
        (Target.SERVER, "token_file", given.a2a_token_file, "--a2a-token-file"),
        (Target.ACCOUNT, "account", given.account, "--account"),
        (Target.ACCOUNT, accounts.PASSWORD, given.password_file, "--password-file"),
        (Target.ACCOUNT, accounts.TOKEN, given.token_file, "--token-file"),
        (Target.ACCOUNT, "homeserver_url", given.homeserver, "--homeserver"),
        (Target.ACCOUNT, "allowed_senders", given.allow, "--allow"),
        (Target.TOP, "synapse_database", given.synapse_database, "--synapse-database"),
        (Target.GATEWAY, "listen", given.listen, "--listen"),
        (Target.GATEWAY, "tls", given.tls, "--tls"),
    ):
        if value is not None:
            yield Edit(target, key, locate(value) if isinstance(value, Path) else value, flag)


def _read_bridge_edits(given: argparse.Namespace) -> Iterator[Edit]:
    for pair in given.a2a_setting:
        key, _, text = pair.partition("=")
        value = text.split() if key == "oauth_scopes" else locate_files(text, keys=[key])
        yield Edit(Target.SERVER, key, value, "--a2a-setting")
    for name, schedule in given.schedule:
        for key, text in schedule.items():
            yield Edit(Target.JOB, key, text, "--schedule", ("schedules", name))
    for pair in given.webhook:
        name, _, prompt = pair.partition("=")
        yield Edit(Target.JOB, "prompt", prompt, "--webhook", ("webhooks", name))
    for pair in given.bridge_setting:
        name, _, text = pair.partition("=")
        *parents, key = path = name.split(".")
        value = locate_files(_parse_json_or_text(text), keys=path)
        yield Edit(Target.BRIDGE, key, value, "--bridge-setting", tuple(parents))


def _parse_json_or_text(text: str) -> Any:
    try:
        return json.loads(text)
    except ValueError:
        return text
