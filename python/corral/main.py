"""The program `corral`: local deployments, health checks, message traces and backups.

Exit codes: 0 healthy, 1 unhealthy, 64 usage, 69 no Corral service found, 74 storage,
78 configuration.
"""

import importlib
import os
import time
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, ClassVar, Final, Literal, NamedTuple

import click

from corral import __version__
from corral.core.cli import (
    EXIT_INTERRUPTED,
    EXIT_UNHEALTHY,
    Output,
    ProgramGroup,
    defer_garbage_collection,
    json_option,
)
from corral.core.diagnosis.listing import PAGE_MAX, State
from corral.overview import ANSWER_S, backup_commands
from corral.overview.dismissals import locate_file
from corral.overview.filters import ORIGINS, PAGE_DEFAULT, parse_filters

WATCH_S: Final = 2.0
STOPPED: Final = "deployment"  # the check that fails if a `corral up` does not run
COLOURS: Final = {"ok": "green", "warn": "yellow", "bad": "red"}
HELP_SECTIONS: Final = {
    "Run an agent": ("up", "say", "service", "handoff", "resume", "sandbox", "clones", "demo"),
    "Find a problem": ("status", "doctor", "logs", "messages", "trace", "console"),
    "Maintain": ("add-user", "backup", "restore", "dismiss", "check-host"),
}
LOCAL_MODULES: Final = {
    "up": "corral.local.up",
    "say": "corral.local.say",
    "service": "corral.local.service.main",
    "logs": "corral.local.service.logs",
    "handoff": "corral.local.desk.handoff",
    "resume": "corral.local.desk.resume",
    "sandbox": "corral.local.sandbox.main",
    "add-user": "corral.local.add_user",
    "demo": "corral.demo.main",
}
HELP_EPILOG: Final = """\
`corral COMMAND --help` describes a command. Commands use this directory's deployment or the
installed service; --dir selects another. On a NixOS host, run them as root.

To inspect services that you started yourself, set COWBOY_CONFIG_DIR, TAMQ_SOCKET, BRIDGE_CONFIG or
GATEWAY_CONFIG."""


class CorralGroup(ProgramGroup):
    """The program `corral`."""

    program: ClassVar[str] = "corral"

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands by task, in the order in which a new user needs them."""
        width = max(map(len, self.commands))
        for title, names in HELP_SECTIONS.items():
            rows = [
                (name.ljust(width), self.commands[name].get_short_help_str(formatter.width))
                for name in names
            ]
            with formatter.section(title):
                formatter.write_dl(rows)


class LocalCommand(click.Command):
    """A command of `corral.local`, loaded on use. It parses its own arguments, `--` included."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        ctx.args = args
        return args

    def invoke(self, ctx: click.Context) -> Any:
        defer_garbage_collection()
        module = importlib.import_module(LOCAL_MODULES[str(self.name)])
        return getattr(module, "run_program", module.main)(ctx.args)


dir_option = click.option(
    "--dir",
    "chosen",
    multiple=True,
    type=click.Path(path_type=Path, file_okay=False),
    help="The directory of a `corral up`; may be repeated. Default: the environment's services, "
    "else those of a `corral up` in this directory or of `corral service`, else the host's.",
)
timeout_option = click.option(
    "--timeout",
    "within_s",
    type=click.FloatRange(min=0, min_open=True),
    default=ANSWER_S,
    show_default=True,
    metavar="SECONDS",
    help="Timeout for each service.",
)


@click.group(
    cls=CorralGroup, epilog=HELP_EPILOG, context_settings={"help_option_names": ["-h", "--help"]}
)
@click.version_option(__version__, prog_name="corral")
def cli() -> None:
    """Put your AI agents in Matrix chats, and lose no message.

    \b
    Try it:
      corral up --bridge -- rev   Run a chat server, with `rev` as the agent.
      corral say stressed         In a second shell: prints "reply: desserts".
      corral up --help            See how to run a coding agent or a model.
    """


@cli.command()
@dir_option
@timeout_option
@click.option("--watch", is_flag=True, help="Refresh until Ctrl-C.")
@json_option
@click.pass_obj
def status(output: Output, chosen: tuple[Path, ...], within_s: float, watch: bool) -> int:
    """Show service health. Exits with status 1 if a service is unhealthy.

    \b
    Examples:
      corral status --watch
      corral status --json
    """
    defer_garbage_collection()
    chosen = _choose_directories(chosen)
    if not watch:
        lines = _query_services("status", chosen, within_s, may_fork=True)
        return _print_table(output, lines, every=True)
    while True:
        lines = _query_services("status", chosen, within_s)
        if not output.as_json:
            click.clear()
        _print_table(output, lines, every=True)
        try:
            time.sleep(WATCH_S)
        except KeyboardInterrupt:
            return EXIT_INTERRUPTED


@cli.command()
@dir_option
@timeout_option
@click.option("--all", "every", is_flag=True, help="Also show the checks that passed.")
@json_option
@click.pass_obj
def doctor(output: Output, chosen: tuple[Path, ...], within_s: float, every: bool) -> int:
    """Diagnose problems. Exits with status 1 if a check fails.

    \b
    Example:
      corral doctor --all
    """
    chosen = _choose_directories(chosen)
    return _print_table(output, _query_services("doctor", chosen, within_s), every=every)


@cli.command()
@click.argument("any_id", metavar="ID")
@dir_option
@timeout_option
@json_option
@click.pass_obj
def trace(output: Output, any_id: str, chosen: tuple[Path, ...], within_s: float) -> None:
    """Follow one message through all services.

    ID is the id of a Matrix event or transaction, a job, an A2A message or task, an inbox or outbox
    entry, a producer's message, a turn or a TAMQ message. `issue:12` names that issue's task. The
    output shows where the message is and what to do next. Nothing is changed.

    \b
    Examples:
      corral trace '$event'
      corral trace scout.a2a.1.1732935482123-0 --json
    """
    import asyncio
    import shlex

    from corral.overview import chain, tracing
    from corral.overview.readers import Readers
    from corral.programs import ENV_FILE

    here, variables, directories, _ = _find_services(chosen)

    async def collect_records() -> tracing.Records:
        async with Readers(here, variables, within_s) as readers:
            return await tracing.collect_records(any_id, readers)

    traced = chain.build_chain(asyncio.run(collect_records()))
    output.show(traced.as_dict(any_id), "\n".join(traced.lines()))
    if output.as_json:
        return
    for directory in directories:
        source = shlex.join(("source", str(directory.absolute() / ENV_FILE)))
        click.echo(f"hint: before a service's own command, run: {source}", err=True)


@cli.command()
@click.option("--attention", is_flag=True, help="Only those that need a person.")
@click.option(
    "--state", type=click.Choice([state.value for state in State]), help="Only those in this state."
)
@click.option("--origin", type=click.Choice(ORIGINS), help="Only those that came this way.")
@click.option("--agent", metavar="NAME", help="Only those to this agent.")
@click.option("--sender", metavar="ID", help="Only those from this sender.")
@click.option("--search", metavar="TEXT", help="Part of a name, or an issue's number.")
@click.option(
    "--room", metavar="ROOM", help="A Matrix room's id or name, an A2A context or a channel."
)
@click.option(
    "--since", metavar="TIME", help="Only later ones: an age such as 12h, or an ISO 8601 time."
)
@click.option("--until", metavar="TIME", help="Only earlier ones; written like --since.")
@click.option("--limit", metavar="N", help=f"Page size, up to {PAGE_MAX}. Default: {PAGE_DEFAULT}.")
@click.option("--cursor", help="Continue after the page that printed this cursor.")
@dir_option
@timeout_option
@json_option
@click.pass_obj
def messages(
    output: Output, /, chosen: tuple[Path, ...], within_s: float, attention: bool, **given: str
) -> int:
    """List recent requests, the newest first.

    Message content is never shown. A service that is unavailable is reported, and the others are
    still listed. Exits with status 1 if none responds.

    \b
    Examples:
      corral messages --attention
      corral messages --agent scout --since 12h --json
    """
    import asyncio

    from corral.core.clock import wall_ms
    from corral.core.text import printable
    from corral.overview.messages import Messages, format_page
    from corral.overview.readers import Readers

    filters = {name: value for name, value in given.items() if value}
    filters["attention"] = "1" if attention else "0"
    query = parse_filters(filters, wall_ms())
    here, variables, directories, _ = _find_services(chosen)

    async def list_page() -> dict[str, Any]:
        async with Readers(here, variables, within_s) as readers:
            return await Messages(readers, locate_file(directories, variables)).list_page(query)

    page = asyncio.run(list_page())
    is_stopped = bool(_list_stopped(directories))
    if not output.as_json:
        for name, error in page["unavailable"].items():
            cause = "its requests are not listed" if is_stopped else error
            click.echo(printable(f"corral: {name} is unavailable: {cause}"), err=True)
    output.show(page, "\n".join(format_page(page)))
    return 0 if page["read"] else EXIT_UNHEALTHY


@cli.command()
@click.argument("ids", metavar="[ID]...", nargs=-1)
@click.option("--all", "every", is_flag=True, help="Dismiss every request that needs attention.")
@dir_option
@timeout_option
@json_option
@click.pass_obj
def dismiss(
    output: Output, ids: tuple[str, ...], every: bool, chosen: tuple[Path, ...], within_s: float
) -> None:
    """Remove requests from those that need attention.

    Nothing is cancelled or sent. A stuck or held request is listed again if its state changes.

    \b
    Example:
      corral dismiss 0f3c…
    """
    import asyncio

    from corral.core.errors import UsageError
    from corral.overview.operator_actions import dismiss_requests
    from corral.overview.readers import Readers

    if (every and ids) or (not every and not ids):
        raise UsageError("give either ids or --all", hint="see corral messages --attention")
    here, variables, directories, _ = _find_services(chosen)

    async def run() -> list[str]:
        async with Readers(here, variables, within_s) as readers:
            return await dismiss_requests(readers, locate_file(directories, variables), ids)

    dismissed = asyncio.run(run())
    output.show({"dismissed": dismissed}, f"dismissed: {len(dismissed)}")


@cli.command()
@dir_option
@timeout_option
@click.option("--sizes", is_flag=True, help="Also measure their sizes on disk.")
@json_option
@click.pass_obj
def clones(output: Output, chosen: tuple[Path, ...], within_s: float, sizes: bool) -> int:
    """List project clones and their unfinished work.

    Each agent's runner inspects its own clones. Exits with status 1 if one is unavailable.

    \b
    Example:
      corral clones --json
    """
    import asyncio

    from corral import programs
    from corral.core.errors import UnavailableError
    from corral.cowboy.cli.clones import print_clones

    here, variables, _, _ = _find_services(chosen)
    cowboy = next((program for program in here if program.name == "cowboy"), None)
    if cowboy is None:
        raise UnavailableError("no agent runs here", hint="run this on the agents' host")
    question = programs.Question("clones", ("clones", "--sizes") if sizes else ("clones",))
    (answer,) = asyncio.run(programs.query(cowboy, [question], variables, within_s))
    if answer.data is None:
        raise UnavailableError(answer.trouble)
    return print_clones(output, answer.data, sizes=sizes)


@cli.command("check-host")
@timeout_option
@json_option
@click.pass_obj
def check_host(output: Output, within_s: float) -> None:
    """Report a NixOS host's faults to the operator.

    A timer runs it. Faults of units, agents and certificates become alerts of the bridge.

    \b
    Example:
      corral check-host
    """
    from corral.core.errors import UnavailableError
    from corral.overview.operator_actions import find_host_faults, report_faults

    variables = _find_services(()).variables
    faults = find_host_faults(variables, within_s)
    if error := report_faults("host", faults, variables):
        raise UnavailableError(error)
    _print_table(output, faults, every=True)


@cli.command()
@dir_option
@click.option(
    "--port",
    type=click.IntRange(0, 65_535),
    default=0,
    help="The port to listen on. Default: any free one.",
    metavar="N",
)
@timeout_option
def console(chosen: tuple[Path, ...], port: int, within_s: float) -> None:
    """Show health and messages in a web page.

    Listens on 127.0.0.1 until Ctrl-C, and prints a link with a new token. The page is read-only
    and shows no message content.

    \b
    Example:
      corral console --port 8470
    """
    import asyncio
    import socket

    from corral.local.stack.console import SOCKET_VARIABLE, TOKEN_VARIABLE
    from corral.overview.console import serve
    from corral.overview.readers import Readers

    inherited = None
    if descriptor := os.environ.pop(SOCKET_VARIABLE, ""):
        listener = socket.socket(fileno=int(descriptor))
        inherited = (listener, os.environ.pop(TOKEN_VARIABLE))
    services = _find_services(chosen)
    readers = Readers(services.here, services.variables, within_s)
    asyncio.run(serve(readers, port, services.directories, click.echo, inherited))


class _Services(NamedTuple):
    here: list[Any]
    variables: dict[str, str]
    directories: Sequence[Path]  # of a `corral up`
    of_modules: bool = False  # the NixOS modules run them


def _find_services(chosen: Sequence[Path]) -> _Services:
    """Find the services of the chosen directories or the environment, or else the host's."""
    from corral import programs
    from corral.core.errors import UnavailableError
    from corral.local.locating.lookup import explain_stopped
    from corral.local.locating.own_path import build_path

    directories = _choose_directories(chosen)
    for directory in _list_stopped(directories):
        if not (directory / programs.ENV_FILE).exists():
            raise explain_stopped(directory)
        click.echo(f"corral: {explain_stopped(directory)}", err=True)  # some ledgers can be read
    variables = programs.build_variables(directories, build_path(directories))
    if here := programs.find_configured(variables):
        return _Services(here, variables, directories)
    if not chosen:
        variables = programs.build_variables((), build_path()) | programs.of_host()
        if here := programs.find_configured(variables):
            return _Services(here, variables, (), of_modules=True)
    raise UnavailableError(
        "no Corral service found",
        hint="pass the --dir of a `corral up`, or set COWBOY_CONFIG_DIR or BRIDGE_CONFIG",
    )


def _choose_directories(chosen: Sequence[Path]) -> tuple[Path, ...]:
    """Return none if the services are those of the environment or of the host."""
    from corral import programs
    from corral.core.errors import UsageError
    from corral.local.locating.lookup import find_deployment
    from corral.local.stack.trust import record_trust

    for directory in chosen:
        record_trust(directory)
    if chosen or programs.find_configured(os.environ):
        return tuple(chosen)
    try:
        return (find_deployment(None),)
    except UsageError:
        return ()


def _list_stopped(directories: Sequence[Path]) -> list[Path]:
    """Without directories, look at the deployment whose `env` the shell has sourced, if any."""
    from corral.local.locating.lookup import is_stopped
    from corral.local.stack.lifecycle import LOCK_FILE

    config = os.environ.get("BRIDGE_CONFIG") or os.environ.get("COWBOY_CONFIG_DIR")
    if not directories and config and os.access(Path(config).parent / LOCK_FILE, os.F_OK):
        directories = [Path(config).parent]
    return [directory for directory in directories if is_stopped(directory)]


def _query_services(
    command: str, chosen: Sequence[Path], within_s: float, *, may_fork: bool = False
) -> list[Any]:
    """Query all configured services. Raises `UnavailableError` if there are none."""
    from corral.local.locating.lookup import explain_stopped
    from corral.overview import forks
    from corral.overview.lines import Line, lines_of

    stopped = {directory: explain_stopped(directory) for directory in _list_stopped(chosen)}
    stopped_lines = [
        Line("corral", STOPPED, "bad", error.message, error.hint, "not_serving")
        for error in stopped.values()
    ]
    others = [directory for directory in chosen if directory not in stopped]
    if stopped and not others:
        return stopped_lines
    here, variables, _, of_modules = _find_services(others)
    lines = stopped_lines
    if command == "doctor":
        if of_modules:
            lines += _check_host(variables, within_s)
        lines += _check_settings(others, variables)
    asked = [(program, question) for program in here for question in getattr(program, command)]
    answers = forks.query_all(asked, variables, within_s, may_fork=may_fork)
    for (program, _), answer in zip(asked, answers, strict=True):
        lines += lines_of(program.name, [answer])
    return lines


def _check_host(variables: Mapping[str, str], within_s: float) -> list[Any]:
    from corral.overview import egress, host, public, units

    return [
        *units.check_units(variables, within_s),
        *host.check_secrets(variables, within_s),
        *public.check_public(variables, within_s),
        *egress.check_egress(variables, within_s),
    ]


def _check_settings(directories: Sequence[Path], variables: Mapping[str, str]) -> list[Any]:
    from corral.core.diagnosis.findings import Level
    from corral.local.starting.doctor import check_settings
    from corral.overview.lines import Line

    lines = []
    for finding in check_settings(directories, variables):
        level: Literal["bad", "warn"] = "bad" if finding.level is Level.FAULT else "warn"
        lines.append(Line("corral", finding.check, level, finding.text, finding.hint, finding.code))
    return lines


def _print_table(output: Output, lines: Sequence[Any], *, every: bool) -> int:
    """Print the lines and their totals, and return the exit status."""
    levels = [line.level for line in lines]
    bad = levels.count("bad")
    warned = levels.count("warn")
    fields = {"healthy": not bad, "lines": [line.as_dict() for line in lines]}
    total = f"{len(lines) - bad - warned} ok, {warned} with warnings, {bad} failed"
    rows = [*_format_rows(lines, every=every), total]
    is_only_stopped = len(lines) == 1 and lines[0].service == "corral" and lines[0].what == STOPPED
    if is_only_stopped:
        rows = [f"{lines[0].text}; {lines[0].hint}"]
    output.show(fields, "\n".join(rows))
    return EXIT_UNHEALTHY if bad else 0


def _format_rows(lines: Iterable[Any], *, every: bool) -> list[str]:
    shown = [line for line in lines if every or line.level != "ok"]
    service_width = max((len(line.service) for line in shown), default=0)
    what_width = max((len(line.what) for line in shown), default=0)
    texts = []
    for line in shown:
        mark = click.style(f"{line.level:<4}", fg=COLOURS[line.level], bold=line.level == "bad")
        texts.append(
            f"{mark}  {line.service:<{service_width}}  {line.what:<{what_width}}  {line.text}"
        )
        if line.hint and line.level != "ok":
            indent = f"{'':<4}  {'':<{service_width}}  {'':<{what_width}}"
            texts.append(f"{indent}  do: {line.hint}")
    return texts


cli.add_command(LocalCommand("demo", help="Send messages while every service is killed."))
cli.add_command(LocalCommand("up", help="Run a local deployment with your own agent."))
cli.add_command(LocalCommand("say", help="Send a message to the local agent and print the reply."))
cli.add_command(LocalCommand("logs", help="Print the logs of a local deployment."))
cli.add_command(LocalCommand("handoff", help="Continue a terminal's session in your chat."))
cli.add_command(LocalCommand("resume", help="Open a chat's conversation in this terminal."))
cli.add_command(LocalCommand("sandbox", help="Log in or run a command in an agent's sandbox."))
cli.add_command(LocalCommand("service", help="Start a local deployment at boot, with systemd."))
cli.add_command(LocalCommand("add-user", help="Create an account on the local Matrix server."))
for _command in (backup_commands.backup, backup_commands.restore):
    cli.add_command(_command)


if __name__ == "__main__":
    cli()
