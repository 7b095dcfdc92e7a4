"""The user's own agent in `corral up`: its runner and its environment."""

import contextlib
import json
import os
import shutil
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final, Self
from urllib.parse import urlsplit

from corral.core.diagnosis.findings import Finding
from corral.core.errors import ConfigError, CorralError, UsageError
from corral.core.http import proxies
from corral.core.system.mounts import is_usable_folder
from corral.cowboy import presets
from corral.cowboy.doctor.commands import check_command, interpreter_problem
from corral.local.stack import agent_path, projects
from corral.local.stack.agent_settings import (
    SANDBOX_KEYS,
    IsolationSettings,
    SandboxSettings,
    VariableSettings,
)
from corral.local.stack.findings import warn
from corral.runner.acp.tools import mcp
from corral.runner.adapter_versions import check_adapter, check_retries
from corral.runner.environment import for_runs, read_variables
from corral.runner.forge.setup import tokens
from corral.runner.network.plan import ForgePlan
from corral.runner.sandbox.confinement import HomesPlan, Sandbox, SandboxPlan
from corral.runner.spending import countable

FILE_NAME: Final = "agent.json"
TURN_TIMEOUT_S: Final = 3_600
SYSTEM_OPTION: Final = "--system="  # one word, because a prompt may begin with a dash
SYSTEM_MAX_BYTES: Final = 100_000  # Linux limits an argument to 128 KiB
INHERITED: Final = (
    "HOME",
    "PATH",
    "USER",
    "LOGNAME",
    "SHELL",
    "LANG",
    "LC_ALL",
    "TZ",
    "TMPDIR",
    "__NIXOS_SET_ENVIRONMENT_DONE",  # without it, NixOS replaces PATH in Codex's login shell
)


@dataclass(frozen=True)
class Chat:
    """A model on an OpenAI-compatible server. The fields are keys of `corral.toml`."""

    model_url: str
    model: str
    system: str = ""

    def build_command(self) -> list[str]:
        script = str(Path(__file__).parents[1] / "agents" / "chat.py")
        command = [sys.executable, "-IS", script, "--url", self.model_url, "--model", self.model]
        return set_system_prompt(command, self.system)


@dataclass(frozen=True)
class OwnAgent(IsolationSettings, SandboxSettings, VariableSettings):
    """An agent that runs here. `runner` is as in sources.json."""

    runner: dict[str, Any]
    directory: str
    late_output: bool = False  # on every source; the gateway's always has it
    source: Mapping[str, Any] = field(default_factory=dict)  # settings of its sources
    chat: Chat | None = None  # determines the runner's command
    sandbox_plan: SandboxPlan | None = None  # from the sandbox's keys, and the deployment

    @property
    def homes(self) -> HomesPlan | None:
        return self.sandbox_plan.homes if self.sandbox_plan else None

    @property
    def token_variables(self) -> dict[str, str]:
        """The name of each token's variable, by project."""
        named = self.runner.get("projects", {}).items()
        return {name: project["token_env"] for name, project in named if project.get("token_env")}

    @property
    def variable_names(self) -> list[str]:
        """What its runner takes from the environment. A token may be in `env_files` instead."""
        return [*self.env, *self.token_variables.values()]

    @property
    def forges(self) -> Mapping[str, ForgePlan]:
        if self.sandbox_plan is None:
            return {}
        return self.sandbox_plan.forges or {}

    def with_chat(self, chat: Chat) -> Self:
        return replace(self, chat=chat, runner=self.runner | {"command": chat.build_command()})

    @property
    def is_chat(self) -> bool:
        """Also true for a command in which a person names the chat agent's script."""
        return runs_chat_script(self.runner.get("command", ()))

    @property
    def turn_timeout_s(self) -> int:
        return int(self.runner.get("turn_timeout_s", TURN_TIMEOUT_S))

    def environment(self) -> dict[str, str]:
        """Read the variables that the user passed on. `--env` overrides `--env-file`."""
        passed = read_variables(map(Path, self.env_files), self.env, os.environ)
        return self.select_variables() | passed

    def collect_variables(self) -> dict[str, str]:
        """Return all its variables, as far as they can be read. `check` reports the rest."""
        variables = self.select_variables()
        with contextlib.suppress(CorralError, OSError):
            variables = self.environment()
        return {**variables, **self.runner.get("environment", {})}

    def select_variables(self) -> dict[str, str]:
        """Return what the agent gets of this process's variables. Its runner reads the files."""
        names = (*INHERITED, *self.variable_names)
        variables = agent_path.read_user_variables(is_sandboxed=self.sandbox)
        selected = {name: variables[name] for name in names if name in variables}
        if self.isolate:  # for its proxy
            selected |= proxies.collect_variables()
        return for_runs(selected)

    def list_runner_options(self) -> list[str]:
        return [
            f"--directory={Path(self.directory).absolute()}",
            *(f"--env-file={Path(file).absolute()}" for file in self.env_files),
            *(f"--env={name}" for name in self.env),
        ]

    def plan_sandbox(self, *readable: Path) -> SandboxPlan:
        """Return the sandbox's plan, with further paths."""
        if (plan := self.sandbox_plan) is None:
            raise ConfigError("sandbox: needs a deployment that `corral up` has described")
        return replace(plan, readable=(*plan.readable, *readable))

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

    def check(self) -> Iterator[Finding]:
        """Yield warnings, and raise an error if the agent cannot run."""
        if not is_usable_folder(self.directory):
            raise ConfigError(
                f"working_directory: {self.directory} does not exist or cannot be entered",
                hint="restore or mount it, or correct its path",
            )
        if self.runner.get("projects"):
            yield from projects.check(self.runner["projects"], self.environment().get("PATH"))
        for project in self.forges:
            self.check_token(project)
        if "command" not in self.runner:
            return
        program = self.runner["command"][0]
        variables = {**self.environment(), **self.runner.get("environment", {})}
        if self.runner.get("task_cost_max"):
            network = self.sandbox_plan.network if self.sandbox_plan else None
            countable.check_cap(network, self.runner["command"], variables)
        for warning in self._check_optional_parts(variables.get("PATH")):
            yield warn(warning)
        has_rules = Path(program).name == "gemini" and Path(self.directory, "GEMINI.md").exists()
        if has_rules and "GEMINI_CLI_TRUST_WORKSPACE" not in variables:
            warning = "Gemini CLI ignores GEMINI.md unless it trusts this folder"
            yield warn(f"{warning}; --preset gemini makes it do so")
        path = shutil.which(program, path=variables.get("PATH"))
        if not path:
            raise UsageError(
                f"cannot run {program!r}: no such executable", hint=_advise_on_missing(program)
            )
        if problem := interpreter_problem(path):
            text, hint = problem
            yield warn(f"{text} ({hint})")
        search_path = variables.get("PATH", os.defpath)
        sandbox = Sandbox(self.sandbox_plan) if self.sandbox_plan else None
        findings = list(check_adapter(self.runner["command"], search_path, sandbox))
        if self.runner.get("auto_continue"):
            findings += check_retries(self.runner["command"], search_path)
        for finding in findings:
            yield warn(finding.text, finding.hint)
        if sandbox:
            sandbox.probe([os.path.abspath(path)], search_path)  # noqa: PTH100

    def check_token(self, project: str) -> None:
        forge = self.forges[project]
        if forge.problem:
            raise ConfigError(f"projects.{project}: {forge.problem}")
        from_files = read_variables(map(Path, self.env_files), (), {})
        if not tokens.read_token(forge, self.select_variables() | from_files):
            raise UsageError(
                f"projects.{project}.token_env: {forge.variable} is not set, or holds no token",
                hint="export it first; for a service, then repeat `corral service install`",
            )

    def _check_optional_parts(self, search_path: str | None) -> Iterator[str]:
        """The agent still answers without its transcriber or an MCP server."""
        for path in (*self.sandbox_readable, *self.sandbox_writable):
            if self.sandbox and not os.access(path, os.F_OK):
                yield f"sandbox: {path} does not exist, or you cannot reach it"
        commands = {"transcriber": self.runner.get("transcriber")}
        for name, server in self.runner.get("mcp_servers", {}).items():
            if server.get("command"):
                commands[f"mcp_servers.{name}"] = [server["command"]]
            for path in mcp.list_server_secrets(server):
                if not os.access(path, os.R_OK):
                    yield f"mcp_servers.{name}: {path} does not exist, or you cannot read it"
        for setting, command in commands.items():
            if command:
                for finding in check_command(setting, command, search_path):
                    yield f"{setting}: {finding.text} ({finding.hint})"


def _advise_on_missing(program: str) -> str:
    hint = "install it, or give its path"
    if os.path.isfile(program):  # noqa: PTH113  never raises
        hint = "make it executable" if "/" in program else f"write ./{program}"
    elif " " in program:
        hint = "write the program and its arguments as separate words, without quotes"
    for preset in presets.load().values():
        if preset.runner.command[0] == program:
            hint = f"install it with: {preset.describe_installation()}"
    return hint


def runs_chat_script(command: Sequence[str]) -> bool:
    return any(word.endswith("local/agents/chat.py") for word in command)


def find_url_problem(text: str) -> str:
    """Return why the text is no usable HTTP URL, or an empty text if it is one."""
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


def set_system_prompt(command: Sequence[str], system: str) -> list[str]:
    """Return the chat agent's command with this system prompt. A blank one is left out."""
    if "\0" in system or len(system.encode(errors="replace")) > SYSTEM_MAX_BYTES:
        raise ConfigError(f"system: must be text of at most {SYSTEM_MAX_BYTES} bytes")
    words = [word for word in command if not word.startswith(SYSTEM_OPTION)]
    return [*words, SYSTEM_OPTION + system] if system.strip() else words


def collect_settings(agent: OwnAgent) -> dict[str, Any]:
    """Return the fields that `corral.toml` and `agent.json` have in common, with lists as lists."""
    values = {
        key: getattr(agent, key) for key in ("env", "env_files", "late_output", *SANDBOX_KEYS)
    }
    return {key: list(one) if isinstance(one, list | tuple) else one for key, one in values.items()}


def format_agent(agent: OwnAgent) -> str:
    """Return the text of `agent.json`. Earlier releases refuse a key that they do not know."""
    fields = {"runner": agent.runner, "directory": agent.directory, **collect_settings(agent)}
    fields["late_output"] |= bool(agent.source.get("late_output"))
    return json.dumps(fields, indent=2) + "\n"
