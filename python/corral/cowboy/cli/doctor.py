"""The `cowboy doctor` command."""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import click

from corral.core.cli import EXIT_UNHEALTHY, Output, json_option
from corral.cowboy.cli.common import agent_argument, settings_of_host

if TYPE_CHECKING:
    from corral.core.diagnosis.findings import Finding


@click.command()
@agent_argument(required=False)
@click.option(
    "--probe-acl",
    metavar="DIR",
    type=click.Path(path_type=Path),
    help="Also try each identity with its secret in DIR/redis-IDENTITY; leaves ACL LOG entries.",
)
@click.option("--all", "show_all", is_flag=True, help="Also show checks that passed.")
@json_option
@click.pass_obj
def doctor(output: Output, agent: str | None, probe_acl: Path | None, show_all: bool) -> int:
    """Diagnose problems and suggest fixes.

    Checks files, disks, the clock, the network namespace, Redis, the daemon and the ledger. Writes
    nothing. Exits with 1 if a check failed or could not run.

    \b
    Examples:
      sudo cowboy doctor
      cowboy doctor scout --all
      sudo cowboy doctor scout --probe-acl /var/lib/cowboy/secrets
    """
    from corral.cowboy.cli import doctor_output

    settings = settings_of_host()
    names = [agent] if agent else settings.agents()
    by_agent = {name: _diagnose_agent(name, probe_acl) for name in names}
    reports = [doctor_output.format_json(name, findings) for name, findings in by_agent.items()]
    healthy = bool(reports) and all(report["healthy"] for report in reports)
    text = "\n\n".join(
        doctor_output.format_text(name, findings, show_all=show_all)
        for name, findings in by_agent.items()
    )
    output.show(
        {"healthy": healthy, "agents": reports}, text or f"no agents in {settings.config_dir}"
    )
    return 0 if healthy else EXIT_UNHEALTHY


def _diagnose_agent(agent: str, secrets: Path | None) -> Sequence[Finding]:
    from corral.core.diagnosis.findings import absent, unknown
    from corral.core.errors import CorralError
    from corral.cowboy.doctor import acl_probe
    from corral.cowboy.doctor.checks import diagnose
    from corral.cowboy.doctor.collect import collect_facts

    settings = settings_of_host()
    findings = diagnose(collect_facts(settings, agent))
    if secrets is None:
        return [*findings, absent("acl", "skipped without --probe-acl")]
    try:
        sources = settings.load_sources(agent).sources
    except CorralError as error:
        return [*findings, unknown("acl", error.message, "fix the configuration", verb="probed")]
    return [*findings, *acl_probe.probe_all(settings, agent, sources, secrets)]
