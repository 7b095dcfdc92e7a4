"""Parser rules that keep the characters of arithmetic, file names, paths and LaTeX.

CommonMark reads `2*3*4` and `__init__.py` as emphasis, and drops the backslashes of a Windows path.
Where markup could be either, it stays text.
"""

import re
from typing import TYPE_CHECKING, Final

from corral.bridge.matrix import markdown_cjk

if TYPE_CHECKING:
    from markdown_it.rules_block import StateBlock
    from markdown_it.rules_inline import StateInline
    from markdown_it.token import Token

MATHS_MAX_CHARS: Final = 2_000  # of an inline formula
MATHS_MAX_LINES: Final = 100
_CONTEXT_CHARS: Final = 100
_WORD: Final = r"(?:(?=[\0-\u058f])\w)"  # of scripts that put spaces between words
# `$5 or $6` and `$HOME/$USER` are not formulas, and neither is the escaped `\[1\]`.
INLINE_MATHS: Final = re.compile(
    rf"""(?<!{_WORD})(?:
        \$\$([^$`]{{1,{MATHS_MAX_CHARS}}})\$\$
      | (?<!\$)\$(?![\s(])([^$`\n]{{1,{MATHS_MAX_CHARS}}})(?<![\s\\])\$(?!{_WORD}|[{{($])
      | \\\(((?:(?!\\[()]).){{1,{MATHS_MAX_CHARS}}})\\\)
      | \\\[((?![\w, ]*\\\])(?:(?!\\[][]).){{1,{MATHS_MAX_CHARS}}})\\\]
    )""",
    re.VERBOSE,
)
_BLOCK_MATHS: Final = {"$$": "$$", "\\[": "\\]"}
_ESCAPABLE: Final = re.compile(r"\\(?:[_`~|\[\]#$<>]|\*(?!\.\w)|(?<!\S\\)[-+]|(?<=\d\\)[.)](?!\S))")
_PATH: Final = re.compile(r"\\[^\W_]|[:.]\\")
_MARKER: Final = re.compile(r"(\d+(?=[.)])|(?=[-+*]))(.)")
_FIGURE: Final = re.compile(r"\s*+[$€£]?\d[\d.,\s]*+")
_CRONTAB: Final = re.compile(r"\s*+\*(?:\s++[\d*/,-]++){4}\s")
_PRICES: Final = re.compile(r"\d(?=.*\s[^\W\d]{2})[^\\^_=+*/<>]*+")  # $5 or about 6$
_ENDS_OPERAND: Final = re.compile(rf"(?:{_WORD}|[)\]\\])\Z")
_STARTS_OPERAND: Final = re.compile(rf"\.?{_WORD}")


def parse_inline_maths(state: StateInline, silent: bool) -> bool:
    """A markdown-it rule: True if it consumed a formula. With `silent`, it adds no token."""
    match = INLINE_MATHS.match(state.src, state.pos, state.posMax)
    if match is None:
        return False
    formula = match[match.lastindex or 0].strip()
    if not formula:
        return False
    has_single_dollars = match[2] is not None
    if has_single_dollars and _PRICES.fullmatch(formula):
        return False
    if not silent:
        state.push("maths", "span", 0).content = formula
    state.pos = match.end()
    return True


def parse_block_maths(state: StateBlock, start: int, end: int, silent: bool) -> bool:
    """Lines from `$$` to `$$`, or from `\\[` to `\\]`."""

    def read(line: int) -> str:
        return state.src[state.bMarks[line] + state.tShift[line] : state.eMarks[line]].rstrip()

    closing = _BLOCK_MATHS.get(read(start)[:2])
    if closing is None:
        return False
    lines = [read(start)[2:]]
    while closing not in lines[-1]:
        if start + len(lines) >= min(end, start + MATHS_MAX_LINES):
            return False
        state.env["budget"].spend(1)
        lines.append(read(start + len(lines)))
    formula, _, rest = "\n".join(lines).partition(closing)
    if rest or not formula.strip() or "```" in formula or re.fullmatch(r"[\d, ]+", formula):
        return False
    if not silent:
        state.push("maths", "div", 0).content = formula.strip()
        state.line = start + len(lines)
    return True


def keep_backslash(state: StateInline, silent: bool) -> bool:
    """A backslash escapes only Markdown's own characters, and nothing in a path or pattern."""
    text = state.src
    at = state.pos
    if text[at] != "\\":
        return False
    before = text[max(0, at - _CONTEXT_CHARS) : at]
    after = text[at : at + _CONTEXT_CHARS]
    word = re.split(r"\s", before)[-1] + after.split()[0]
    if _ESCAPABLE.match(text, at) and not _PATH.search(word):
        return False
    if not silent:
        state.pending += "\\"
    state.pos += 1
    return True


def escape_markers(blocks: list[Token], lines: list[str]) -> list[str]:
    """Return the lines, with the list markers escaped that are operators or meaningful numbers."""
    escaped = list(lines)
    lists: list[list[Token]] = []  # the items so far of each open list
    for block in blocks:
        if block.type.endswith("_list_open"):
            lists.append([])
        elif block.type == "list_item_open":
            lists[-1].append(block)
        elif block.type.endswith("_list_close"):
            for row in _find_false_items(lists.pop(), lines):
                escaped[row] = _MARKER.sub(r"\1\\\2", lines[row], count=1)
    return escaped


def _find_false_items(items: list[Token], lines: list[str]) -> list[int]:
    """Return the line numbers of the items whose markers must stay text."""
    rows = [item.map[0] for item in items if item.map]
    if items[0].info:  # a client numbers the items itself
        first = int(items[0].info)
        numbers = [item.info for item in items]
        counted = [str(first + offset) for offset in range(len(items))]
        return [] if numbers in (counted, ["1"] * len(items), ["0"] * len(items)) else rows
    # A bullet is an operator in a column of figures, and a field in a crontab line.
    above = rows[0] - 1
    follows_figure = above >= 0 and _FIGURE.fullmatch(lines[above].lstrip("+*-"))
    if follows_figure and all(_FIGURE.fullmatch(lines[row].lstrip()[1:]) for row in rows):
        return rows
    return [row for row in rows if _CRONTAB.match(lines[row])]


def keep_operators(tokens: list[Token]) -> None:
    """Turn emphasis back into text where its marks belong to an expression or a name."""
    opened: list[int] = []
    for index, token in enumerate(tokens):
        if token.type in {"em_open", "strong_open"}:
            opened.append(index)
        elif token.type in {"em_close", "strong_close"}:
            start = opened.pop()
            before = _text_at(tokens, start, -1)
            after = _text_at(tokens, index, 1)
            inner = "".join(
                part.content if part.type == "text" else "x" for part in tokens[start + 1 : index]
            )
            if token.markup == "**":
                before, after = markdown_cjk.drop_neighbours(before, inner, after)
            if _is_literal(before, token.markup, inner, after):
                for mark in (tokens[start], token):
                    mark.type = "text"
                    mark.content = mark.markup


def _text_at(tokens: list[Token], index: int, step: int) -> str:
    """The text next to a mark, past any adjacent marks."""
    index += step
    while 0 <= index < len(tokens):
        token = tokens[index]
        is_mark = token.tag in {"em", "strong"}
        if not is_mark and (token.content or token.tag):
            text = token.content if token.type == "text" else ""
            return text[-2:] if step < 0 else text[:2]
        index += step
    return ""


def _is_literal(before: str, mark: str, inner: str, after: str) -> bool:
    """Whether the marks around `inner` are part of the text, and not emphasis."""
    if _ENDS_OPERAND.search(before) or _STARTS_OPERAND.match(after):
        return True  # 2*3*4, *test*.py
    if mark == "*" and before.endswith(".") and inner.endswith("."):
        return True  # .*name.*
    if mark == "*" and before[-1:].isalnum() and after[:1].isalnum():
        return True  # a product in a script without spaces
    if before[-1:].strip() and not inner[:1].isalnum():
        return True  # COUNT(*) + COUNT(*), a/*/b/*
    if mark == "__" and " " not in inner:
        return True  # __init__
    if mark == "**":
        return inner.startswith("/") and inner.endswith("/")  # **/test/**
    return bool(re.search(r"\w/\Z", before) or re.match(r"/\w", after))
