"""The command line of `corral up`."""

import argparse
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from corral.core.times.recurrence import RecurrenceError, parse_when
from corral.local import hints, unit_file
from corral.local.config import accounts, agents_only, flags
from corral.local.config.description import SYNAPSE_DATABASES, needs_bridge
from corral.local.config.edited import check_edited
from corral.local.config.file import ConfigFile, configure
from corral.local.config.toml_text import Tables
from corral.local.lookup import Purpose, find_deployment, find_service
from corral.local.notes import print_warning
from corral.local.own_path import list_writable
from corral.local.servers import folder_names
from corral.local.stack import location, own_agent
from corral.local.stack.agent_host import AGENT_NAME
from corral.local.stack.bridge import A2A_NAME
from corral.local.stack.cowboy import DAEMON, REDIS, RUNNER

PROCESSES = (REDIS, RUNNER, DAEMON)
COMMON_OPTIONS = (
    "--bridge",
    "--account",
    "--allow",
    "--preset",
    "--env",
    "--model-url",
    "--model",
    "--isolate",
    "--sandbox-tools",
    "--project",
    "--unattended",
    "--save",
    "--add",
)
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


def parse(
    argv: Sequence[str], *, check_agents: bool = True, command_name: str = "up"
) -> argparse.Namespace:
    """Parse the options. The result also has `configuration`, and `own`: the agent `scout`."""
    parser = _parser(command_name)
    given, command = _split_arguments(parser, argv)
    file = _read_given_file(given)
    given.bridge |= bool(given.a2a or given.account)
    is_plain = bool(given.processes or given.server) or given.agent != AGENT_NAME
    kind = _choose_kind(given, file.tables if file else {}, is_plain=is_plain)
    purpose = Purpose.CHECK if given.check else Purpose.START
    if command_name == "service install":
        purpose = Purpose.INSTALL
    given.only_adds = given.add and not _find_named_agent(given, command)
    if given.only_adds and purpose is Purpose.INSTALL and not (given.dir or given.config):
        given.dir = find_service()  # from any directory, because no agent moves there
    given.dir = find_deployment(given.dir, purpose, kind=kind, config=given.config)
    if given.print_dir:
        print(given.dir)
        parser.exit()
    location.check_restored(given.dir)

    is_unattended = check_agents and given.service and not (given.check or given.save)
    file = file or ConfigFile.find(given.dir, may_use_copy=is_unattended)
    _choose_parts(parser, given, file, is_plain=is_plain)
    _check_bridge_flags(parser, given)
    _check_folder_name(given, file)
    if given.account and given.a2a and flags.names_program(given, command):
        parser.error("--account is for one agent; give each its own account in corral.toml")

    given.may_ask = purpose is Purpose.INSTALL and not given.check  # a start never waits
    amends = _amends(given, file, purpose)
    writable = list_writable([given.dir])
    given.configuration = configure(given, command, file, amends=amends, writable=writable)
    named = _find_named_agent(given, command)
    given.consents = accounts.list_consents(given, given.configuration.description.accounts, named)
    _check_take_over(parser, given)
    agents = given.configuration.description.agents
    if agents and given.agent != AGENT_NAME:
        parser.error(f"your own agent runs as {next(iter(agents))}; leave out --agent")

    if given.check or command_name != "up":  # a start finds these mistakes itself
        check_edited(given.dir)
    if given.check and given.dir == find_service():
        unit_file.recall_variables(given.dir, given.configuration.variable_names)
    if check_agents:
        given.configuration = given.configuration.drop_missing_variables(given)
        given.configuration.check_agents(only_warn=is_unattended, names_agent=bool(named))
    given.own = given.configuration.description.agents.get(AGENT_NAME)
    given.configuration.warn_of_missing_paths()
    for directory in {agent.directory for agent in agents.values() if not agent.sandbox}:
        location.warn_if_inside(given.dir, directory)
    return given


def _split_arguments(
    parser: argparse.ArgumentParser, argv: Sequence[str]
) -> tuple[argparse.Namespace, Sequence[str]]:
    """Return the options, and the agent's command after `--`."""
    end = argv.index("--") if "--" in argv else len(argv)
    command = argv[end + 1 :]
    given = parser.parse_args(flags.join_system_option(argv[:end]))
    if end < len(argv) and not command:
        parser.error("expected a command after --")
    if set(command) <= set(PROCESSES):  # `up -- redis` names processes
        given.processes = [*given.processes, *command]
        command = []
    for name in given.processes:
        if name not in PROCESSES:
            parser.error(
                f"no process {name}; there are: {' '.join(PROCESSES)}. "
                "Put -- before an agent's command"
            )
    return given, command


def _find_named_agent(given: argparse.Namespace, command: Sequence[str]) -> str:
    """Return the agent whose server or program is on the command line, if there is one."""
    if given.a2a:
        return A2A_NAME
    return AGENT_NAME if flags.names_program(given, command) else ""


def _choose_kind(given: argparse.Namespace, tables: Tables, *, is_plain: bool) -> str | None:
    """Return the kind of deployment that the flags and the `--config` file ask for, if any."""
    if given.agents_only or agents_only.is_set(tables):
        return location.AGENTS
    if given.account or accounts.list_accounts(tables):
        return location.ACCOUNT
    if given.bridge or needs_bridge(tables):
        return location.BRIDGE
    return location.UP if is_plain else None


def _choose_parts(
    parser: argparse.ArgumentParser, given: argparse.Namespace, file: ConfigFile, *, is_plain: bool
) -> None:
    """Set `agents_only` or `bridge` if the deployment has it, and refuse flags that conflict."""
    given.agents_only |= agents_only.is_set(file.recall())
    if given.agents_only:
        if given.bridge or given.synapse_database or is_plain:
            parser.error(
                "an --agents-only deployment takes no Matrix option, PROCESS, --agent or --server"
            )
        return
    if needs_bridge(file.tables) or accounts.list_accounts(file.recall()):
        given.bridge = True
    if not is_plain and location.has_only_bridge(given.dir):
        given.bridge = True
    if given.bridge and is_plain:
        parser.error("PROCESS, --agent and --server cannot be combined with --bridge or --account")


def _check_folder_name(given: argparse.Namespace, file: ConfigFile) -> None:
    """The servers check it too, but only after files have been written or a service installed."""
    folder_names.check_text(given.dir)
    if given.bridge:
        folder_names.check_for_postgres(given.dir)
    if given.bridge and not (given.account or accounts.list_accounts(file.recall())):
        folder_names.check_for_synapse(given.dir)
    if ":" in str(given.dir):
        problem = f"{given.dir} has a colon, so agents will not find `cowboy post` on their PATH"
        print_warning(f"{problem}; --dir chooses another place")


def _amends(given: argparse.Namespace, file: ConfigFile, purpose: Purpose) -> bool:
    """Whether the flags change saved settings. Other generated files hold only the last trial."""
    if file.generated:
        return bool(given.dir == find_service())
    return bool(given.save) or purpose is Purpose.INSTALL


def _read_given_file(given: argparse.Namespace) -> ConfigFile | None:
    if given.config is None:
        return None
    path = given.config.parent.resolve() / given.config.name
    return ConfigFile.read(path, may_be_missing=given.save)


def _check_bridge_flags(parser: argparse.ArgumentParser, given: argparse.Namespace) -> None:
    if given.a2a_token_file and not given.a2a:
        parser.error("--a2a-token-file needs --a2a")
    if not all(given.a2a and "=" in setting for setting in given.a2a_setting):
        parser.error("--a2a-setting needs --a2a, and the form NAME=VALUE")
    if not all(given.bridge and "=" in pair for pair in (*given.webhook, *given.bridge_setting)):
        parser.error("--webhook and --bridge-setting need --bridge, and the form NAME=VALUE")
    if given.schedule and not given.bridge:
        parser.error("--schedule needs --bridge")


def _check_take_over(parser: argparse.ArgumentParser, given: argparse.Namespace) -> None:
    if given.take_over and not given.configuration.description.accounts:
        parser.error("--take-over needs --account")
    if given.take_over and given.service:
        parser.error("--take-over with --service would repeat at each restart; use it once without")


def _parse_schedule(text: str) -> tuple[str, dict[str, str]]:
    name, _, value = text.strip().partition("=")
    try:
        *_, prompt = parse_when(value, datetime.now(UTC), "UTC")
    except RecurrenceError as error:
        raise argparse.ArgumentTypeError(f"expected NAME=WHEN PROMPT: {error}") from None
    if not prompt:
        raise argparse.ArgumentTypeError("expected a prompt after the time")
    return name, {"when": value.removesuffix(prompt).strip(), "prompt": prompt}


class _ExampleFormatter(argparse.HelpFormatter):
    """Keeps the layout of a description that has several lines, and wraps the others."""

    def _fill_text(self, text: str, width: int, indent: str) -> str:
        return text if "\n" in text else super()._fill_text(text, width, indent)


def _parser(command_name: str) -> argparse.ArgumentParser:
    when = "now and at boot, with systemd" if command_name == "service install" else "until Ctrl-C"
    parser = argparse.ArgumentParser(
        prog=f"{hints.program()} {command_name}",
        usage="%(prog)s [--bridge | --account USER | --agents-only] [OPTION…] "
        "[PROCESS…] [-- COMMAND…]",
        description=DESCRIPTION.format(when=when),
        formatter_class=_ExampleFormatter,
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("--dir", type=Path, help="where the data is kept (default: under ~/.local/state/corral)")
    add("--print-dir", action="store_true", help="print that directory and exit")
    add("--config", type=Path, metavar="FILE", help="use this corral.toml, now and from now on")
    add("--save", action="store_true", help="write these options to the deployment's corral.toml")
    add("--add", action="store_true", help="let list flags such as --allow add, and not replace")
    add("--check", action="store_true", help="validate and print the configuration, and exit")
    add("--service", action="store_true", help="print no secrets or replies; close registration")
    if command_name == "service install":
        add("--now", action="store_true", help=NOW_HELP)
    flags.add_options(parser)
    _add_matrix_options(parser)
    accounts.add_options(parser)
    agents_only.add_options(parser)
    add = parser.add_argument_group("without Matrix").add_argument
    add("processes", nargs="*", metavar="PROCESS", help="redis, runner or daemon (default: all)")
    add("--agent", default=AGENT_NAME, help="a built-in agent (default: %(default)s)")
    add("--server", choices=["redis", "valkey"], help="default: the first one found")
    _lead_with_common_options(parser)
    return parser


def _lead_with_common_options(parser: argparse.ArgumentParser) -> None:
    """Each module adds its own options, and argparse has no public way to regroup them."""
    groups = parser._action_groups
    first = parser.add_argument_group("to get started")
    groups.insert(0, groups.pop())
    for flag in COMMON_OPTIONS:
        action = parser._option_string_actions[flag]
        for group in groups:
            if action in group._group_actions:
                group._group_actions.remove(action)
        first._group_actions.append(action)


def _add_matrix_options(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument_group("with Matrix").add_argument
    add("--bridge", action="store_true", help="run a local Matrix server, with its bridge")
    add("--a2a", type=own_agent.http_url, metavar="URL", help="bridge to this A2A server")
    add("--a2a-token-file", type=Path, metavar="FILE", help="the bearer token for --a2a")
    add(
        "--a2a-setting",
        action="append",
        default=[],
        metavar="NAME=VALUE",
        help="an agent setting for --a2a, such as api_key_file=FILE",
    )
    add(
        "--webhook",
        action="append",
        default=[],
        metavar="NAME=PROMPT",
        help="send each POST to /hooks/NAME to the agent with this prompt, and post its reply",
    )
    add(
        "--schedule",
        action="append",
        default=[],
        type=_parse_schedule,
        metavar="NAME=WHEN PROMPT",
        help="ask the agent regularly, such as 'morning=every day at 08:00 Summarise the news'",
    )
    add(
        "--bridge-setting",
        action="append",
        default=[],
        metavar="NAME=VALUE",
        help="a bridge setting as JSON or text, such as unprompted_budget.runs=500 or "
        "webhooks.NAME.auth=gitea",
    )
    add("--synapse-database", choices=SYNAPSE_DATABASES, help="default: the last one, or sqlite")
