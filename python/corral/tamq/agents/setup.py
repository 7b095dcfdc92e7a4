"""The configuration that lets each agent acknowledge and reply without a permission prompt.

`tamq setup` merges it into the agent's files. `tamq run` passes it as options instead. The `send`
tool is never pre-approved, because it types into other sessions.

Only the `reply` tool may reply without a prompt, because it sends nothing but the model's text. No
agent's rule for a shell command can promise that: `cowboy reply` has `--file`, and the shell can
fill in any argument from a file or a variable. `tamq ack` sends nothing to the message's sender.
"""

import json
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from corral.tamq.agents.config_files import Fragment, JsonFragment, TextFragment, read_outdated
from corral.tamq.terminal import detect, profiles

HELP_TIMEOUT_S: Final = 20.0
APPROVED_TOOLS: Final = ("ack", "reply", "history")
APPROVED_COMMANDS: Final = ("tamq ack",)
# What `tamq setup` approved up to release 0.10. It now removes these, and the doctor names them.
_CLAUDE_WIDE_RULE: Final = "Bash(cowboy reply:*)"
_CODEX_WIDE_RULE: Final = 'prefix_rule(pattern=["cowboy", "reply"], decision="allow")'
_GEMINI_WIDE_RULE: Final = 'commandPrefix = ["tamq ack", "cowboy reply"]'
_COWBOY_VARIABLES: Final = ("COWBOY_CONFIG", "COWBOY_CONFIG_DIR", "COWBOY_RUNTIME_DIR")
_CLAUDE_RULES: Final = (
    *(f"mcp__corral__{tool}" for tool in APPROVED_TOOLS),
    *(f"Bash({command}:*)" for command in APPROVED_COMMANDS),
)


class SavedRule(NamedTuple):
    """A permission rule in one of an agent's files."""

    agent: str
    path: Path
    text: str


def find_wide_rules(environment: Mapping[str, str]) -> Iterator[SavedRule]:
    """Yield the saved rules that let an agent run `cowboy reply` without asking."""
    for agent, list_fragments in FRAGMENTS.items():
        for fragment in list_fragments(["tamq", "mcp"], environment):
            for text in read_outdated(fragment):
                yield SavedRule(agent, fragment.path, text)


def with_options(command: Sequence[str], server: Sequence[str]) -> list[str]:
    """Add the set-up options to a command that starts Codex or Claude Code.

    `server` is the MCP server's command line. An option is added only if the agent's `--help`
    lists it, so that older versions still start.
    """
    position, profile = detect.in_command(command)
    program = command[: position + 1]
    arguments = command[position + 1 :]
    if profile == profiles.CODEX.name:
        options = [f"--config=mcp_servers.corral.{line}" for line in _codex_server(server, "=")]
        if detect.uses_codex_daemon(arguments):
            options.append("--no-daemon")
    elif profile == profiles.CLAUDE_CODE.name:
        # Without "=", these options would also consume the user's prompt.
        options = [
            f"--mcp-config={json.dumps(_claude_server(server))}",
            f"--allowedTools={','.join(_CLAUDE_RULES)}",
        ]
    else:
        return list(command)
    help_text = _help(program)
    supported = [option for option in options if option.partition("=")[0] in help_text]
    return [*program, *supported, *arguments]


def _help(program: Sequence[str]) -> str:
    try:
        done = subprocess.run(
            [*program, "--help"],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=HELP_TIMEOUT_S,
            check=False,
        )
    except OSError, subprocess.TimeoutExpired:
        return ""  # starting the program reports the problem
    return done.stdout.decode(errors="replace")


def _codex_server(server: Sequence[str], equals: str = " = ") -> list[str]:
    """Return the MCP server's settings as TOML assignments."""
    settings = {
        "command": server[0],
        "args": server[1:],
        "env_vars": _COWBOY_VARIABLES,
        "startup_timeout_sec": 60,
        **{f"tools.{tool}.approval_mode": "approve" for tool in APPROVED_TOOLS},
    }
    # These JSON values are valid TOML, provided that they have no escaped surrogate pairs.
    return [key + equals + json.dumps(value, ensure_ascii=False) for key, value in settings.items()]


def _claude_server(server: Sequence[str]) -> dict[str, object]:
    entry = {"command": server[0], "args": server[1:], "alwaysLoad": True}
    return {"mcpServers": {"corral": entry}}


def _folder(environment: Mapping[str, str], variable: str, default: str = "") -> Path:
    home = Path(environment.get("HOME") or Path.home())
    return Path(environment.get(variable) or home / default)


def _codex(server: Sequence[str], environment: Mapping[str, str]) -> list[Fragment]:
    home = _folder(environment, "CODEX_HOME", ".codex")
    rules = [
        f'prefix_rule(pattern={json.dumps(command.split())}, decision="allow")'
        for command in APPROVED_COMMANDS
    ]
    return [
        TextFragment(home / "config.toml", ["[mcp_servers.corral]", *_codex_server(server)]),
        TextFragment(home / "rules/corral.rules", rules, {_CODEX_WIDE_RULE: ""}),
    ]


def _claude(server: Sequence[str], environment: Mapping[str, str]) -> list[Fragment]:
    permissions = {"permissions": {"allow": list(_CLAUDE_RULES)}}
    state = _folder(environment, "CLAUDE_CONFIG_DIR") / ".claude.json"
    settings = _folder(environment, "CLAUDE_CONFIG_DIR", ".claude") / "settings.json"
    return [
        JsonFragment(state, _claude_server(server)),
        JsonFragment(settings, permissions, [_CLAUDE_WIDE_RULE]),
    ]


def _gemini(server: Sequence[str], environment: Mapping[str, str]) -> list[Fragment]:
    home = _folder(environment, "GEMINI_CLI_HOME") / ".gemini"
    allow = ("[[rule]]", 'decision = "allow"', "priority = 100")
    prefixes = f"commandPrefix = {json.dumps(APPROVED_COMMANDS)}"
    policy = [
        *allow,
        'mcpName = "corral"',
        f"toolName = {json.dumps(APPROVED_TOOLS)}",
        *allow,
        'toolName = "run_shell_command"',
        prefixes,
    ]
    entry = {"command": server[0], "args": server[1:]}
    return [
        JsonFragment(home / "settings.json", {"mcpServers": {"corral": entry}}),
        TextFragment(home / "policies/corral.toml", policy, {_GEMINI_WIDE_RULE: prefixes}),
    ]


def _opencode(server: Sequence[str], environment: Mapping[str, str]) -> list[Fragment]:
    permissions = {f"corral_{tool}": "allow" for tool in APPROVED_TOOLS} | {"corral_send": "ask"}
    settings = {"mcp": {"corral": {"type": "local", "command": server}}, "permission": permissions}
    path = _folder(environment, "XDG_CONFIG_HOME", ".config") / "opencode/opencode.json"
    return [JsonFragment(path, settings)]


FRAGMENTS: Final[Mapping[str, Callable[[Sequence[str], Mapping[str, str]], list[Fragment]]]] = {
    "codex": _codex,
    "claude": _claude,
    "gemini": _gemini,
    "opencode": _opencode,
}
