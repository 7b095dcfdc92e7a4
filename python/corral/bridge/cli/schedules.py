"""The commands `schedules list`, `show`, `pause`, `resume` and `remove`."""

from functools import partial
from typing import Any

import click

from corral.bridge.cli.jobs import LIST_MAX, change_ledger, load_settings, with_ledger
from corral.core.cli import Output, json_option


@click.group()
def schedules() -> None:
    """Inspect and control schedules. Their texts are never shown."""


@schedules.command("list")
@click.option("--all", "ended", is_flag=True, help="Also show those that have ended.")
@click.option(
    "--limit", type=click.IntRange(1, LIST_MAX), default=50, show_default=True, help="Maximum rows."
)
@json_option
@click.pass_obj
def list_schedules(output: Output, ended: bool, limit: int) -> None:
    """List schedules: paused ones, then the next due.

    \b
    Example:
      a2a-bridge schedules list --all
    """
    from corral.bridge.scheduler import admin

    settings = load_settings()
    read_rows = partial(
        admin.list_schedules, ended=ended, limit=limit, bridge_url=settings.local_url
    )
    rows = with_ledger(read_rows, settings)
    output.show({"schedules": rows}, "\n".join(map(_format_row, rows)) or "no schedules")


@schedules.command()
@click.argument("schedule_id", metavar="ID")
@json_option
@click.pass_obj
def show(output: Output, schedule_id: str) -> None:
    """Show a schedule with its latest runs and skips.

    \b
    Example:
      a2a-bridge schedules show morning
    """
    from corral.bridge.scheduler import admin

    row = with_ledger(lambda ledger: admin.read_schedule(ledger, schedule_id))
    lines = [_format_row(row)]
    for entry in row["history"]:
        result = f"job {entry['job_id']}" if entry["job_id"] else f"{entry['instants']} skipped"
        lines.append(f"{entry['first_at']} {entry['outcome']}: {result}")
    output.show(row, "\n".join(lines))


def _add_action(verb: str, summary: str) -> None:
    @schedules.command(
        verb, help=f"{summary}\n\n\b\nExample:\n  a2a-bridge schedules {verb} 3fa9c2"
    )
    @click.argument("schedule_id", metavar="ID")
    @json_option
    @click.pass_obj
    def act(output: Output, schedule_id: str) -> None:
        from corral.bridge.scheduler import admin

        row = change_ledger(lambda ledger, by: admin.change_schedule(ledger, schedule_id, verb, by))
        output.show(row, _format_row(row))


def _format_row(row: dict[str, Any]) -> str:
    state = f"next {row['next_at']}" if row["next_at"] else f"{row['state']} ({row['reason']})"
    return (
        f"{row['schedule_id']} {row['ghost']} {row['room_id']} {row['owner'] or '-'} "
        f"{row['rule']} {row['time_zone']}: {state}, {row['runs']} runs, {row['skips']} skips"
    )


_add_action("pause", "Pause a schedule.")
_add_action("resume", "Resume a paused schedule.")
_add_action("remove", "Remove a schedule that was made in a room.")
