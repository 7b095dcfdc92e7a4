"""Recognise messages that consist of a stop word, or of a yes or no."""

import re
from typing import Final

from corral.bridge.chat import stop_phrases
from corral.core.chat import commands
from corral.core.chat.grammar import has_command_mark, parse_message
from corral.core.wire.decisions import (
    ALWAYS,
    ASSENTS,
    COURTESIES,
    NO,
    YES,
    split_answer,
    split_words,
)

_CODE: Final = re.compile(r"\A[1-9]\d{3}[\s,.:]{1,4}|[\s,.:]{1,4}[1-9]\d{3}\Z")
_NUMBER: Final = re.compile(r"[1-9]\d?\.?")
_OPTION: Final = re.compile(r"^> (?:\d+\.|-) ([^:\n]+)", re.MULTILINE)
_FILLERS: Final = frozenset({"now", "it", "that"})
_REACTIONS: Final = {"👍": "yes", "✅": "yes", "👎": "no"}  # ❌ cancels
# These are also what people say to a finished answer.
_ACKNOWLEDGEMENTS: Final = frozenset(
    {"ok", "okay", "\N{THUMBS UP SIGN}", "\N{WHITE HEAVY CHECK MARK}"}
)
_ENCOURAGEMENTS: Final = frozenset({"go", "ahead", "on", "do", "sure"})
_ASSENTS: Final = frozenset({"k", "kk", "fine", "alright", "good", "great", "proceed", "lgtm"})
_EXPLICIT_YES: Final = YES - _ACKNOWLEDGEMENTS
_DECISIONS: Final = YES | NO | {ALWAYS}
_STOP: Final = frozenset({"stop", "cancel", "abort"})
_STOP_WHILE_ASKING: Final = frozenset({"stop"})
_ALL_WORDS: Final = _DECISIONS.union(
    _STOP, _ACKNOWLEDGEMENTS, _ENCOURAGEMENTS, _ASSENTS, _FILLERS, COURTESIES, {"thank"}
)
_LENGTH_MAX: Final = 100


def is_cancel_command(text: str) -> bool:
    """`!cancel` or `!stop`, whatever follows, or either word alone after a slash."""
    return has_command_mark(text) and parse_message(text).first is commands.CANCEL


def is_stop_all(text: str) -> bool:
    """`!stop all` or `!cancel all`, and nothing else."""
    if len(text) > _LENGTH_MAX or not has_command_mark(text):
        return False
    return split_words(text.partition(" ")[2]) == ["all"] and is_cancel_command(text)


def is_stop(text: str, *, asking: bool = False) -> bool:
    """While the agent is `asking`, "cancel" may be one of the choices that it offers."""
    if _consists_of(text, _STOP_WHILE_ASKING if asking else _STOP):
        return True
    return stop_phrases.is_alone(text) and not (asking and _may_answer(text))


def is_interruption(text: str, *, asking: bool = False) -> bool:
    """Whether a message stops the running turn and goes on: "Stop, wrong folder!"."""
    if asking and _may_answer(text):
        return False
    return stop_phrases.opens_message(text) and not is_stop(text)


def _may_answer(phrase: str) -> bool:
    """Whether a stop phrase is also an answer, such as "no, stop" or "abort"."""
    return begins_with_no(phrase) or "stop" not in phrase[:_LENGTH_MAX].casefold()


def is_decision(text: str) -> bool:
    """A yes or a no, with or without a code, or the number of an option."""
    return is_number(text) or _consists_of(text, _DECISIONS, _ENCOURAGEMENTS) or _has_code(text)


def is_number(text: str) -> bool:
    return _NUMBER.fullmatch(text) is not None


def is_vague_yes(text: str) -> bool:
    """Whether a message agrees without saying yes, or has a code that may be another question's."""
    return _consists_of(text, _ACKNOWLEDGEMENTS | _ENCOURAGEMENTS | _ASSENTS) or _has_code(text)


def is_no(text: str) -> bool:
    return _consists_of(text, NO)


def begins_with_yes(text: str) -> bool:
    return _read_first_word(text) in _EXPLICIT_YES - {"allow", "approve"}


def begins_with_no(text: str) -> bool:
    """A stop word does not count: "cancel my order" is a request."""
    return _read_first_word(text) in NO - _STOP


def remove_code(text: str, code: str) -> str | None:
    """Return the text without the code that begins or ends it, or None if it has another."""
    if code not in text:
        return None
    for match in _CODE.finditer(text):
        if code in match[0]:
            return text[: match.start()] + text[match.end() :]
    return None


def _has_code(text: str) -> bool:
    bare, count = _CODE.subn("", text[: _LENGTH_MAX + 1], count=1)
    return bool(count) and _consists_of(bare, _DECISIONS)


def _read_first_word(text: str) -> str:
    words = split_words(text[:_LENGTH_MAX])
    return words[0] if words else ""


def names_option(text: str, quote: str) -> bool:
    """Whether the text is an item of a list in the quoted question."""
    words = split_words(text)
    if not words:
        return False
    return any(split_words(option) == words for option in _OPTION.findall(quote))


def is_acknowledgement(text: str) -> bool:
    """Whether a decision could as well follow a finished answer: "ok", or "yes, go on"."""
    if split_answer(text[:_LENGTH_MAX])[1] in ASSENTS:
        return True
    return _consists_of(text, _ACKNOWLEDGEMENTS) or not _consists_of(text, _DECISIONS)


def reaction_answer(key: object) -> str | None:
    """Return the answer that a reaction stands for."""
    if not isinstance(key, str):
        return None
    return _REACTIONS.get(" ".join(split_words(key[:_LENGTH_MAX])))


def _begins_with_other_word(text: str) -> bool:
    """Most messages do, and need not be split."""
    first = text.partition(" ")[0].casefold()
    return first.isalpha() and first not in _ALL_WORDS


def _consists_of(
    text: str, vocabulary: frozenset[str], ignored: frozenset[str] = frozenset()
) -> bool:
    """Whether the text has words of `vocabulary`, and no others but fillers and `ignored`."""
    if len(text) > _LENGTH_MAX or _begins_with_other_word(text):
        return False
    words = set(split_answer(text)[0]).difference(_FILLERS, ignored)
    return bool(words) and words <= vocabulary
