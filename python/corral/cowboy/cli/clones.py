"""The `cowboy clones` command. It never opens a clone, whose git configuration runs programs."""

from collections.abc import Mapping
from typing import Any, Final

import click

from corral.core.cli import EXIT_UNHEALTHY, Output, json_option
from corral.core.errors import CorralError
from corral.cowboy.cli.common import agent_argument, request_daemon, settings_of_host

TIMEOUT_S: Final = 27.0  # longer than the daemon waits for its runner
_HEADINGS: Final = ("AGENT", "PROJECT", "BRANCH", "IN USE", "UNFINISHED WORK", "SIZE", "PATH")


@click.command()
@agent_argument(required=False)
@click.option("--sizes", is_flag=True, help="Also measure their sizes on disk.")
@json_option
@click.pass_obj
def clones(output: Output, agent: str | None, sizes: bool) -> int:
    """List project clones and their unfinished work.

    Exits with 1 if an agent's daemon or runner is unavailable.

    \b
    Example:
      cowboy clones scout
    """
    from concurrent.futures import ThreadPoolExecutor

    names = [agent] if agent else settings_of_host().agents()
    with ThreadPoolExecutor() as threads:
        requests = {
            name: threads.submit(request_daemon, name, {"op": "clones", "sizes": sizes}, TIMEOUT_S)
            for name in names
        }
    rows = []
    unavailable = {}
    for name, request in requests.items():
        try:
            rows += [{"agent": name, **clone} for clone in request.result()["clones"]]
        except CorralError as error:
            unavailable[name] = str(error)
    return print_clones(output, {"clones": rows, "unavailable": unavailable}, sizes=sizes)


def print_clones(output: Output, listing: Mapping[str, Any], *, sizes: bool = False) -> int:
    """Return the exit status."""
    from corral.cowboy.cli import tables

    lines = []
    if rows := [_format_row(clone, sizes=sizes) for clone in listing["clones"]]:
        headings = [heading for heading in _HEADINGS if sizes or heading != "SIZE"]
        lines.append(tables.table(headings, rows))
    for agent, error in listing["unavailable"].items():
        lines.append(tables.printable(f"the clones of {agent} are not listed: {error}"))
    output.show(listing, "\n".join(lines) or "no clones")
    return EXIT_UNHEALTHY if listing["unavailable"] else 0


def _format_row(clone: Mapping[str, Any], *, sizes: bool) -> list[str]:
    in_use = "yes" if clone["in_use"] else "no"
    work = clone["work"] or "none"
    row = [clone["agent"], clone["project"], clone["branch"] or "-", in_use, work]
    if sizes:
        size_bytes = clone.get("size_bytes")
        row.append("unknown" if size_bytes is None else f"{size_bytes / 1024**2:,.1f} MiB")
    return [*row, clone["path"]]
