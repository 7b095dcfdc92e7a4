"""The `cowboy turns` commands: list, show, release, abandon and cancel."""

from typing import TYPE_CHECKING, Any, Final

import click

from corral.core.cli import EXIT_UNHEALTHY, Output, json_option
from corral.core.errors import CorralError, UsageError
from corral.cowboy.cli.common import (
    COMMAND_TIMEOUT_S,
    agent_argument,
    request_daemon,
    settings_of_host,
    source_option,
    turn_argument,
    turn_id_of,
)

if TYPE_CHECKING:
    from corral.core.diagnosis.listing import Query

LISTING_TIMEOUT_S: Final = 5.0


def list_requests(query: Query) -> dict[str, Any]:
    """List every agent's turns for `corral messages`. A daemon that fails has an `error`."""
    ledgers: dict[str, Any] = {}
    request = {"op": "requests", "query": query.as_dict()}
    for agent in settings_of_host().agents():
        name = f"cowboy {agent}"
        if name in query.without:
            continue
        try:
            ledgers[name] = request_daemon(agent, request, LISTING_TIMEOUT_S)
        except CorralError as error:
            outdated = error.code == UsageError.code  # it does not know this request
            text = "the daemon runs another release (restart it)" if outdated else str(error)
            ledgers[name] = {"error": text}
    return {"ledgers": ledgers}


@click.group(no_args_is_help=False)
def turns() -> None:
    """Inspect, release and cancel turns."""


@turns.command("list")
@agent_argument()
@source_option
@click.option("--state", help="Filter by state, such as held.")
@click.option(
    "--limit", type=click.IntRange(1, 1000), default=100, show_default=True, help="Maximum rows."
)
@json_option
@click.pass_obj
def turns_list(
    output: Output, agent: str, source: str | None, state: str | None, limit: int
) -> None:
    """List open turns, oldest first.

    \b
    Examples:
      cowboy turns list scout
      cowboy turns list scout --state held --json
    """
    from corral.core.clock import wall_ms
    from corral.cowboy.cli import tables

    answer = request_daemon(
        agent, {"op": "turns", "source": source, "state": state}, COMMAND_TIMEOUT_S
    )
    listed = answer.get("turns", [])
    shown = listed[:limit]
    # The rows that --limit hides, and those that the daemon left out.
    more = len(listed[limit:]) + answer.get("more", 0)
    text = tables.turns(shown, wall_ms())
    if more:
        text += f"\n{more} more"
    output.show({"turns": shown, "more": more}, text)


@turns.command("show")
@agent_argument()
@turn_argument
@json_option
@click.pass_obj
def turns_show(output: Output, agent: str, turn_id: str) -> None:
    """Show one turn, without its content.

    \b
    Example:
      cowboy turns show scout scout.a2a.1.1732935482123-0
    """
    from corral.cowboy.cli import tables

    request = {"op": "turn", "turn_id": turn_id_of(agent, turn_id)}
    turn = request_daemon(agent, request, COMMAND_TIMEOUT_S).get("turn", {})
    output.show(turn, tables.fields(turn))


def _decision(op: str, done: str, what: str) -> None:
    """Add the command `turns OP`, which acts on a held turn."""

    @turns.command(op, help=f"{what}\n\n\b\nExample:\n  cowboy turns {op} scout {_TURN}")
    @agent_argument()
    @turn_argument
    @json_option
    @click.pass_obj
    def decide(output: Output, agent: str, turn_id: str) -> None:
        request = {"op": op, "turn_id": turn_id_of(agent, turn_id)}
        answer = request_daemon(agent, request, COMMAND_TIMEOUT_S)
        output.show({"turn_id": turn_id, **answer}, f"{done} {turn_id}")


_TURN = "scout.a2a.1.1732935482123-0"
_decision("release", "released", "Run a held turn again.")
_decision("abandon", "abandoned", "End a held turn and notify its sender.")


@turns.command("cancel")
@agent_argument()
@turn_argument
@json_option
@click.pass_obj
def turns_cancel(output: Output, agent: str, turn_id: str) -> int:
    """Cancel a turn and notify its sender.

    A running turn is cancelled once all its processes have exited. Exits with 1 if the turn
    finished first, or is still running after 8 seconds.

    \b
    Example:
      cowboy turns cancel scout scout.a2a.1.1732935482123-0
    """
    request = {"op": "cancel", "turn_id": turn_id_of(agent, turn_id)}
    answer = request_daemon(agent, request, COMMAND_TIMEOUT_S)
    if answer.get("cancelled"):
        text = f"cancelled {turn_id}"
    elif answer.get("state") == "dispatched":
        text = f"the run of {turn_id} is still stopping; check it with 'turns show'"
    else:
        text = f"too late: {turn_id} is {answer.get('state')} ({answer.get('outcome')})"
    output.show(answer, text)
    return 0 if answer.get("cancelled") else EXIT_UNHEALTHY
