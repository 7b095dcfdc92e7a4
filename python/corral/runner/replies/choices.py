"""List options by name, and find the one that a person's answer names."""

import re
from collections.abc import Sequence
from typing import NamedTuple

LABEL_MAX_CHARS = 500
# Inline markup, `_` at the edge of a word, a link's `](`, and the start of a block.
_MARKUP = re.compile(r"[\\`*<~$]|(?<!\w)_|_(?!\w)|\](?=\()|\A[#>+-]")


class Choice(NamedTuple):
    """`value` goes to the agent. `kind` is set for the options of a permission request."""

    value: str
    name: str
    description: str = ""
    kind: str = ""


def format_choices(choices: Sequence[Choice]) -> str:
    """Return a Markdown list. It has no numbers if they could be mistaken for names."""
    numbered = _is_numbered(choices)
    lines = []
    for number, choice in enumerate(choices, 1):
        label = ": ".join(filter(None, [choice.name, choice.description]))
        bullet = f"{number}." if numbered else "-"
        lines.append(f"{bullet} {escape(label)}")
    return "\n".join(lines)


def find_choice(choices: Sequence[Choice], answer: str, *, by_value: bool = True) -> Choice | None:
    """Return the only option with this name, value or number."""
    wanted = _normalise(answer)
    if re.fullmatch(r"[1-9]\d{0,3}", wanted) and _is_numbered(choices):
        return choices[int(wanted) - 1] if int(wanted) <= len(choices) else None
    matches = [choice for choice in choices if _normalise(choice.name) == wanted]
    if by_value and not matches:
        matches = [choice for choice in choices if _normalise(choice.value) == wanted]
    return matches[0] if wanted and len(matches) == 1 else None


def escape(label: str) -> str:
    """Return an agent's label as one line that cannot act as Markdown."""
    line = " ".join(label.split())
    if len(line) > LABEL_MAX_CHARS:
        line = f"{line[:LABEL_MAX_CHARS]}…"
    return _MARKUP.sub(r"\\\g<0>", make_visible(line))


def format_name(name: str) -> str:
    """Like `escape`, but prefer a code span: a message without markup shows its backslashes."""
    escaped = escape(name)
    fits_span = name.isprintable() and "`" not in name and len(name) <= LABEL_MAX_CHARS
    return f"`{name}`" if fits_span and escaped != name else escaped


def make_visible(text: str) -> str:
    """Escape control and bidirectional characters, which could make a command look like another."""
    return re.sub(r"[^\n\t -~]", _escape_unprintable, text)


def _escape_unprintable(match: re.Match[str]) -> str:
    character = match[0]
    if character.isprintable():
        return character
    return ascii(character)[1:-1]  # without the quotes


def _is_numbered(choices: Sequence[Choice]) -> bool:
    for choice in choices:
        # An answer cannot name a permission option by its value, so a number there is harmless.
        names = (choice.name, choice.kind or choice.value)
        if any(_normalise(name).isdecimal() for name in names):
            return False
    return True


def _normalise(text: str) -> str:
    return " ".join(text.casefold().split()).strip("*`'\" ").rstrip(".!")
