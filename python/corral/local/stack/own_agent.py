"""The user's own agent in `corral up`: its options, its runner and its environment."""

import argparse
import json
import os
import re
import shlex
import shutil
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from corral.core import files
from corral.core.errors import ConfigError, UsageError
from corral.cowboy import presets, strictjson
from corral.cowboy.config import BACKGROUND_TIMEOUT_MAX_S, AcpRunner, McpServer
from corral.cowboy.doctor.commands import check_command, interpreter_problem
from corral.cowboy.runner.environment import for_runs
from corral.local.servers.redis import write_private
from corral.local.stack import projects

FILE_NAME: Final = "agent.json"
TURN_TIMEOUT_S: Final = 3_600
SYSTEM_OPTION: Final = "--system="  # one word, because a prompt may begin with a dash
SYSTEM_MAX_BYTES: Final = 100_000  # Linux limits an argument to 128 KiB
INHERITED: Final = ("HOME", "PATH", "USER", "LOGNAME", "SHELL", "LANG", "LC_ALL", "TZ", "TMPDIR")
_ENV_LINE: Final = re.compile(
    r"""(?:export\s+)?([A-Za-z_]\w*)\s*=\s*"""
    r"""(?:"([^"]*)"|'([^']*)'|((?:(?<==)#|[^"'\s#]).*?|))(?:\s+#.*)?"""
)


@dataclass(frozen=True)
class OwnAgent:
    """`runner` is as in sources.json. Variables are kept by name: their values may be secrets."""

    runner: dict[str, Any]
    directory: str
    env: Sequence[str] = ()
    env_files: Sequence[str] = ()
    late_output: bool = False  # on every source; the gateway's always has it
    source: Mapping[str, Any] = field(default_factory=dict)  # settings of its sources

    @property
    def is_chat(self) -> bool:
        command = self.runner.get("command", ())
        return any(word.endswith("local/agents/chat.py") for word in command)

    @property
    def turn_timeout_s(self) -> int:
        return int(self.runner.get("turn_timeout_s", TURN_TIMEOUT_S))

    def environment(self) -> dict[str, str]:
        """Read the variables that the user passed on. `--env` overrides `--env-file`."""
        variables: dict[str, str] = {}
        for file in self.env_files:
            variables |= _read_env_file(Path(file))
        for name in self.env:
            if name not in os.environ:
                raise UsageError(
                    f"--env {name}: the variable is not set",
                    hint="export it first; for a service, then repeat `corral service install`",
                )
            variables[name] = os.environ[name]
        if reserved := sorted(variables.keys() - for_runs(variables).keys()):
            raise UsageError(f"the variable {reserved[0]} is reserved and cannot be passed on")
        return {name: os.environ[name] for name in INHERITED if name in os.environ} | variables

    def configure(self, sources: dict[str, Any]) -> None:
        """Replace the built-in program in a sources.json."""
        for source in sources["sources"].values():
            if source["runner"]["kind"] == "exec":
                source["runner"] = dict(self.runner)
                if self.runner["kind"] != "echo":
                    source["runner"]["turn_timeout_s"] = self.turn_timeout_s
                source["on_interrupt"] = "notify"  # an unknown program is never started twice
                if self.late_output:
                    source["late_output"] = True
                if self.is_chat:  # which has no side effects
                    source |= {"on_interrupt": "resume", "dispatch_attempts_max": 10}
                source.update(self.source)

    def check(self) -> None:
        """Raise an error before anything starts if the agent cannot run."""
        if not Path(self.directory).is_dir():
            raise ConfigError(f"the agent's working directory {self.directory} does not exist")
        if self.runner.get("projects"):
            projects.check(self.runner["projects"], self.environment().get("PATH"))
        if "command" not in self.runner:
            return
        program = self.runner["command"][0]
        variables = {**self.environment(), **self.runner.get("environment", {})}
        if transcriber := self.runner.get("transcriber"):
            for found in check_command("transcriber", transcriber, variables.get("PATH")):
                print(f"up: warning: transcriber: {found.text} ({found.hint})", file=sys.stderr)
        has_rules = Path(program).name == "gemini" and Path(self.directory, "GEMINI.md").exists()
        if has_rules and "GEMINI_CLI_TRUST_WORKSPACE" not in variables:
            warning = "Gemini CLI ignores GEMINI.md unless it trusts this folder"
            print(f"up: warning: {warning}; --preset gemini makes it do so", file=sys.stderr)
        if path := shutil.which(program, path=self.environment().get("PATH")):
            if problem := interpreter_problem(path):
                print(f"up: warning: {problem[0]} ({problem[1]})", file=sys.stderr)
            return
        hint = "install it, or give its path"
        if Path(program).is_file():
            hint = "make it executable" if "/" in program else f"write ./{program}"
        elif " " in program:
            hint = "write the program and its arguments as separate words, without quotes"
        for preset in presets.load().values():
            if preset.runner.command[0] == program:
                package = f"{preset.npm}@{preset.version}"
                hint = f"install it with: npm install -g --prefix ~/.local {package}"
        raise UsageError(f"cannot run {program!r}: no such executable", hint=hint)


def _read_env_file(path: Path) -> dict[str, str]:
    """Read `[export] NAME=value` lines. A value may be quoted; nothing in it is expanded."""
    values = {}
    for number, line in enumerate(map(str.strip, files.read_text(path).split("\n")), 1):
        if match := _ENV_LINE.fullmatch(line):
            values[match[1]] = match[2] or match[3] or match[4] or ""
        elif line and not line.startswith("#"):
            raise ConfigError(f"{path}: line {number} is not NAME=value")
    return values


def http_url(text: str) -> str:
    """Validate a URL option."""
    if problem := find_url_problem(text):
        raise argparse.ArgumentTypeError(problem)
    return text


def find_url_problem(text: str) -> str:
    expected = "expected a URL such as http://127.0.0.1:11434"
    try:
        url = urlsplit(text)
    except ValueError:
        return expected
    if url.scheme not in {"http", "https"} or not url.hostname:
        return expected
    if url.username or url.password:
        return "the URL must not contain a user name or password"
    return ""


def _parse_command(text: str) -> list[str]:
    """Split a command as a shell would, and make its program's path absolute."""
    try:
        words = [text] if "/" in text and os.path.lexists(text) else shlex.split(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    if words and "/" in words[0]:
        words[0] = str(Path(os.path.expanduser(words[0])).absolute())  # noqa: PTH111  never raises
    return words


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
    agent = read_options(given, command, lambda: load(given.dir))
    if agent is not None:
        agent.check()
    return agent


def names_program(given: argparse.Namespace, command: Sequence[str]) -> bool:
    return bool(_runner(given, command))


def read_options(
    given: argparse.Namespace, command: Sequence[str], saved: Callable[[], OwnAgent | None]
) -> OwnAgent | None:
    """Return the agent on the command line, else the `saved` one with the options applied."""
    if any("=" in name for name in given.env):
        raise UsageError(
            "--env takes a name, not NAME=value: other users can read command lines",
            hint="export the variable, or use --env-file",
        )
    runner = _runner(given, command)
    agent = OwnAgent(runner, str(Path.cwd())) if runner else saved()
    if given.env or given.env_file:
        if agent is None:
            raise UsageError("--env and --env-file need an agent", hint="add: -- COMMAND")
        env_files = [str(Path(file).absolute()) for file in given.env_file]
        agent = replace(agent, env=given.env, env_files=env_files)
    if given.late_output:
        if agent is None:
            raise UsageError("--late-output needs an agent", hint="add: -- COMMAND")
        agent = replace(agent, late_output=True)
    if (system := getattr(given, "system", None)) is not None:
        if agent is None or not agent.is_chat:
            raise UsageError("--system needs --model-url and --model")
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
        config = files.read_config(given.mcp_config)
        servers = config.get("mcpServers", config)
        if not isinstance(servers, dict):
            raise ConfigError(f"{given.mcp_config}: mcpServers must be an object")
        folder = given.mcp_config.absolute().parent
        settings["mcp_servers"] = {
            name: read_mcp_server(folder, f"{given.mcp_config}: server {name}", server)
            for name, server in servers.items()
        }
    return settings


def read_mcp_server(folder: Path, label: str, server: Any) -> dict[str, Any]:
    """Validate a server, and make its paths absolute from `folder`. Errors begin with `label`."""

    def locate(path: str) -> str:
        return str(folder / os.path.expanduser(path))  # noqa: PTH111  never raises

    if isinstance(server, dict) and "/" in str(server.get("command")):
        server = server | {"command": locate(str(server["command"]))}
    try:
        checked = strictjson.parse(McpServer, json.dumps(server, default=str))
    except ConfigError as error:
        raise ConfigError(f"{label}: {error}") from None
    settings = checked.model_dump(mode="json", exclude_unset=True)
    for key in settings.keys() & {"env_files", "header_files"}:
        settings[key] = {name: locate(path) for name, path in settings[key].items()}
    if checked.token_file:
        settings["token_file"] = locate(checked.token_file)
    return settings


def _runner(given: argparse.Namespace, command: Sequence[str]) -> dict[str, Any]:
    if given.model_url or given.model:
        if not (given.model_url and given.model):
            raise UsageError("--model-url and --model go together")
        if command or given.preset or given.acp:
            raise UsageError("--model-url cannot be combined with COMMAND, --acp or --preset")
        command = build_chat_command(given.model_url, given.model)
    runner: dict[str, Any] = {}
    if given.preset:
        runner = presets.load()[given.preset].runner.model_dump(mode="json", exclude_unset=True)
    if command:
        program = str(Path(command[0]).absolute()) if "/" in command[0] else command[0]
        runner |= {"kind": "exec", "command": [program, *command[1:]]}
    if given.acp or given.preset:
        if not runner:
            raise UsageError("--acp needs a command", hint="for example: --acp -- gemini --acp")
        runner |= {"kind": "acp", "working_directory": str(Path.cwd())}
    return runner


def build_chat_command(url: str, model: str) -> list[str]:
    chat = str(Path(__file__).parents[1] / "agents" / "chat.py")
    return [sys.executable, "-IS", chat, "--url", url, "--model", model]


def set_system_prompt(command: Sequence[str], system: str) -> list[str]:
    """Return the chat agent's command with this system prompt. A blank one is left out."""
    if "\0" in system or len(system.encode(errors="replace")) > SYSTEM_MAX_BYTES:
        raise ConfigError(f"system: must be text of at most {SYSTEM_MAX_BYTES} bytes")
    words = [word for word in command if not word.startswith(SYSTEM_OPTION)]
    return [*words, SYSTEM_OPTION + system] if system.strip() else words


def join_system_option(argv: Sequence[str]) -> list[str]:
    """Join `--system` and its value, which argparse would take for an option after a dash."""
    words = list(argv)
    while "--system" in words[:-1]:
        index = words.index("--system")
        words[index : index + 2] = [SYSTEM_OPTION + words[index + 1]]
    return words


def save(agent: OwnAgent, directory: Path) -> None:
    """Remember the agent, so that messages still queued at the next start reach the same one."""
    fields = asdict(agent)
    fields["late_output"] |= bool(fields.pop("source").get("late_output"))  # as 0.3 reads it
    write_private(directory / FILE_NAME, json.dumps(fields, indent=2) + "\n")


def load(directory: Path) -> OwnAgent | None:
    path = directory / FILE_NAME
    if not os.access(path, os.F_OK):
        return None
    try:
        agent = OwnAgent(**files.read_config(path))
        program = agent.runner["command"][0]
    except (TypeError, LookupError):
        raise ConfigError(f"{path} is damaged", hint="delete it, or name an agent") from None
    if agent.runner.get("linked_files") == "offer":  # a preset, perhaps from before this setting
        agent.runner.setdefault("shared_memory", False)
    print(f"up: using the saved agent {program!r}; delete {path} to reset it", file=sys.stderr)
    return agent
