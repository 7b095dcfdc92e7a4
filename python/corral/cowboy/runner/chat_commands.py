"""The chat commands that the ACP runner answers itself, and how a prompt names them. No I/O."""

import re
from typing import Final, NamedTuple

CLEAR: Final = "clear"
PROJECT: Final = "project"
MODEL: Final = "model"
EFFORT: Final = "effort"
MODE: Final = "mode"
USAGE: Final = "usage"
DIFF: Final = "diff"
HANDOFF: Final = "handoff"
TAKEBACK: Final = "takeback"
COMMAND_MAX_BYTES: Final = 1024


class Command(NamedTuple):
    spelling: str  # a regular expression
    needs_agent: bool = False  # its process must run
    is_prefix: bool = False  # a message may follow it; any other command stands alone


COMMANDS: Final = {
    # Some agents clear by themselves, but `session/load` then brings the conversation back.
    CLEAR: Command("/(?:clear|new|reset)", is_prefix=True),
    PROJECT: Command("!projects?", is_prefix=True),
    MODEL: Command("!model", needs_agent=True),
    EFFORT: Command("!effort", needs_agent=True),
    MODE: Command("!mode", needs_agent=True),
    USAGE: Command("!usage"),
    DIFF: Command("!diff"),
    HANDOFF: Command("!hand-?off"),
    TAKEBACK: Command("!takeback"),
}

_CLEAR = re.compile(rf"(?i)(\s*{COMMANDS[CLEAR].spelling}(\s+|\Z))+".encode())
_PROJECT = re.compile(rf"(?i)\s*{COMMANDS[PROJECT].spelling}(?:\s+(\S+))?(?:\s+|\Z)".encode())


class Order(NamedTuple):
    """A parsed prompt. `project` is None without `!project`, and empty if that names none.

    `text` follows the prefixes. `command` is set if that text is a command.
    """

    clears: bool
    project: str | None
    text: bytes
    command: str
    argument: str


def parse_order(prompt: bytes) -> Order:
    clears, text = split_clear(prompt)
    project = None
    if match := _PROJECT.match(text):
        project = (match[1] or b"").decode(errors="replace").rstrip(":,")
        clears_after, text = split_clear(text[match.end() :])
        clears |= clears_after
    return Order(clears, project, text, *parse_command(text))


def split_clear(prompt: bytes) -> tuple[bool, bytes]:
    """Return whether the prompt starts a new conversation, and its remaining text."""
    match = _CLEAR.match(prompt)
    return (True, prompt[match.end() :]) if match else (False, prompt)


def parse_command(prompt: bytes) -> tuple[str, str]:
    """Return the command and its argument. Both are empty for an ordinary prompt."""
    text = prompt.decode(errors="replace") if len(prompt) < COMMAND_MAX_BYTES else ""
    for name, command in COMMANDS.items():
        match = re.fullmatch(rf"(?i)\s*{command.spelling}(?:[ \t]+([^\n]{{1,200}}?))?\s*", text)
        if match and not command.is_prefix:
            return name, match[1] or ""
    return "", ""
