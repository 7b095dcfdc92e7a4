"""Shared arguments and shell completion for cowboy's commands. Imports nothing slow."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, ClassVar, Final

import click

from corral.core.cli import ProgramGroup
from corral.core.errors import CorralError, UsageError
from corral.runner.protocol.names import is_name

COMMAND_TIMEOUT_S: Final = 60.0
COMPLETION_TIMEOUT_S: Final = 1.0

if TYPE_CHECKING:
    from corral.cowboy.settings import CowboySettings


class EntryGroup(ProgramGroup):
    """The `cowboy` command group."""

    program: ClassVar[str] = "cowboy"


def agent_argument[CommandT: Callable[..., Any]](
    *, required: bool = True
) -> Callable[[CommandT], CommandT]:
    """Add the validated AGENT argument, with completion from this host's agents."""

    def checked(context: click.Context, _: click.Parameter, value: str | None) -> str | None:
        if value is not None and not is_name(value):
            raise click.BadParameter(f"{value!r} is not the name of an agent", context)
        return value

    return click.argument(
        "agent", required=required, callback=checked, shell_complete=_complete_agent
    )


def source_argument[CommandT: Callable[..., Any]](command: CommandT) -> CommandT:
    """The argument SOURCE, completed from the agent's sources."""
    return click.argument("source", shell_complete=_complete_source)(command)


def source_option[CommandT: Callable[..., Any]](command: CommandT) -> CommandT:
    """`--source`, completed from the agent's sources."""
    add_option = click.option("--source", help="Filter by source.", shell_complete=_complete_source)
    return add_option(command)


def _complete_agent(_: click.Context, __: click.Parameter, start: str) -> list[str]:
    try:
        names = settings_of_host().agents()
    except CorralError:
        return []
    return [name for name in names if name.startswith(start)]


def _complete_source(context: click.Context, _: click.Parameter, start: str) -> list[str]:
    try:
        settings = settings_of_host()
        # While completing an option's value, click has not parsed the arguments yet.
        agent = context.params.get("agent")
        agents = [str(agent)] if agent else settings.agents()
        names = {name for agent in agents for name in settings.load_sources(agent).sources}
    except CorralError:
        return []
    return [name for name in sorted(names) if name.startswith(start)]


def turn_argument[CommandT: Callable[..., Any]](command: CommandT) -> CommandT:
    """Add the TURN_ID argument, with completion from the daemon's open turns."""
    return click.argument("turn_id", shell_complete=_complete_turn)(command)


def _complete_turn(context: click.Context, _: click.Parameter, start: str) -> list[str]:
    request = {"op": "turns", "source": None, "state": None}
    agent = str(context.params.get("agent"))
    try:
        turns = request_daemon(agent, request, COMPLETION_TIMEOUT_S)["turns"]
    except CorralError:
        return []
    names = [str(turn["turn_id"]) for turn in turns]
    return [name for name in names if name.startswith(start)]


def find_turn_owner(text: str) -> str:
    """Return the agent that a turn id names. Raises `UsageError`."""
    from corral.cowboy.domain import parse_turn_id

    try:
        return parse_turn_id(text)[0]
    except ValueError, OverflowError:
        raise UsageError(f"{text!r} is not a turn id", hint="AGENT.SOURCE.N.ENTRY-ID") from None


def turn_id_of(agent: str, text: str) -> str:
    """Return `text` if it is one of this agent's turn ids. Raises `UsageError`."""
    owner = find_turn_owner(text)
    if owner != agent:
        raise UsageError(f"{text} is a turn of {owner}, not of {agent}")
    return text


def settings_of_host() -> CowboySettings:
    from corral.core.settings import load
    from corral.cowboy.settings import CowboySettings

    return load(CowboySettings)


def request_daemon(agent: str, request: Mapping[str, Any], timeout_s: float) -> dict[str, Any]:
    from corral.core.control_socket import ask

    return ask(settings_of_host().control_socket(agent), request, timeout_s)
