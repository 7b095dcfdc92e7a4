"""Bold text beside punctuation in Chinese, Japanese and Korean.

CommonMark wants a space outside a mark that has punctuation inside it. These languages put none
there, so such a mark is read as if it had one. A single `*` is too often a product for that.
"""

import re
import unicodedata
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from markdown_it.rules_inline import StateInline

_INSIDE_CHARS: Final = 3  # quotation marks and ellipses are shared with other scripts
_CJK: Final = re.compile(
    r"[\u1100-\u11ff\u2e80-\u9fff\uac00-\ud7ff\uf900-\ufaff\ufe10-\ufe1f\ufe30-\ufe6f\uff00-\uffee"
    r"\U00020000-\U0003ffff]"
)
_BOLD_MARK: Final = re.compile(r"\*{2,}")
# After these, asterisks are a glob or hide part of a name.
_NEVER_FIRST: Final = frozenset("/\\.,:;!?。、")
_NEVER_LAST: Final = frozenset("/\\")
_OPENING: Final = ("Ps", "Pi")
_CLOSING: Final = ("Pe", "Pf")


def parse_bold_mark(state: StateInline, silent: bool) -> bool:
    """Run the parser's own rule, and then let the mark open or close in more places."""
    from markdown_it.rules_inline import emphasis

    mark = _BOLD_MARK.match(state.src, state.pos, state.posMax)
    if mark is None or not emphasis.tokenize(state, silent):
        return False
    before = state.src[max(mark.start() - _INSIDE_CHARS, 0) : mark.start()]
    after = state.src[mark.end() : mark.end() + _INSIDE_CHARS]
    can_open = _can_open(before, after)
    can_close = _can_close(before, after)
    for delimiter in state.delimiters[-len(mark[0]) :]:
        delimiter.open = delimiter.open or can_open
        delimiter.close = delimiter.close or can_close
    return True


def drop_neighbours(before: str, inner: str, after: str) -> tuple[str, str]:
    """Return the texts around a bold span, without one that punctuation separates from it."""
    if after[:1] == inner[:1] and unicodedata.category(inner[-1:] or " ") not in _CLOSING:
        return before, after  # both marks are used alike, as in two powers or two globs
    follows_punctuation = _CJK.match(before[-1:]) and _is_punctuation(before[-1])
    if follows_punctuation or _can_open(before, inner):
        before = ""
    if _can_close(inner, after):
        after = ""
    return before, after


def _can_open(before: str, inner: str) -> bool:
    if not _is_punctuation(inner[:1]) or unicodedata.category(inner[0]) in _CLOSING:
        return False
    if unicodedata.normalize("NFKC", inner[0]) in _NEVER_FIRST:
        return False
    return _CJK.search(before[-1:] + inner[:_INSIDE_CHARS]) is not None


def _can_close(inner: str, after: str) -> bool:
    if not _is_punctuation(inner[-1:]) or unicodedata.category(inner[-1]) in _OPENING:
        return False
    if inner[-1] in _NEVER_LAST:
        return False
    return _CJK.search(inner[-_INSIDE_CHARS:] + after[:1]) is not None


def _is_punctuation(char: str) -> bool:
    return bool(char) and unicodedata.category(char)[0] in "PS"
