"""What the bridge reads in a message: `!new` and `!now` before it, and its command. No I/O."""

from typing import NamedTuple

from corral.core.chat import commands
from corral.core.chat.commands import Command, Handler
from corral.core.chat.grammar import Kind, has_command_mark, parse_message
from corral.core.chat.spelling import correct_spelling


class RoomText(NamedTuple):
    text: str  # without the bridge's prefixes
    command: Command | None = None  # with which `text` starts
    starts_conversation: bool = False  # it follows `!new`
    is_urgent: bool = False  # it follows `!now`

    @property
    def is_for_bridge(self) -> bool:
        return self.command is not None and self.command.handler is Handler.BRIDGE

    @property
    def has_prefix(self) -> bool:
        return self.starts_conversation or self.is_urgent


def read_room_text(text: str) -> RoomText:
    if not has_command_mark(text):
        return RoomText(text)
    parsed = parse_message(text)
    # `!new` and `!now` are prefixes only if something follows them.
    followed = parsed.calls if parsed.request else parsed.calls[:-1]
    # The bridge's commands always come first, so the prefixes are the start of the text.
    prefixes = [call for call in followed if call.command.handler is Handler.BRIDGE]
    others = parsed.calls[len(prefixes) :]
    prefix_chars = sum(len(call.text) for call in prefixes)
    return RoomText(
        text=text[prefix_chars:],
        command=others[0].command if others else None,
        starts_conversation=any(call.command is commands.NEW for call in prefixes),
        is_urgent=any(call.command is commands.NOW for call in prefixes),
    )


def find_command(text: str) -> Command | None:
    """Return the command with which a message starts. `!new TEXT` is an ordinary request."""
    if not has_command_mark(text):
        return None
    first = parse_message(text).first
    if first is not commands.NEW:
        return first
    typed = read_room_text(text)
    return typed.command if typed.is_for_bridge else None


def find_misplaced_command(text: str) -> Command | None:
    """Return a command of the bridge that follows another command, and would become a prompt."""
    if not has_command_mark(text):
        return None
    parsed = parse_message(text)
    rest = parsed.request
    if not parsed.calls:  # a command that takes no request counts only as the whole message
        first_line, _, rest = text.lstrip().partition("\n")
        if not is_only_command(first_line):
            return None
    command = parse_message(correct_spelling(rest)).first
    return command if command and command.handler is Handler.BRIDGE else None


def is_only_command(text: str, *, has_files: bool = False) -> bool:
    """Whether a message asks for no work."""
    if not has_command_mark(text):
        return False
    return parse_message(text).summarise(has_files=has_files).kind is Kind.COMMAND
