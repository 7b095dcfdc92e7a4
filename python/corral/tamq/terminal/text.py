"""Wrap a message in its envelope and escape control characters.

    [TAMQ message ID, attempt 2 (may repeat an earlier one), from SENDER; confirm: tamq ack ID]
    the body, as it was sent
    [end of TAMQ message ID]

The id is random and generated after the body is accepted, so a body cannot forge the end line. If a
body does contain the id, it is escaped.
"""

import re
import unicodedata
from collections import Counter
from dataclasses import dataclass
from typing import Final

from wcwidth import wcwidth

from corral.tamq.terminal.base import Wake

SENDER_MAX_CHARS: Final = 200
GARBLED_MAX_CHARS: Final = 4  # per character of disputed width
PASTE_BEGIN: Final = b"\x1b[200~"
PASTE_END: Final = b"\x1b[201~"

# C0 except tab and newline, DEL and C1. Without them, text cannot control the terminal or end a
# bracketed paste.
_CONTROLS = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")
_JOINED = str.maketrans({"\n": " \\n ", "\t": " \\t "})


@dataclass(frozen=True)
class Paste:
    """The text to paste, with its first and last lines, which identify a partial paste."""

    text: str
    head: str
    end: str

    @property
    def lines(self) -> int:
        return self.text.count("\n") + 1

    def typed(self, *, bracketed: bool) -> bytes:
        """Return the bytes for a pseudo-terminal.

        Newlines become CR, as in any terminal's paste.
        """
        data = self.text.replace("\n", "\r").encode()
        return PASTE_BEGIN + data + PASTE_END if bracketed else data


def escape_controls(text: str) -> str:
    """The text with each control character shown as an escape; line ends become `\\n`.

    >>> escape_controls("safe\\x1b[201~")
    'safe\\\\x1b[201~'
    """
    return _CONTROLS.sub(_escape_match, text.replace("\r\n", "\n"))


def escape_label(text: str) -> str:
    """Format a header field: one line of limited length, with brackets and invisibles escaped."""
    shown = "".join(
        f"\\u{ord(char):04x}" if char in "[]" or unicodedata.category(char) in _UNSEEN else char
        for char in " ".join(text.split())
    )
    return shown if len(shown) <= SENDER_MAX_CHARS else shown[: SENDER_MAX_CHARS - 1] + "…"


_UNSEEN: Final = frozenset({"Cc", "Cf", "Cs", "Co", "Cn", "Zl", "Zp"})


def render(wake: Wake, *, attempt: int | None = None, one_line: bool = False) -> Paste:
    """Render the paste for `attempt`, by default the wake's own.

    `one_line` is for a program that would treat a newline as Enter: `\\n` and `\\t` are shown.
    """
    number = wake.attempt if attempt is None else attempt
    message_id = escape_label(wake.message_id)
    again = " (may repeat an earlier one)" if number > 1 else ""
    head = (
        f"[TAMQ message {message_id}, attempt {number}{again}, from {escape_label(wake.sender)};"
        f" confirm: tamq ack {message_id}]"
    )
    end = f"[end of TAMQ message {message_id}]"
    body = _escape_id(message_id, escape_controls(wake.body).rstrip("\n"))
    text = "\n".join((head, body, end))
    return Paste(text.translate(_JOINED) if one_line else text, head, end)


def squeeze(text: str) -> str:
    """Normalise text for comparison with a screen: drop whitespace and zero-width characters."""
    if text.isascii():
        return text.translate(_ASCII_DROPPED)
    # Drop what terminals discard first, so that the letters and marks around it can compose.
    seen = (char for char in text if unicodedata.category(char) not in _DROPPED)
    return "".join(
        char
        for char in unicodedata.normalize("NFC", "".join(seen))
        if not char.isspace() and unicodedata.category(char)[0] != "M" and wcwidth(char) > 0
    )


def is_rendering(shown: str, text: str) -> bool:
    """Whether the squeezed text `shown` is a terminal's rendering of `text`.

    Terminals drop parts of long grapheme clusters (tmux drops the fourth member of a family emoji).
    A character after a zero-width joiner may therefore be missing, but none may be added.
    """
    whole = squeeze(text)
    if shown == whole:
        return True
    if _JOINER not in text or len(shown) >= len(whole):
        return False
    shortest = squeeze(_JOINED_TO.sub("", text))
    return _is_within(shown, whole) and _is_within(shortest, shown)


def resembles(shown: str, paste: Paste, *, scrolled: bool) -> bool:
    """Whether `shown`, squeezed, is the paste or, if `scrolled`, its end.

    Agents and terminals disagree about the width of emoji and marks, and then draw characters over
    each other. Each of those excuses a few differences in the body. The first and last lines must
    be exact, because that is where a person's keys land.
    """
    whole = squeeze(paste.text)
    head = squeeze(paste.head)
    end = squeeze(paste.end)
    before, separator, after = shown.partition(end)
    if not before or not separator or after:
        return False
    start_is_hidden = not shown.startswith(head)
    if start_is_hidden and (not scrolled or head in shown):
        return False
    sent = set(whole)  # a symbol from an earlier message may never have been erased
    shown = "".join(char for char in shown if char in sent or unicodedata.category(char) != "So")
    if start_is_hidden:
        whole = whole[-len(shown) :]
    if shown == whole:
        return True
    seen = Counter(shown)
    expected = Counter(whole)
    differences = (seen - expected).total() + (expected - seen).total()
    disputed = sum(1 for char in paste.text if _has_disputed_width(char))
    excused = GARBLED_MAX_CHARS * disputed
    return excused > 0 and differences <= excused


def _has_disputed_width(character: str) -> bool:
    category = unicodedata.category(character)
    return "\U0001f000" <= character <= "\U0001faff" or category in {"Mc", "Me", "Mn", "Cf", "Cn"}


def _is_within(part: str, whole: str) -> bool:
    """Whether `part` is a subsequence of `whole`."""
    rest = iter(whole)  # each `in` consumes it up to the match
    return all(char in rest for char in part)


_JOINER: Final = "\u200d"
_JOINED_TO: Final = re.compile(_JOINER + "+.", re.DOTALL)
_ASCII_DROPPED: Final = dict.fromkeys([*range(33), 127])
_DROPPED: Final = frozenset({"Cc", "Cf", "Cn", "Cs", "Zl", "Zp"})


def _escape_match(match: re.Match[str]) -> str:
    return f"\\x{ord(match[0]):02x}"


def _escape_id(message_id: str, body: str) -> str:
    """Escape the message's own id in its body. It can only occur there if ids are guessable."""
    if not message_id or message_id.lower() not in body.lower():
        return body
    pattern = re.compile(re.escape(message_id), re.IGNORECASE)
    return pattern.sub(lambda match: f"{match[0][:-1]}\\x{ord(match[0][-1]):02x}", body)
