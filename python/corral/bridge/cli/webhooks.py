"""The command `webhooks`."""

from typing import Any

import click

from corral.bridge.cli.jobs import with_ledger
from corral.core.cli import Output, json_option


@click.command()
@json_option
@click.pass_obj
def webhooks(output: Output) -> None:
    """List the webhooks, with their deliveries of the last 24 hours.

    \b
    Example:
      a2a-bridge webhooks
    """
    from corral.bridge.settings import BridgeSettings
    from corral.bridge.webhooks.store import list_hooks
    from corral.core.settings import load

    hooks = load(BridgeSettings).webhooks
    rows = with_ledger(lambda ledger: list_hooks(ledger, hooks))
    output.show({"webhooks": rows}, "\n".join(map(_format_row, rows)) or "no webhooks")


def _format_row(row: dict[str, Any]) -> str:
    parts = ["{name}: {agent} in {room}; {accepted} accepted, {skipped} skipped".format_map(row)]
    if row["job_id"]:
        parts.append(f"latest job {row['job_id']} {row['reason'] or row['state']}")
    if row["refusal"]:
        parts.append(f"refused {row['refused_age_s']:.0f} s ago: {row['refusal']}")
    return "; ".join(parts)
