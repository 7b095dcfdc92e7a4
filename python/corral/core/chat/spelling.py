"""Recognise a message that is a command as a phone types it, or that narrowly misses one.

Both apply only to a whole message, and only for agents that are known to use the table.
"""

import re
import unicodedata
from typing import Final

from corral.core.chat.commands import BY_SPELLING, HANDOFF, HELP, ISSUE, SCHEDULE, Command, Follows
from corral.core.chat.grammar import Parsed, parse_message

SIMILARITY_MIN: Final = 0.75
DISTINCTIVE_MIN_CHARS: Final = 7  # a word that resembles a name this long is hardly another word

_FULL_STOPS: Final = ".!\uff01\uff0e\u3002\uff61\u0964\u06d4"
_QUESTION_MARKS: Final = "?\uff1f\u061f"
_START: Final = re.compile(r"\s*+(?:([!\uff01])[^\S\n]*+|[/\uff0f])([\w-]{1,20}+)(?![\w-])")


def correct_spelling(text: str) -> str:
    """Return the command as the table spells it, or else the text itself."""
    typed = _split_name(text)
    if typed is None:
        return text
    name, rest = typed
    if name not in BY_SPELLING:
        return text
    # The full stop of a schedule's or an issue's text, or of `/compact`'s, is the person's own.
    command = BY_SPELLING[name]
    is_agents_text = name.startswith("/") and command.follows is Follows.TEXT
    has_prose = command in (SCHEDULE, ISSUE) or is_agents_text
    keeps_full_stop = has_prose and len(rest) > 1
    if not keeps_full_stop:
        rest = _remove_full_stop(rest)
    corrected = name + rest
    return corrected if corrected != text and _is_whole_command(corrected) else text


def parse_prompt(prompt: str) -> Parsed:
    """Parse what an ACP runner or the chat agent gets. Not every producer corrects spellings."""
    corrected = parse_message(correct_spelling(prompt), is_for_agent=True)
    return corrected if corrected.calls else Parsed((), prompt)


def complete_offer_reply(text: str, *, is_quoting: bool) -> str | None:
    """Return the `!handoff` that a single word would mean after an offer.

    A yes or no may be about anything else, unless it quotes the offer.
    """
    word = text.strip().rstrip(_FULL_STOPS).lower()
    words = ("accept", "decline", "yes", "no") if is_quoting else ("accept", "decline")
    return f"{HANDOFF.spellings[0]} {word}" if word in words else None


def find_near_misses(text: str) -> list[str]:
    """Return the spellings of the commands that the message may have meant. It is none itself."""
    typed = _split_name(text)
    if typed is None:
        return []
    name, rest = typed
    # An agent has many slash commands of its own.
    if name.startswith("/") or parse_message(text).calls:
        return []
    rest = _remove_full_stop(rest.rstrip(_QUESTION_MARKS + "!"))
    candidates: dict[Command, str] = {}
    for spelling, command in BY_SPELLING.items():
        word = spelling[1:]
        may_be_sentence = len(rest.split()) > 1 and len(word) < DISTINCTIVE_MIN_CHARS
        if may_be_sentence:
            continue
        if _is_similar(name[1:], word) and _is_whole_command(spelling + rest):
            if spelling == name:
                return [spelling]
            candidates.setdefault(command, spelling)
    with_same_mark = [spelling for spelling in candidates.values() if spelling.startswith("!")]
    return with_same_mark or list(candidates.values())


def is_call_for_help(text: str) -> bool:
    return text.strip().rstrip(_FULL_STOPS + _QUESTION_MARKS).lower() == HELP.name


def _split_name(text: str) -> tuple[str, str] | None:
    """Return the first word with a plain `!` or `/`, and the rest of the text."""
    start = _START.match(text)
    if start is None:
        return None
    word = unicodedata.normalize("NFKC", start[2]).lower()
    mark = "!" if start[1] else "/"
    return mark + word, text[start.end() :].rstrip()


def _remove_full_stop(text: str) -> str:
    """Remove one closing mark. Several, as in "…", may mean that more is to come."""
    if text.endswith(tuple(_FULL_STOPS)) and not text[:-1].endswith(tuple(_FULL_STOPS)):
        return text[:-1].rstrip()
    return text


def _is_whole_command(text: str) -> bool:
    parsed = parse_message(text)
    if len(parsed.calls) != 1 or parsed.request:
        return False
    call = parsed.calls[0]
    # `!stop` ignores what follows it, but "! stop the dev server" is a request.
    return not (call.command.follows is Follows.ANYTHING and call.argument)


def _is_similar(word: str, name: str) -> bool:
    if sorted(word) == sorted(name):  # only the order of the letters differs
        return True
    from difflib import SequenceMatcher  # here, to keep it out of an idle runner's memory

    return word[0] == name[0] and SequenceMatcher(None, word, name).ratio() >= SIMILARITY_MIN
