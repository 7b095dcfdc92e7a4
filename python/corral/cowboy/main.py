"""The `cowboy` command line: the daemon, the runner and the operator's commands.

Commands use the daemon's control socket and never open its ledger. Exit codes: 0 success, 1
unhealthy, 64 usage, 69 unavailable, 70 internal, 74 storage, 78 configuration, 130 interrupted.

Each command imports its dependencies when it runs, so that the services start fast and the runner
loads no Redis client.
"""

import os
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from corral import __version__
from corral.core.cli import (
    EXIT_UNHEALTHY,
    Output,
    defer_garbage_collection,
    json_option,
    log_level_option,
)
from corral.core.diagnosis.queries import add_query_commands
from corral.core.errors import UsageError
from corral.core.imports import hide_module
from corral.cowboy.cli.command_table import CommandTable
from corral.cowboy.cli.common import (
    COMMAND_TIMEOUT_S,
    EntryGroup,
    agent_argument,
    request_daemon,
    settings_of_host,
    source_argument,
)

if TYPE_CHECKING:
    from corral.core.diagnosis.listing import Query
    from corral.cowboy.settings import CowboySettings
    from corral.runner.environment import Inheritance
    from corral.runner.protocol.plan import Plan

BACKUP_TIMEOUT_S: Final = 600.0
_COMMAND_MODULES: Final = {
    "clones": "corral.cowboy.cli.clones",
    "doctor": "corral.cowboy.cli.doctor",
    "explain": "corral.cowboy.cli.explain",
    "issue": "corral.cowboy.cli.pr",
    "post": "corral.cowboy.cli.post",
    "pr": "corral.cowboy.cli.pr",
    "reply": "corral.cowboy.cli.reply",
    "resubmit": "corral.cowboy.cli.explain",
    "turns": "corral.cowboy.cli.turns",
}

ADOPTION = """\
These streams were last served by another ledger, or by a newer copy of this one. Adopting hands
them to the current ledger, which lacks the other's records:
  - an entry that was started and is still pending in Redis starts the agent again;
  - an acknowledged entry is not redelivered, and only the outbox shows its reply;
  - an open turn whose run has ended may get the notice "interrupted", even if it was answered.
First check that no other daemon serves this agent and that the right ledger cannot be recovered.
Then check the outbox for replies sent since the backup.
"""


@click.group(
    cls=EntryGroup,
    commands=CommandTable(_COMMAND_MODULES),
    no_args_is_help=False,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
@click.version_option(__version__, prog_name="cowboy")
def cli() -> None:
    """Deliver messages from Redis streams to an agent, and return its replies.

    Settings come from COWBOY_* environment variables.
    """


@cli.command()
@agent_argument()
@log_level_option
def run(agent: str, log_level: str) -> None:
    """Run an agent's daemon.

    Serves all sources of AGENT until SIGTERM.

    \b
    Example:
      cowboy run scout
    """
    defer_garbage_collection()
    import asyncio

    from corral.core import logs

    logs.configure("cowboy", level=log_level)
    from corral.cowboy.daemon.service import run_daemon

    asyncio.run(run_daemon(settings_of_host(), agent))


@cli.command("check-aof", hidden=True)
@click.argument("folder", type=click.Path(path_type=Path))
def check_aof(folder: Path) -> None:
    """Fail if the `appendonlydir` of a stopped Redis has lost a file. Its unit runs this."""
    from corral.core.redis.append_only import check_files

    check_files(folder)


@cli.command("strip-aof-zeros", hidden=True)
@click.argument("folder", type=click.Path(path_type=Path))
def strip_aof_zeros(folder: Path) -> None:
    """Remove trailing zeros from the `appendonlydir` of a stopped Redis. Its unit runs this."""
    from corral.core.redis.append_only import strip_trailing_zeros

    if repair := strip_trailing_zeros(folder):
        click.echo(repair, err=True)


@cli.command(hidden=True)
@click.argument("agents", nargs=-1, required=True)
@click.option("--hint", default="", metavar="TEXT", help="Print this if there is a wait.")
def drain(agents: tuple[str, ...], hint: str = "") -> None:
    """Stop new starts and wait for running turns. NixOS runs this before it restarts runners."""
    from corral.cowboy.planned_restart import drain_agents

    settings = settings_of_host()
    sockets = {agent: settings.control_socket(agent) for agent in agents}
    drain_agents(sockets, lambda text: click.echo(f"cowboy: {text}", err=True), hint)


@cli.command()
@agent_argument()
@click.option("--directory", metavar="DIR", help="Start programs there; it may appear later.")
@click.option("--env-file", multiple=True, metavar="FILE", help="Variables, read for each run.")
@click.option("--env", multiple=True, metavar="NAME", help="Require this inherited variable.")
@click.option("--append-path", metavar="DIR", help="Add this to the PATH of runs.")
@click.option("--sandbox", metavar="JSON", help="Confine all runs; `corral up` writes this plan.")
@click.option("--isolation", metavar="FILE", help="Isolate all runs; NixOS writes this file.")
@click.option("--handoff", default="", metavar="SOURCE", help="Allow hand-offs; for `corral up`.")
@click.option("--clones-dir", metavar="DIR", help="Keep new clones there; for `corral up`.")
@log_level_option
def runner(
    agent: str,
    log_level: str,
    directory: str | None = None,
    env_file: tuple[str, ...] = (),
    env: tuple[str, ...] = (),
    append_path: str | None = None,
    sandbox: str | None = None,
    handoff: str = "",
    clones_dir: str | None = None,
    isolation: str | None = None,
) -> int:
    """Run an agent's runner.

    The runner starts the agent's processes. They keep running when the daemon restarts.

    \b
    Example:
      cowboy runner scout
    """
    with hide_module("ssl"):  # from asyncio: the runner opens no TLS connection
        from corral.core import logs
    with hide_module("bz2"), hide_module("lzma"):  # from shutil: it makes no archive
        from corral.runner import main as service

    logs.configure("cowboy-runner", level=log_level)
    from corral.core.system.forked_call import call_in_child
    from corral.runner.environment import Inheritance, for_runs
    from corral.runner.sandbox.confinement import Sandbox, SandboxPlan

    def read_options() -> service.RunnerOptions:
        settings = settings_of_host()
        inheritance = Inheritance(
            given=for_runs(os.environ) if settings.runs_inherit else {},
            env_files=[Path(file) for file in env_file],
            required=env,
            path_suffix=append_path,
            directory=Path(directory) if directory else None,
            sandbox=None if sandbox is None else Sandbox(SandboxPlan.parse_json(sandbox)),
        )
        if isolation is not None:
            from corral.cowboy.host_isolation import isolate_agent

            inheritance = isolate_agent(agent, settings, Path(isolation), inheritance)
        return service.RunnerOptions(
            agent=agent,
            plans=_plan_sources(agent, settings, inheritance, clones_dir),
            socket=settings.runner_socket(agent),
            runs=settings.runs_path(agent),
            daemon_uid=settings.daemon_uid(),
            channels=settings.channels_path(agent),
            inheritance=inheritance,
            handoff_source=handoff,
            desk_socket=settings.desk_socket(agent),
        )

    # Only this step needs pydantic and the models, which would stay in memory.
    return service.main(call_in_child(read_options))


def _plan_sources(
    agent: str, settings: CowboySettings, inheritance: Inheritance, clones_dir: str | None
) -> Mapping[str, Plan]:
    from corral.cowboy.runner_plans import build_plans

    sources = settings.load_sources(agent)
    post_socket = settings.reply_socket(agent).absolute()
    clones = Path(clones_dir).absolute() if clones_dir else None
    return build_plans(sources, inheritance.variables, post_socket, clones, inheritance.forges)


@cli.command()
@agent_argument()
@source_argument
@click.option("--content", required=True, metavar="TEXT|-", help="Message text; - reads stdin.")
@click.option("--channel", help="Channel; turns of one channel run in order.")
@click.option("--sender", help="Name of the sender.")
@click.option("--thread", help="Thread, returned with the reply.")
@click.option("--message-id", help="Deduplication id; generated if omitted.")
@json_option
@click.pass_obj
def send(
    output: Output,
    agent: str,
    source: str,
    content: str,
    channel: str | None,
    sender: str | None,
    thread: str | None,
    message_id: str | None,
) -> None:
    """Send a message to an inbox.

    Prints the entry id and the message id. A retry with the same --message-id, text, sender,
    channel and thread is deduplicated. Use "--content -" to keep the text out of the process list.

    \b
    Examples:
      cowboy send scout a2a --content "what changed today?" --channel ops
      cowboy send scout a2a --content - < question.txt
    """
    if message_id == "":
        raise UsageError("--message-id is empty", hint="leave it out, or give an id")
    import asyncio

    from corral.core.ids import new_uuid
    from corral.cowboy.streams import admin
    from corral.cowboy.streams.admin_access import operator_endpoint

    settings = settings_of_host()
    config = settings.load_sources(agent).sources.get(source)
    if config is None:
        raise UsageError(f"agent {agent} has no source {source!r}", hint="see its sources.json")
    if content == "-":
        body = sys.stdin.buffer.read(config.content_limit_bytes + 1)
    else:
        body = os.fsencode(content)
    message = admin.Message(body, message_id or new_uuid(), sender, channel, thread)
    endpoint = operator_endpoint(settings)
    try:
        entry_id = asyncio.run(admin.send(endpoint, config, message))
    except KeyboardInterrupt:
        raise admin.uncertain_send_error(message.message_id) from None
    fields = {"entry_id": entry_id, "message_id": message.message_id, "stream": config.stream}
    output.show(fields, f"entry {entry_id}, message {message.message_id}")


@cli.command("check-config")
@click.argument("file", type=click.Path(path_type=Path))
@json_option
@click.pass_obj
def check_config(output: Output, file: Path) -> int:
    """Validate a sources.json file.

    Lists every error by its key, and warns about commands that may not start.

    \b
    Example:
      cowboy check-config /etc/cowboy/scout/sources.json
    """
    from corral.core.text import printable
    from corral.cowboy.config import load_sources
    from corral.cowboy.doctor import commands
    from corral.cowboy.strictjson import RefusedError

    try:
        sources = load_sources(file)
    except RefusedError as error:
        faults = [{"path": fault.path, "message": fault.message} for fault in error.problems]
        fields = {"ok": False, "file": str(file), "errors": faults, "error": error.as_dict()}
        output.show(fields, "\n".join(str(fault) for fault in error.problems))
        return error.exit_code
    names = list(sources.sources)
    fields = {"ok": True, "file": str(file), "agent": sources.agent, "sources": names, "errors": []}
    if warnings := list(commands.check(sources.sources, commands.DEFAULT_PATH)):
        fields["warnings"] = [
            {"path": warning.check, "message": warning.text, "hint": warning.hint}
            for warning in warnings
        ]
    output.show(fields, f"ok: agent {sources.agent}, sources {', '.join(names)}")
    if not output.as_json:
        for warning in warnings:
            line = f"warning: {warning.check}: {warning.text} ({warning.hint})"
            click.echo(printable(line), err=True)
    return 0


@cli.command()
@agent_argument(required=False)
@json_option
@click.pass_obj
def status(output: Output, agent: str | None) -> int:
    """Show the health of one agent or all agents.

    Queries the daemon, and Redis if the operator's credential is available. Exits with 1 if an
    agent is unhealthy.

    \b
    Examples:
      cowboy status
      cowboy status scout --json
    """
    defer_garbage_collection()
    from corral.cowboy.cli import status as report
    from corral.cowboy.cli import tables

    settings = settings_of_host()
    names = [agent] if agent else settings.agents()
    reports = report.collect_statuses(settings, names)
    healthy = bool(reports) and all(agent_report["healthy"] for agent_report in reports)
    text = "\n\n".join(tables.agent_status(agent_report) for agent_report in reports)
    output.show(
        {"healthy": healthy, "agents": reports}, text or f"no agents in {settings.config_dir}"
    )
    return 0 if healthy else EXIT_UNHEALTHY


@cli.command()
@agent_argument()
@click.option("--yes", is_flag=True, help="Skip the confirmation.")
@json_option
@click.pass_obj
def adopt(output: Output, agent: str, yes: bool) -> None:
    """Take over streams from another ledger.

    Unblocks sources after a ledger was lost or restored. Lists the consequences and asks for
    confirmation, unless --yes is given.

    \b
    Example:
      cowboy adopt scout
    """
    if not yes:
        if output.as_json or not sys.stdin.isatty():
            raise UsageError("adopt needs --yes when it is not run interactively", hint=ADOPTION)
        click.echo(ADOPTION)
        click.confirm(f"Adopt the present ledger for {agent}?", abort=True)
    answer = request_daemon(agent, {"op": "adopt"}, COMMAND_TIMEOUT_S)
    adopted = answer.get("adopted") or []
    states = answer.get("states") or {}
    lines = [f"adopted {source}: now {states.get(source, 'unknown')}" for source in adopted]
    output.show(answer, "\n".join(lines) or f"nothing to adopt: no source of {agent} is blocked")


@cli.command()
@agent_argument()
@json_option
@click.pass_obj
def backup(output: Output, agent: str) -> None:
    """Back up an agent's ledger.

    Writes a consistent copy and prints its path.

    \b
    Example:
      cowboy backup scout
    """
    answer = request_daemon(agent, {"op": "backup"}, BACKUP_TIMEOUT_S)
    output.show(answer, str(answer.get("path", "done")))


@cli.command()
def schema() -> None:
    """Print the JSON Schema of sources.json.

    \b
    Example:
      cowboy schema > sources.schema.json
    """
    from corral.cowboy.config_schema import schema_text

    click.echo(schema_text(), nl=False)


def _list_requests(query: Query) -> Mapping[str, Any]:
    from corral.cowboy.cli.turns import list_requests

    return list_requests(query)


add_query_commands(cli, _list_requests, "explain")


if __name__ == "__main__":
    cli()
