"""The handlers of the chat commands that an ACP runner answers in a conversation.

`/clear` and `!project` choose the session, so `workplace` applies them before these. `!diff` and
the hand-off have runs of their own.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NamedTuple

from corral.core.chat import commands
from corral.core.chat.commands import Command
from corral.core.chat.grammar import Call
from corral.runner.acp.session.settings import SessionSettings
from corral.runner.spending.usage import format_usage


class Reply(NamedTuple):
    text: str
    has_succeeded: bool = True


async def _choose_setting(settings: SessionSettings, call: Call) -> Reply:
    is_chosen, text = await settings.choose(call.command.name, call.argument)
    return Reply(text, is_chosen)


async def _show_usage(settings: SessionSettings, _call: Call) -> Reply:
    return Reply(format_usage(settings.read_usage()))


# In the order in which they run: the model decides which efforts and modes there are.
HANDLERS: Final[dict[Command, Callable[[SessionSettings, Call], Awaitable[Reply]]]] = {
    commands.MODEL: _choose_setting,
    commands.EFFORT: _choose_setting,
    commands.MODE: _choose_setting,
    commands.USAGE: _show_usage,
}


async def run_calls(settings: SessionSettings, calls: Sequence[Call]) -> Reply:
    """Run a message's commands. Raises `OSError`."""
    replies = []
    for command, handle in HANDLERS.items():
        replies += [await handle(settings, call) for call in calls if call.command is command]
    text = "\n\n".join(reply.text for reply in replies)
    return Reply(text, all(reply.has_succeeded for reply in replies))
