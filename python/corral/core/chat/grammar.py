"""Split a message into its commands and the request that remains.

A message is any number of commands that take a request, and then a request or one other command.
The bridge's commands come first. This runs on untrusted text, so every pattern takes linear time.
"""

import re
from collections.abc import Callable
from enum import StrEnum
from typing import Final, NamedTuple

from corral.core.chat.commands import BY_NAME, BY_SPELLING, Command, Follows, Handler

ARGUMENT_MAX_CHARS: Final = 200  # a longer line is a sentence

_NAME: Final = re.compile(r"\s*+([!/][\w-]++)")
_QUESTION_MARK: Final = re.compile(r"\s*+!*+[?\uff1f][?\uff1f!\s]*+\Z")
# Group 1 is the argument. A request starts where the match ends.
_TAILS: Final = {
    Follows.NOTHING: re.compile(r"()\s*+\Z"),
    Follows.ARGUMENT: re.compile(rf"(?:[^\S\n]++([^\n]{{0,{ARGUMENT_MAX_CHARS}}}+))?\s*+\Z"),
    Follows.TEXT: re.compile(r"(?:\s++(.*+))?\Z", re.DOTALL),
    Follows.LIST: re.compile(r"([^'\u2019].*+)?\Z", re.DOTALL),
    Follows.ANYTHING: re.compile(r"(.*+)", re.DOTALL),
    Follows.REQUEST: re.compile(r"()(?:\s++|\Z)"),
    Follows.CORRECTION: re.compile(r"()(?:[:,]?\s++|\Z)"),
    Follows.WORD_AND_REQUEST: re.compile(r"(?:\s++(\S++))?(?:\s++|\Z)"),
    Follows.LINE_AND_REQUEST: re.compile(r"(?:[^\S\n]++([^\n]*+))?(?:\s++|\Z)"),
}
# The shape of an agent's own commands and skills, which the table cannot list.
_SLASH_COMMAND: Final = re.compile(r"\s*+/[\w:.-]++(?:\s|\Z)", re.ASCII)


class Kind(StrEnum):
    """What a message asks for. The bridge stores it with the job."""

    REQUEST = "request"
    PREFIXED = "prefixed"  # a request that starts with a command, and so needs a turn of its own
    COMMAND = "command"  # it asks for no work


class Call(NamedTuple):
    """One command in a message. `text` is the part of the message that it takes up."""

    command: Command
    argument: str
    text: str


class Summary(NamedTuple):
    """What the ledger keeps of a message: its kind, and its commands' names. It is no content."""

    kind: Kind = Kind.REQUEST
    names: tuple[str, ...] = ()

    @property
    def commands(self) -> list[Command]:
        """A later release may have stored names that this one does not know."""
        return [BY_NAME[name] for name in self.names if name in BY_NAME]

    @property
    def only_command(self) -> Command | None:
        """The command that is the whole message, if one is."""
        if self.kind is Kind.COMMAND and len(self.names) == 1:
            return BY_NAME.get(self.names[0])
        return None

    @property
    def is_instant(self) -> bool:
        return self.only_command is not None and self.only_command.is_instant

    @property
    def has_leading_setting(self) -> bool:
        """Whether something follows a setting. Runners before 0.7 give all of it to the model."""
        followed = self.commands if self.kind is Kind.PREFIXED else self.commands[:-1]
        return any(command.is_setting for command in followed)


PLAIN_REQUEST: Final = Summary()


class Parsed(NamedTuple):
    calls: tuple[Call, ...]
    request: str

    @property
    def first(self) -> Command | None:
        return self.calls[0].command if self.calls else None

    def find(self, command: Command) -> Call | None:
        return next((call for call in self.calls if call.command is command), None)

    def format_without(self, is_dropped: Callable[[Command], bool]) -> str:
        """Return the message without some of its commands."""
        kept = [call.text for call in self.calls if not is_dropped(call.command)]
        return "".join([*kept, self.request])

    def summarise(self, *, has_files: bool = False) -> Summary:
        """Files are a request too, except after a command that cannot pass them on."""
        if not self.calls:
            return Summary(Kind.PREFIXED) if is_slash_command(self.request) else PLAIN_REQUEST
        last = self.calls[-1].command
        passes_files = has_files and last.takes_request and not last.is_setting
        kind = Kind.PREFIXED if self.request or passes_files else Kind.COMMAND
        return Summary(kind, tuple(dict.fromkeys(call.command.name for call in self.calls)))

    def is_only_command(self, *, has_files: bool = False) -> bool:
        return bool(self.calls) and self.summarise(has_files=has_files).kind is Kind.COMMAND


def parse_message(text: str, *, is_for_agent: bool = False) -> Parsed:
    """If the text `is_for_agent`, it has passed the bridge, whose commands are then plain text."""
    calls: list[Call] = []
    with_argument: set[Command] = set()
    position = 0
    while call := _read_call(text, position):
        command = call.command
        if is_for_agent and command.handler is Handler.BRIDGE:
            break
        # Of two `!project` or `!mode`, neither would be certain to apply.
        if command in with_argument:
            break
        calls.append(call)
        position += len(call.text)
        if command.handler is Handler.AGENT:
            break
        if call.argument:
            with_argument.add(command)
        # The bridge's commands come first: after a runner's command they are plain text.
        is_for_agent = command.handler is not Handler.BRIDGE
    return Parsed(tuple(calls), text[position:])


def summarise_prompt(prompt: str, *, has_files: bool = False) -> Summary:
    """Return the summary of the text that an agent will get."""
    if not has_command_mark(prompt):
        return PLAIN_REQUEST
    return parse_message(prompt, is_for_agent=True).summarise(has_files=has_files)


def has_command_mark(text: str) -> bool:
    """A quick test for intake, where most messages have no command and need no parsing."""
    return text.lstrip().startswith(("!", "/"))


def is_slash_command(text: str) -> bool:
    """Agents recognise their own commands only at the very start of a prompt."""
    return _SLASH_COMMAND.match(text) is not None


def _read_call(text: str, start: int) -> Call | None:
    name = _NAME.match(text, start)
    if name is None:
        return None
    spelling = name[1].lower()
    command = BY_SPELLING.get(spelling)
    if command is None or _QUESTION_MARK.match(text, name.end()):
        return None
    follows = Follows.NOTHING if spelling in command.bare_spellings else command.follows
    tail = _TAILS[follows].match(text, name.end())
    if tail is None:
        return None
    argument = (tail[1] or "").strip()
    if follows is Follows.WORD_AND_REQUEST:
        argument = argument.rstrip(":,")
    return Call(command, argument, text[start : tail.end()])
