"""`tamq screen`: show how TAMQ reads a session's screen."""

from pathlib import Path
from typing import Any, Final

import click

from corral.core.cli import Output
from corral.core.text import without_control
from corral.tamq.cli import completion
from corral.tamq.cli.connect import Target, client_command
from corral.tamq.client import Client
from corral.tamq.errors import (
    AmbiguousEndpointError,
    NotFoundError,
)

_MEANINGS: Final = {
    "ready": "the composer is empty and nothing shows a running turn",
    "working": "the agent is in a turn",
    "draft": "the rows marked > contain text; submit or clear it",
    "dialog": "a menu or a question is open; answer it",
    "no_composer": "the profile finds no composer; check that it is the right one",
    "copy_mode": "tmux is in copy mode; leave it",
    "other_program": "another program is in the foreground",
    "unread_input": "the program is not reading its input",
}


@click.command()
@click.argument("endpoint_id", required=False, shell_complete=completion.endpoints)
@completion.repo_option(help="Select the session by repository.")
@client_command
def screen(
    context: click.Context, output: Output, endpoint_id: str | None, repo: str | None
) -> None:
    """Show how TAMQ reads a session's screen.

    Prints the screen with the composer's rows marked, then the readiness and its cause. Nothing is
    typed. ENDPOINT_ID is needed only if there are several sessions.

    \b
    Example:
      tamq screen --repo shop
    """
    sessions = Target.of(context).endpoints(repo)
    matches = sessions
    if endpoint_id is not None:
        matches = [session for session in sessions if session["endpoint_id"] == endpoint_id]
    if not matches:
        raise NotFoundError("no such live session", hint="see 'tamq endpoints'")
    if len(matches) > 1:
        raise AmbiguousEndpointError(
            f"{len(matches)} live sessions match", hint="pass an id from 'tamq endpoints'"
        )
    reading = _read_screen(matches[0])
    output.show(reading, "\n".join(map(without_control, _format_reading(reading))))


def _read_screen(session: dict[str, Any]) -> dict[str, Any]:
    """Return the result of `Injector.explain`: computed here for tmux, or by `tamq run`."""
    import asyncio

    from corral.core.settings import load
    from corral.tamq.delivery.open_terminal import Sessions
    from corral.tamq.settings import TamqSettings
    from corral.tamq.terminal import address, process
    from corral.tamq.terminal.base import TmuxAddress
    from corral.tamq.terminal.injector import Injector
    from corral.tamq.terminal.tmux import TmuxPort

    where = address.with_boot_id(address.parse(session["terminal"]), process.boot_id())
    if isinstance(where, TmuxAddress):
        profile = Sessions(load(TamqSettings).profiles).profile(session["profile"])
        return asyncio.run(Injector(TmuxPort(where), profile).explain())
    return Client(Path(where.socket)).request({"op": "explain"})


def _format_reading(reading: dict[str, Any]) -> list[str]:
    lines = []
    for row, text in enumerate(reading["lines"]):
        mark = ">" if row in reading["composer_rows"] else "|"
        lines.append(f"{row:3} {mark} {text}".rstrip())
    explanations = [_MEANINGS.get(reading["reason"]), reading["evidence"]]
    why = "; ".join(text for text in explanations if text)
    return [
        *lines,
        f"profile: {reading['profile']}",
        f"title:   {reading['title']}",
        "cursor:  row {}, column {}".format(*reading["cursor"]),
        f"state:   {reading['state']} ({reading['reason']})",
        f"why:     {why or 'see docs/reference/tamq-terminals.md'}",
    ]
