"""Command line of `a2a-bridge`. docs/reference/errors.md lists the exit codes."""

import sys
from typing import ClassVar

import click

from corral import __version__
from corral.bridge.cli import (
    accounts,
    budgets,
    card,
    encryption,
    faults,
    jobs,
    schedules,
    users,
    webhooks,
)
from corral.core.cli import (
    Output,
    ProgramGroup,
    defer_garbage_collection,
    json_option,
    log_level_option,
)
from corral.core.diagnosis.queries import add_query_commands
from corral.core.imports import hide_ca_bundle


class BridgeGroup(ProgramGroup):
    """The program `a2a-bridge`."""

    program: ClassVar[str] = "a2a-bridge"


@click.group(
    cls=BridgeGroup,
    no_args_is_help=False,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
@click.version_option(__version__, prog_name="a2a-bridge")
def cli() -> None:
    """Connect Matrix rooms to A2A agents through a durable ledger.

    Settings come from the environment (BRIDGE_...) and from the file that BRIDGE_CONFIG names.
    """


@cli.command()
@log_level_option
@click.option(
    "--database-timeout",
    type=click.FloatRange(min=0),
    metavar="SECONDS",
    help="At startup, exit with status 69 if the database is unavailable for this long. "
    "Default: keep waiting.",
)
def run(log_level: str, database_timeout: float | None = None) -> None:
    """Run the bridge until SIGTERM.

    \b
    Example:
      a2a-bridge run
    """
    defer_garbage_collection()
    import asyncio

    from corral.core import logs

    logs.configure("bridge", level=log_level)
    with hide_ca_bundle():
        from corral.bridge.service import Bridge

    asyncio.run(Bridge(jobs.load_settings(), database_timeout_s=database_timeout).run())


@cli.command("check-config")
@json_option
@click.pass_obj
def check_config(output: Output) -> None:
    """Validate the settings.

    Exits with status 78 if they are invalid.

    \b
    Example:
      a2a-bridge check-config
    """
    from corral.bridge import worker_options
    from corral.bridge.a2a.agents import HttpAgents
    from corral.bridge.appservice import registration

    settings = jobs.load_settings()
    if not settings.has_accounts:
        registration.build_document(registration.from_settings(settings))
    HttpAgents(worker_options.agent_targets(settings))
    agents = sorted(settings.agents)
    output.show({"ok": True, "agents": agents}, f"the settings are valid; agents: {agents}")


@cli.command("registration")
def show_registration() -> None:
    """Print the registration for the homeserver.

    It holds both tokens: keep it private.

    \b
    Example:
      a2a-bridge registration > registration.yaml
    """
    from corral.bridge.appservice import registration

    click.echo(registration.serialise(registration.from_settings(jobs.load_settings())), nl=False)


@cli.command()
@json_option
@click.pass_obj
def status(output: Output) -> int:
    """Show the service's health and count its jobs.

    Checks that the bridge, its database, the homeserver and the agents respond. Exits with status
    1 if one is unhealthy. Nothing is changed.

    \b
    Example:
      a2a-bridge status --json
    """
    defer_garbage_collection()
    import asyncio

    from corral.bridge.doctor.status import read_status
    from corral.core.diagnosis import findings

    health, counts = asyncio.run(read_status(jobs.load_settings()))
    return findings.show(output, health, **counts)


@cli.command()
@click.option("--room", "rooms", multiple=True, metavar="ROOM", help="Also check this room.")
@json_option
@click.pass_obj
def doctor(output: Output, rooms: tuple[str, ...]) -> int:
    """Diagnose problems.

    Checks the database, workers, queue, access, homeserver, rooms and agents. Exits with status
    1 if a check fails. Its only change is to create missing ghost accounts.

    \b
    Example:
      a2a-bridge doctor
    """
    import asyncio

    from corral.bridge.doctor.collect import diagnose
    from corral.core.diagnosis import findings

    return findings.show(output, asyncio.run(diagnose(jobs.load_settings(), rooms)))


for _command in (
    *jobs.COMMANDS,
    accounts.take_over,
    card.card,
    encryption.reset_encryption,
    encryption.trust_identity,
    schedules.schedules,
    users.create_users,
    budgets.budgets,
    faults.report,
    webhooks.webhooks,
):
    cli.add_command(_command)
add_query_commands(
    cli, jobs.list_requests, "jobs show", "jobs explain", "schedules list", "webhooks", "budgets"
)


if __name__ == "__main__":
    sys.exit(cli())
