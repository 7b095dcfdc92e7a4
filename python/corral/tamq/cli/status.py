"""The command `tamq status`, and the list of messages for `corral messages`."""

from typing import TYPE_CHECKING, Any

import click

from corral.core.cli import Output
from corral.core.text import printable
from corral.tamq.cli.connect import Target, client_command

if TYPE_CHECKING:
    from corral.core.diagnosis.listing import Query


@click.command()
@client_command
def status(context: click.Context, output: Output) -> None:
    """Show the live sessions and count the messages.

    Counts the pending and failed messages, and those that await an acknowledgement. Nothing is
    changed.

    \b
    Example:
      tamq status --json
    """
    target = Target.of(context)
    sessions = target.endpoints()
    counts = count_messages(target)
    lines = [
        f"{session['endpoint_id']} ({','.join(session['repos'])}): {session['ready']}"
        for session in sessions
    ]
    lines.append(", ".join(f"{count} {state.replace('_', ' ')}" for state, count in counts.items()))
    output.show({"endpoints": sessions, "messages": counts}, "\n".join(map(printable, lines)))


def count_messages(target: Target) -> dict[str, int]:
    return dict(target.ask({"op": "counts"})["counts"])


def list_requests(query: Query) -> dict[str, Any]:
    target = Target.of(click.get_current_context())
    response = target.ask({"op": "requests", "query": query.as_dict()})
    return {"ledgers": {"tamq": response["found"]}}
