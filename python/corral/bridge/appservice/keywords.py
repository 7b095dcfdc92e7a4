"""Recognise messages that consist of a stop word, or of a yes or no."""

import re
from typing import Final

_CANCEL: Final = re.compile(r"!(?:cancel|stop)(?![\w-])", re.IGNORECASE)
_EMOJI_MODIFIERS: Final = re.compile("[\ufe0f\U0001f3fb-\U0001f3ff]")
_FILLERS: Final = frozenset({"", "please", "pls", "thanks", "now", "it", "that"})
_REACTIONS: Final = {"\N{THUMBS UP SIGN}": "yes", "\N{THUMBS DOWN SIGN}": "no"}
# These are also what people say to a finished answer.
_ACKNOWLEDGEMENTS: Final = frozenset(
    {"ok", "okay", "\N{THUMBS UP SIGN}", "\N{WHITE HEAVY CHECK MARK}"}
)
_DECISIONS: Final = _ACKNOWLEDGEMENTS | {
    "yes", "y", "yep", "yeah", "approve", "approved", "allow",
    "no", "n", "nope", "deny", "denied", "reject", "\N{THUMBS DOWN SIGN}",
}  # fmt: skip
_LENGTH_MAX: Final = 100


def is_cancel_command(text: str) -> bool:
    """`!cancel` or `!stop`, whatever follows."""
    return _CANCEL.match(text) is not None


def is_stop(text: str, *, asking: bool = False) -> bool:
    """While the agent is `asking`, "cancel" may be one of the choices that it offers."""
    return _consists_of(text, frozenset({"stop"} if asking else {"stop", "cancel", "abort"}))


def is_decision(text: str) -> bool:
    return _consists_of(text, _DECISIONS)


def is_acknowledgement(text: str) -> bool:
    return _consists_of(text, _ACKNOWLEDGEMENTS)


def reaction_answer(key: object) -> str | None:
    """Return the answer that a reaction stands for."""
    return _REACTIONS.get(_EMOJI_MODIFIERS.sub("", key)) if isinstance(key, str) else None


def _consists_of(text: str, vocabulary: frozenset[str]) -> bool:
    if len(text) > _LENGTH_MAX:
        return False
    words = set(re.split(r"[\s.,:!*]+", _EMOJI_MODIFIERS.sub("", text).casefold())) - _FILLERS
    return bool(words) and words <= vocabulary
