"""The command `budgets`."""

from typing import Any

import click

from corral.bridge.cli.jobs import load_settings, with_ledger
from corral.core.cli import Output, json_option


@click.command()
@json_option
@click.pass_obj
def budgets(output: Output) -> None:
    """Show today's usage and its limits.

    \b
    Example:
      a2a-bridge budgets
    """
    from corral.bridge.ledger.spending.budgets import list_budgets

    limits = load_settings().budgets
    rows = with_ledger(lambda ledger: list_budgets(ledger, limits))
    lines = [_format_row(row) for row in rows]
    if rows:
        lines.append(f"resets at {rows[0]['resets_at']}")
    output.show({"budgets": rows}, "\n".join(lines) or "no usage today")


def _format_row(row: dict[str, Any]) -> str:
    figures = []
    for name, limit in row["limit"].items():
        figure = f"{name} {round(row['used'][name], 2):g}"
        if limit is not None:
            figure += f" of {limit:g}"
        if name == "cost" and row["is_guess"]:
            figure += " (a guess)"
        figures.append(figure)
    used_up = "; used up" if row["exhausted"] else ""
    return f"{row['scope']} {row['name']}: {', '.join(figures)}{used_up}"
