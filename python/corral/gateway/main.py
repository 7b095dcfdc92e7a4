"""The `corral-gateway` command line.

Exit codes: 0 done, 1 something is wrong (status, doctor), 64 usage, 69 unavailable, 70 internal,
74 storage, 78 configuration, 130 interrupted.
"""

import asyncio
import sys
from typing import TYPE_CHECKING, Any, ClassVar

import click

from corral import __version__
from corral.core.cli import (
    Output,
    ProgramGroup,
    defer_garbage_collection,
    json_option,
    log_level_option,
)
from corral.core.diagnosis.queries import add_query_commands
from corral.core.imports import hide_ca_bundle

if TYPE_CHECKING:
    from corral.core.diagnosis.listing import Query
    from corral.gateway.settings import GatewaySettings


class GatewayGroup(ProgramGroup):
    """The program `corral-gateway`."""

    program: ClassVar[str] = "corral-gateway"


@click.group(cls=GatewayGroup, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(__version__, prog_name="corral-gateway")
def cli() -> None:
    """Serve cowboy agents over the A2A protocol.

    Settings come from the environment (GATEWAY_...) or from the file that GATEWAY_CONFIG names.
    """


@cli.command()
@log_level_option
def run(log_level: str) -> None:
    """Serve until SIGTERM.

    \b
    Example:
      corral-gateway run
    """
    defer_garbage_collection()
    from corral.core import logs

    logs.configure("gateway", level=log_level)
    with hide_ca_bundle():
        from corral.gateway import daemon
    from corral.core.system.forked_call import call_in_child
    from corral.gateway.plain_settings import PlainSettings

    asyncio.run(daemon.run(call_in_child(PlainSettings.load)))


@cli.command(name="check-config")
@json_option
@click.pass_obj
def check_config(output: Output) -> None:
    """Validate the settings.

    Exits with status 78 if they are invalid.

    \b
    Example:
      GATEWAY_CONFIG=gateway.json corral-gateway check-config
    """
    from corral.core.system.sockets import check_path

    settings = _load_settings()
    check_path(settings.socket, "socket")
    agents = sorted(settings.agents)
    settings.stream(agents[0])  # checks that the Redis settings fit together
    output.show({"ok": True, "agents": agents}, f"the settings are valid; agents: {agents}")


@cli.command()
@json_option
@click.pass_obj
def status(output: Output) -> int:
    """Show the service's health and count its open tasks.

    Exits with status 1 if it is unhealthy. Nothing is changed.

    \b
    Example:
      corral-gateway status --json
    """
    defer_garbage_collection()
    from corral.core.diagnosis import findings
    from corral.gateway.status import read_status

    checks, counts = asyncio.run(read_status(_load_settings()))
    return findings.show(output, checks, **counts)


@cli.command()
@json_option
@click.pass_obj
def doctor(output: Output) -> int:
    """Check secrets, storage, the service and Redis.

    Exits with status 1 if a check fails. Nothing is changed, but a command that Redis denies
    appears in its ACL LOG.

    \b
    Example:
      corral-gateway doctor
    """
    from corral.core.diagnosis import findings
    from corral.gateway.doctor.collect import diagnose

    return findings.show(output, asyncio.run(diagnose(_load_settings())))


@cli.command()
@click.argument("any_id", metavar="[ID]", required=False)
@click.option("--all", "every", is_flag=True, help="Include finished tasks.")
@click.option(
    "--limit", type=click.IntRange(1, 10_000), default=50, show_default=True, help="Maximum rows."
)
@json_option
@click.pass_obj
def tasks(output: Output, any_id: str | None, every: bool, limit: int) -> None:
    """List open tasks, or explain one task.

    ID is a task, message or context id. Message content is never shown.

    \b
    Examples:
      corral-gateway tasks --all
      corral-gateway tasks 0123abcd
    """
    from corral.core.clock import wall_ms
    from corral.core.sqlite import SqliteReader
    from corral.gateway import task_queries

    path = _load_settings().find_database()

    async def ask() -> list[task_queries.Row]:
        async with SqliteReader(path) as reader:
            if any_id is not None:
                return await task_queries.find_tasks(reader, any_id, wall_ms())
            return await task_queries.list_tasks(reader, every=every, count=limit, now_ms=wall_ms())

    rows = asyncio.run(ask())
    if any_id is None:
        lines = [task_queries.format_task(row) for row in rows] or ["no tasks"]
    else:
        lines = [text for row in rows for text in task_queries.explain_task(row)]
    output.show({"tasks": rows}, "\n".join(lines))


@cli.command()
@json_option
@click.pass_obj
def backup(output: Output) -> None:
    """Back up the task database.

    Prints the path of the copy. The service may keep running.

    \b
    Example:
      corral-gateway backup
    """
    from corral.core.sqlite.files import back_up

    copy = back_up(_load_settings().find_database())
    output.show({"path": str(copy)}, str(copy))


def _load_settings() -> GatewaySettings:
    from corral.core.settings import load
    from corral.gateway.settings import GatewaySettings

    return load(GatewaySettings)


def _list_requests(query: Query) -> dict[str, Any]:
    from corral.gateway.status import list_requests

    return asyncio.run(list_requests(_load_settings(), query))


add_query_commands(cli, _list_requests, "tasks")


if __name__ == "__main__":
    sys.exit(cli())
