"""Sanitise untrusted text for databases, identifiers and terminals."""

import re
import unicodedata
from collections.abc import Sequence
from typing import Final

REPLACEMENT: Final = "\N{REPLACEMENT CHARACTER}"
_UNSTORABLE: Final = re.compile("[\x00\ud800-\udfff]")
_CONTROL: Final = re.compile("[\x00-\x1f\x7f-\x9f\ud800-\udfff]")


def is_storable(text: str) -> bool:
    """Whether the text is free of NUL and surrogates, which databases and JSON clients reject."""
    if text.isascii():
        return "\0" not in text
    return _UNSTORABLE.search(text) is None


def storable(text: str) -> str:
    """Replace NUL and lone surrogates with U+FFFD. A surrogate pair becomes its character."""
    if is_storable(text):
        return text
    paired = text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")
    return paired.replace("\0", REPLACEMENT)


def sanitise_file_name(name: str) -> str:
    """Replace all but letters, digits, their combining marks, dots and hyphens with `_`."""
    kept = []
    follows_letter = False
    for char in name:
        is_mark = unicodedata.category(char).startswith("M")
        follows_letter = char.isalnum() or (is_mark and follows_letter)
        kept.append(char if follows_letter or char in ".-" else "_")
    return "".join(kept)


def has_control(text: str) -> bool:
    """Whether the text contains a control character (newline included) or a surrogate."""
    return _CONTROL.search(text) is not None


def without_control(text: str) -> str:
    """Replace control characters and surrogates with U+FFFD."""
    return _CONTROL.sub(REPLACEMENT, text)


def printable(value: object) -> str:
    """Format a value so that it is safe to print in a terminal. None becomes a dash."""
    if value is None:
        return "-"
    return "".join(
        char if char.isprintable() else char.encode("unicode_escape").decode()
        for char in str(value)
    )


def join_paragraphs(*paragraphs: str | None) -> str:
    """Leave out the empty ones."""
    return "\n\n".join(filter(None, paragraphs))


def join_first(shown: Sequence[str], count: int) -> str:
    """List the first of `count` items, and say how many more there are."""
    text = ", ".join(shown)
    return f"{text} and {count - len(shown)} more" if count > len(shown) else text


def fit_code_span(text: str) -> str:
    """Return the text so that it cannot end a Markdown code span."""
    return without_control(text).replace("`", "'")
