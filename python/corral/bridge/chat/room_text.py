"""What the bridge reads in a message: `!new` and `!now` before it, and its command. No I/O."""

from typing import NamedTuple

from corral.core.chat import commands
from corral.core.chat.commands import Command, Handler
from corral.core.chat.grammar import Parsed, has_command_mark, parse_message
from corral.core.chat.spelling import correct_spelling


class RoomText(NamedTuple):
    """A parsed message. Intake reads it once, and passes it from stage to stage."""

    text: str  # without the bridge's prefixes
    parsed: Parsed  # of `text`
    command: Command | None = None  # with which `text` starts
    starts_conversation: bool = False  # it follows `!new`
    is_urgent: bool = False  # it follows `!now`
    first: Command | None = None  # with which the whole message starts

    @property
    def is_for_bridge(self) -> bool:
        return self.command is not None and self.command.handler is Handler.BRIDGE

    @property
    def has_prefix(self) -> bool:
        return self.starts_conversation or self.is_urgent

    @property
    def leading_command(self) -> Command | None:
        """Like `first`, but `!new TEXT` is an ordinary request."""
        if self.first is not commands.NEW:
            return self.first
        return self.command if self.is_for_bridge else None


def read_room_text(text: str) -> RoomText:
    if not has_command_mark(text):
        return RoomText(text, Parsed((), text))
    parsed = parse_message(text)
    # `!new` and `!now` are prefixes only if something follows them.
    followed = parsed.calls if parsed.request else parsed.calls[:-1]
    # The bridge's commands always come first, so the prefixes are the start of the text.
    prefixes = [call for call in followed if call.command.handler is Handler.BRIDGE]
    others = parsed.calls[len(prefixes) :]
    prefix_chars = sum(len(call.text) for call in prefixes)
    return RoomText(
        text=text[prefix_chars:],
        parsed=Parsed(others, parsed.request),
        command=others[0].command if others else None,
        starts_conversation=any(call.command is commands.NEW for call in prefixes),
        is_urgent=any(call.command is commands.NOW for call in prefixes),
        first=parsed.first,
    )


def find_misplaced_command(typed: RoomText) -> Command | None:
    """Return a command of the bridge that follows another command, and would become a prompt."""
    request = typed.parsed.request
    if typed.first and (command := _find_bridge_command(request)):
        return command
    if typed.command or not has_command_mark(request):
        return None
    # A command that takes no request counts only as the whole message.
    first_line, _, rest = request.lstrip().partition("\n")
    command = _find_bridge_command(rest)
    return command if command and parse_message(first_line).is_only_command() else None


def split_issue_command(typed: RoomText) -> tuple[str, str] | None:
    """Return a message's leading `!project` and `!model`, and the `!issue` that follows them."""
    calls = typed.parsed.calls
    choosers = (commands.PROJECT, commands.MODEL)
    if typed.has_prefix or not calls:
        return None
    if not all(call.command in choosers and call.argument for call in calls):
        return None
    command = correct_spelling(typed.parsed.request)
    call = parse_message(command).find(commands.ISSUE)
    if call is None or call.text != command or not call.argument:
        return None
    return "".join(call.text for call in calls), command


def _find_bridge_command(text: str) -> Command | None:
    command = read_room_text(correct_spelling(text)).first
    return command if command and command.handler is Handler.BRIDGE else None
