"""The bridge's commands in a `corral say` that passes no bridge. A script gets them as text."""

from typing import Final

from corral.core.chat import commands
from corral.core.chat.grammar import parse_message
from corral.core.chat.spelling import correct_spelling
from corral.core.errors import UsageError

_HINTS: Final = {
    commands.CANCEL: "use `cowboy turns cancel`",
    commands.NEW: "say /clear instead",
    commands.STATUS: "see `corral messages`",
    commands.HELP: "see `corral say --help`",
}


def find_command(text: str) -> commands.Command | None:
    return parse_message(correct_spelling(text)).first


def refuse_chat_command(text: str) -> None:
    """Raise `UsageError` for a command that a model would take for a request or an answer."""
    command = find_command(text)
    if command and command.handler is commands.Handler.BRIDGE:
        raise UsageError(
            "this command works only in a Matrix chat, so it was not sent",
            hint=_HINTS.get(command, "write it to the agent there"),
        )
