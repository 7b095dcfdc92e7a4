"""`a2a-bridge card AGENT`: show and check an agent's card."""

import dataclasses

import click

from corral.bridge.cli.jobs import load_settings
from corral.core.cli import Output, json_option
from corral.core.errors import UsageError


@click.command()
@click.argument("agent")
@json_option
@click.pass_obj
def card(output: Output, agent: str) -> int:
    """Check an agent's card and endpoint.

    Exits with status 1 if messages to AGENT would fail. Starts no task.

    \b
    Example:
      a2a-bridge card scout
    """
    import asyncio

    from corral.bridge import worker_options
    from corral.bridge.a2a.card_checks import check_agent

    targets = worker_options.agent_targets(load_settings())
    if agent not in targets:
        raise UsageError(f"no agent {agent!r} in the settings", hint=f"choose from {list(targets)}")
    report = asyncio.run(check_agent(targets[agent]))
    retention_s = report.card.idempotent_for_s if report.card else None
    fields = {
        "agent": agent,
        "healthy": report.healthy,
        "name": report.card.name if report.card else None,
        "protocol": report.protocol or None,
        "endpoint": report.endpoint or None,
        "idempotent_for_s": retention_s,
        "findings": [dataclasses.asdict(finding) for finding in report.findings],
    }
    lines = [f"{agent}: {fields['name']!r}, A2A {report.protocol}, at {report.endpoint}"]
    if report.card is None or not report.endpoint:
        lines = [f"{agent}: unusable"]
    if retention_s is not None:
        lines.append(f"     idempotent for {retention_s:g} s")
    for finding in report.findings:
        lines += [f"{finding.severity}: {finding.text} [{finding.code}]", f"     {finding.hint}"]
    output.show(fields, "\n".join(lines))
    return 0 if report.healthy else 1
