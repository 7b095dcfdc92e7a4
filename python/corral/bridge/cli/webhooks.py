"""The commands `webhooks` and `webhooks allow`."""

from typing import Any

import click

from corral.bridge.cli.jobs import change_ledger, load_settings, with_ledger
from corral.core.cli import Output, json_option


@click.group(invoke_without_command=True)
@json_option
@click.pass_obj
def webhooks(output: Output) -> None:
    """List the webhooks and their last 24 hours of deliveries.

    \b
    Example:
      a2a-bridge webhooks
    """
    from corral.bridge.ledger.operators.room_names import add_room_names
    from corral.bridge.webhooks.store import list_hooks

    if click.get_current_context().invoked_subcommand:
        return
    settings = load_settings()

    async def read_rows(ledger: Any) -> list[dict[str, Any]]:
        hooks = await list_hooks(ledger, settings.webhooks)
        return await add_room_names(ledger, hooks, settings.local_url, id_key="name")

    rows = with_ledger(read_rows, settings)
    output.show({"webhooks": rows}, "\n".join(map(_format_row, rows)) or "no webhooks")


@webhooks.command()
@click.argument("name")
@click.argument("any_id", metavar="ID")
@json_option
@click.pass_obj
def allow(output: Output, name: str, any_id: str) -> None:
    """Let a failed delivery run once more.

    It runs when the sender redelivers it. NAME is the webhook, and ID a delivery id or job id.

    \b
    Example:
      a2a-bridge webhooks allow ci 3fa9c2d4
    """
    from corral.bridge.webhooks.store import allow_redelivery

    row = change_ledger(lambda ledger, by: allow_redelivery(ledger, name, any_id, by))
    output.show(row, "redeliver {delivery_id} from its sender within {days} days".format_map(row))


def _format_row(row: dict[str, Any]) -> str:
    parts = ["{name}: {agent} in {room}; {accepted} accepted, {skipped} skipped".format_map(row)]
    if row["job_id"]:
        parts.append(f"latest job {row['job_id']} {row['reason'] or row['state']}")
    if row["refusal"]:
        parts.append(f"refused {row['refused_age_s']:.0f} s ago: {row['refusal']}")
    return "; ".join(parts)
