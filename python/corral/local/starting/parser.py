"""The options of `corral up`, and their help. An agent's settings declare their own."""

import argparse
import os
import re
import shlex
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

from corral.bridge.config.account_settings import USER_ID
from corral.core.times.misreads import find_doubt
from corral.core.times.recurrence import RecurrenceError, parse_when
from corral.cowboy import presets
from corral.local import hints
from corral.local.config.declarations import AGENT_SETTINGS, PROJECT_SETTINGS, Setting
from corral.local.config.description import SYNAPSE_DATABASES
from corral.local.config.paths import locate_command
from corral.local.stack.agent_host import AGENT_NAME
from corral.local.stack.cowboy import DAEMON, REDIS, RUNNER
from corral.local.stack.own_agent import find_url_problem

PROCESSES = (REDIS, RUNNER, DAEMON)
NOW_HELP = "interrupt running turns, instead of waiting up to five minutes for them"
DESCRIPTION = """\
Run a local deployment {when}.
Its data is kept for the next start.

examples:
  Any command that reads standard input, on a local Matrix server:
    %(prog)s --bridge -- rev

  A model in Ollama:
    %(prog)s --bridge --model llama3.2 \\
      --model-url http://127.0.0.1:11434

  Claude Code in a sandbox, with a Matrix account that your phone can reach:
    %(prog)s --preset claude --env ANTHROPIC_API_KEY \\
      --isolate --account @bot:example.org --allow @me:example.org
"""


class _ExampleFormatter(argparse.HelpFormatter):
    """Keeps the layout of a description that has several lines, and wraps the others."""

    def _fill_text(self, text: str, width: int, indent: str) -> str:
        return text if "\n" in text else super()._fill_text(text, width, indent)


def build_parser(command_name: str) -> argparse.ArgumentParser:
    when = "now and at boot, with systemd" if command_name == "service install" else "until Ctrl-C"
    parser = argparse.ArgumentParser(
        prog=f"{hints.program()} {command_name}",
        usage="%(prog)s [--bridge | --account USER | --agents-only] [OPTION…] "
        "[PROCESS…] [-- COMMAND…]",
        description=DESCRIPTION.format(when=when),
        formatter_class=_ExampleFormatter,
        allow_abbrev=False,
        add_help=False,  # its group would come before the common options
    )
    settings = (*AGENT_SETTINGS.values(), *PROJECT_SETTINGS.values())
    remaining = {setting.flag.name: setting for setting in settings}
    _add_common_options(parser, remaining)
    add = parser.add_argument_group("options").add_argument
    add("-h", "--help", action="help", help="show this help message and exit")
    add(
        "--dir",
        dest="named_dir",
        metavar="DIR",
        type=Path,
        help="where the data is kept (default: under ~/.local/state/corral)",
    )
    add("--print-dir", action="store_true", help="print the data directory and exit")
    add("--config", type=Path, metavar="FILE", help="use this corral.toml, now and from now on")
    add("--check", action="store_true", help="validate and print the configuration, and exit")
    add("--service", action="store_true", help="print no secrets or replies")
    parser.set_defaults(now=False)
    if command_name == "service install":
        add("--now", action="store_true", help=NOW_HELP)
    _add_agent_options(parser, remaining)
    _add_matrix_options(parser)
    _add_account_options(parser)
    _add_gateway_options(parser)
    add = parser.add_argument_group("without Matrix").add_argument
    add(
        "processes",
        nargs="*",
        metavar="PROCESS",
        help="start only redis, runner or daemon (default: all)",
    )
    add("--agent", default=AGENT_NAME, help="a built-in agent (default: %(default)s)")
    add(
        "--server",
        choices=["redis", "valkey"],
        help="the server to run; default: the first one found",
    )
    return parser


def _add_common_options(parser: argparse.ArgumentParser, remaining: dict[str, Setting]) -> None:
    add = parser.add_argument_group("to get started").add_argument
    add("--bridge", action="store_true", help="run a local Matrix server, with its bridge")
    add(
        "--account",
        type=_parse_user_id,
        metavar="USER",
        help="the agent's Matrix account, not your own",
    )
    add(
        "--allow",
        action="append",
        type=_parse_user_id,
        metavar="USER",
        help="who may use the agent, such as @me:example.org; repeatable",
    )
    add("--preset", choices=sorted(presets.load()), help="run this coding agent")
    _add_setting(add, remaining.pop("--env"))
    add("--model-url", type=_parse_url, metavar="URL", help="chat with an OpenAI-compatible server")
    add("--model", metavar="NAME", help="the model for --model-url")
    _add_setting(add, remaining.pop("--isolate"))
    add(
        "--sandbox-tools", action="store_true", help="let it run the tools on your PATH; lists them"
    )
    add(
        "--project",
        action="append",
        default=[],
        metavar="NAME=PATH",
        help="offer this for `!project`; each conversation clones a git repository; repeatable",
    )
    add(
        "--unattended",
        action="store_true",
        help="for a night's work: --isolate, --auto-continue, a reviewed mode and 8-hour turns",
    )
    add("--save", action="store_true", help="write these options to the deployment's corral.toml")
    add("--add", action="store_true", help="let list flags such as --allow add, and not replace")


def _add_agent_options(parser: argparse.ArgumentParser, remaining: dict[str, Setting]) -> None:
    add = parser.add_argument_group(
        "your own agent",
        "COMMAND gets each message on standard input and prints the reply. It runs in the current "
        "directory with your HOME and PATH. The next start in the same --dir uses the same agent.",
    ).add_argument

    def place(*flags: str) -> None:
        """Give declared flags this place in the help. Those that get none come last."""
        for flag in flags:
            _add_setting(add, remaining.pop(flag))

    add("--acp", action="store_true", help="COMMAND speaks the Agent Client Protocol")
    place("--permissions", "--mode", "--auto-continue")
    place("--task-cost-max", "--allow-always", "--allow-mode")
    add(
        "--shared-project",
        action="append",
        default=[],
        metavar="NAME=PATH",
        help="like --project, but all conversations work in PATH; repeatable",
    )
    place(*(setting.flag.name for setting in PROJECT_SETTINGS.values()))
    place("--default-project", "--shared-memory")
    add("--mcp-config", type=Path, metavar="FILE", help="MCP servers, as in an .mcp.json")
    place("--background-timeout", "--late-output")
    add("--system", metavar="TEXT", help="the system prompt for --model-url; '' removes it")
    place("--transcriber", "--env-file", "--sandbox", "--allow-host", "--sandbox-instructions")
    place(*remaining)


def _add_setting(add: Callable[..., object], setting: Setting) -> None:
    """Derive an option from a setting's declaration. Its value is None unless it is given."""
    flag = setting.flag
    form: dict[str, Any] = {"metavar": flag.metavar or None}
    if setting.value_type is bool:
        form = {"action": argparse.BooleanOptionalAction if flag.negatable else "store_true"}
    elif setting.is_list or flag.names_project:
        form["action"] = "append"
    elif setting.choices:
        form["choices"] = setting.choices
    elif flag.takes_command:
        form["type"] = _parse_command
    else:
        form["type"] = setting.value_type
    add(flag.name, dest=setting.destination, default=None, help=flag.help, **form)
    if flag.negatable and setting.value_type is not bool:
        negated = flag.name.replace("--", "--no-", 1)
        off = f"set {setting.key} = false, which turns its default off"
        add(negated, dest=setting.destination, action="store_false", default=None, help=off)


def _add_matrix_options(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument_group("with Matrix").add_argument
    add_list = partial(add, action="append", default=[])
    add("--a2a", type=_parse_url, metavar="URL", help="bridge to this A2A server")
    add("--a2a-token-file", type=Path, metavar="FILE", help="the bearer token for --a2a")
    add_list(
        "--a2a-setting",
        metavar="NAME=VALUE",
        help="an agent setting for --a2a, such as api_key_file=FILE",
    )
    add_list(
        "--webhook",
        metavar="NAME=PROMPT",
        help="send each POST to /hooks/NAME to the agent with this prompt, and post its reply",
    )
    add_list(
        "--schedule",
        type=_parse_schedule,
        metavar="NAME=WHEN PROMPT",
        help="ask the agent regularly, such as 'morning=every day at 08:00 Summarise the news'",
    )
    add_list(
        "--bridge-setting",
        metavar="NAME=VALUE",
        help="a bridge setting as JSON or text, such as unprompted_budget.runs=500 or "
        "webhooks.NAME.auth=gitea",
    )
    add(
        "--synapse-database",
        choices=SYNAPSE_DATABASES,
        help="where Synapse stores its data; default: as last time, or sqlite",
    )


def _add_account_options(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group(
        "with an account on any Matrix server",
        "No Synapse runs here. Without a password or token file, the password is asked for once.",
    )
    add = group.add_argument
    add_secret = group.add_mutually_exclusive_group().add_argument
    add_secret("--password-file", type=Path, metavar="FILE", help="the account's password")
    add_secret("--token-file", type=Path, metavar="FILE", help="an access token instead")
    add("--take-over", action="store_true", help="take the accounts from another deployment, once")
    add(
        "--homeserver",
        type=_parse_url,
        metavar="URL",
        help="the account's server; default: from .well-known",
    )
    add(
        "--replace-cross-signing",
        action="append",
        default=[],
        nargs="?",
        type=_parse_user_id,
        metavar="USER",
        help="replace the keys that an app gave this account, once; repeatable",
    )


def _add_gateway_options(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument_group("for a bridge on another machine").add_argument
    add("--agents-only", action="store_true", help="run only the agents and their gateway")
    add("--listen", metavar="ADDRESS:PORT", help="accept the bridge there, such as 0.0.0.0:8443")
    add(
        "--tls",
        action=argparse.BooleanOptionalAction,
        help="encrypt that connection (default); --no-tls is for a private network",
    )


def _parse_command(text: str) -> list[str]:
    """Split a command as a shell would, and make its program's path absolute."""
    try:
        words = [text] if "/" in text and os.path.lexists(text) else shlex.split(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    return locate_command(words)


def _parse_url(text: str) -> str:
    if problem := find_url_problem(text):
        raise argparse.ArgumentTypeError(problem)
    return text


def _parse_user_id(text: str) -> str:
    if not (re.fullmatch(USER_ID, text) and text.isprintable()):
        raise argparse.ArgumentTypeError("expected a whole user id, such as @name:example.org")
    return text


def _parse_schedule(text: str) -> tuple[str, dict[str, str]]:
    name, _, value = text.strip().partition("=")
    try:
        *_, prompt = parse_when(value, datetime.now(UTC), "UTC")
    except RecurrenceError as error:
        raise argparse.ArgumentTypeError(f"expected NAME=WHEN PROMPT: {error}") from None
    if not prompt:
        raise argparse.ArgumentTypeError("expected a prompt after the time")
    if doubt := find_doubt(value, datetime.now(UTC), "UTC"):
        choices = " or ".join(shlex.quote(f"{name}={one.text}") for one in doubt.readings)
        raise argparse.ArgumentTypeError(f"{doubt.problem}; write {choices}. {doubt.hint}".strip())
    return name, {"when": value.removesuffix(prompt).strip(), "prompt": prompt}
