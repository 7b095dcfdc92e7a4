"""Replace a pattern in Markdown, except in its code.

No parser runs, so the time is linear in the text's length.
"""

import itertools
import re
from collections.abc import Callable, Iterator
from typing import Final

_CODE_INDENT: Final = 4
_LINE: Final = re.compile(r"[^\n]*\n|[^\n]+")
_QUOTES: Final = re.compile(r"(?: {0,3}> ?)*+")
_ITEM: Final = re.compile(r" *+(?:[-+*]|\d{1,9}[.)]) ")
_FENCE: Final = re.compile(r"(?:[ >]|[-+*] |\d{1,9}[.)] )*+(`{3,}+(?!.*`)|~{3,}+)")
# A span goes on in the next line, unless that is blank or starts a block.
_SPAN: Final = (
    r"\\[\\`]|(?P<ticks>`++)"
    r"(?:(?:[^\n]|\n(?![ \t]*+(?:\r?\n|[-+*#] |\||\d+[.)] ))){1,4096}?(?<!`)(?P=ticks)(?!`))?"
)


def replace_in_prose(pattern: str, replace: Callable[[re.Match[str]], str], text: str) -> str:
    """Like `re.sub`. A match may contain a code span, but not start in one. Name its groups."""
    span_or_wanted = re.compile(f"(?P<code>{_SPAN})|{pattern}")

    def replace_wanted(match: re.Match[str]) -> str:
        return match["code"] or replace(match)

    parts = []
    for is_code, lines in itertools.groupby(_classify_lines(text), key=lambda pair: pair[0]):
        part = "".join(line for _, line in lines)
        parts.append(part if is_code else span_or_wanted.sub(replace_wanted, part))
    return "".join(parts)


def _classify_lines(text: str) -> Iterator[tuple[bool, str]]:
    """Yield each line, and whether it belongs to a code block."""
    fence = ""
    fence_column = 0
    fence_quotes = 0
    margins = [0]  # where the text of each open list item starts
    in_paragraph = False
    for line in _LINE.findall(text):
        content = _QUOTES.sub("", line, count=1).expandtabs(_CODE_INDENT).rstrip()
        indent = len(content) - len(content.lstrip())
        if fence:
            is_closing = fence in content and not content.lstrip(" >").strip(fence[0])
            is_nested = line.count(">") > fence_quotes or indent >= fence_column + _CODE_INDENT
            if is_closing and not is_nested:
                fence = ""
            yield True, line
            continue
        while content and indent < margins[-1]:
            margins.pop()
        is_code = not in_paragraph and indent >= margins[-1] + _CODE_INDENT
        if not is_code:
            if item := _ITEM.match(content):
                margins.append(item.end())
            if opening := _FENCE.match(content):
                fence = opening[1]
                fence_column = opening.start(1)
                fence_quotes = line.partition(fence)[0].count(">")
                is_code = True
        in_paragraph = bool(content) and not is_code and not content.startswith("#")
        yield is_code, line
