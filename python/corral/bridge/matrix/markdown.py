"""Render an agent's Markdown as the HTML subset of the Matrix specification.

Raw HTML stays text. Images become links, because clients load only `mxc:` images.
"""

import functools
import html
import re
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from markdown_it import MarkdownIt
    from markdown_it.token import Token

FENCE_LINE_MAX: Final = 100  # characters; a longer opening line is not repeated in the next part
_NESTING_MAX: Final = 20
_FENCE_INDENT_MAX: Final = 3
_MARKUP: Final = re.compile(r"[*_`~\[<>#|]|^ {0,3}(?:[-+=\t]|\d{1,9}[.)])|^ {4}", re.MULTILINE)
_CODE_SPAN: Final = re.compile(r"(?<!`)(`++)[^`]++\1")
_PIPE: Final = re.compile(r"(?<!\\)\|")
_SCHEMES: Final = ("https:", "http:", "ftp:", "mailto:", "magnet:")
_PLAIN: Final = frozenset({"paragraph_open", "paragraph_close", "inline", "text", "softbreak"})
_ATTRIBUTES: Final = frozenset({"href", "start"})


class Fence(NamedTuple):
    """A code fence that is still open at the end of a text."""

    offset: int  # of its opening line
    closing: str
    reopening: str


@functools.cache
def _parser() -> "MarkdownIt":
    from markdown_it import MarkdownIt

    class Parser(MarkdownIt):
        def validateLink(self, url: str) -> bool:  # noqa: N802
            return url.lower().startswith(_SCHEMES)

    options = {"html": False, "breaks": True, "xhtmlOut": False, "maxNesting": _NESTING_MAX}
    # Link definitions stay text: a list of sources that nothing refers to would vanish.
    return Parser("commonmark", options).enable(["table", "strikethrough"]).disable("reference")


def to_html(text: str) -> str | None:
    """Return the HTML, or None if the text is better shown as it is."""
    if not _MARKUP.search(text):
        return None
    parser = _parser()
    blocks = _parse(text)
    tokens = [token for block in blocks for token in (block, *(block.children or ()))]
    too_deep = any(block.level >= _NESTING_MAX - 1 for block in blocks)  # the parser drops text
    if too_deep or all(token.type in _PLAIN for token in tokens):
        return None
    for token in tokens:
        _restrict_markup(token)
    return str(parser.renderer.render(blocks, parser.options, {})).strip()


def _parse(text: str) -> list["Token"]:
    """Keep `a | b` in a table's code span in one cell; the parser drops a row's surplus cells."""
    blocks = _parser().parse(text)
    rows = [block.map[0] for block in blocks if block.type == "tr_open" and block.map]
    if not rows or "`" not in text:
        return blocks
    lines = re.split(r"\r\n?|\n", text)
    for row in rows:
        lines[row] = _CODE_SPAN.sub(lambda span: _PIPE.sub(r"\\|", span[0]), lines[row])
    return _parser().parse("\n".join(lines))


def _restrict_markup(token: "Token") -> None:
    if token.type == "image":
        source = str(token.attrs["src"])
        label = html.escape(token.content or source)
        token.type, token.content = "html_inline", f'<a href="{html.escape(source)}">{label}</a>'
    elif token.tag == "s":
        token.tag = "del"
    token.attrs = {name: value for name, value in token.attrs.items() if name in _ATTRIBUTES}


def open_fence(text: str) -> Fence | None:
    """Return the code fence that `text` ends in, if any. Lines must end in LF."""
    if "```" not in text and "~~~" not in text:
        return None
    lines = text.split("\n")
    fences = [token for token in _parser().parse(f"{text}\n") if token.type == "fence"]
    if not fences or (span := fences[-1].map) is None:
        return None
    last, opening = fences[-1], lines[span[0]]
    closed = span[1] - span[0] > last.content.count("\n") + 1
    start = opening.index(last.markup)
    if closed or span[1] < len(lines) or start + len(last.markup) > FENCE_LINE_MAX:
        return None
    margin = indent = re.sub(r"[^>\t]", " ", opening[:start])
    if start > _FENCE_INDENT_MAX and ">" not in indent:
        margin = ("- " * (start // 2)).ljust(start)  # only a list item allows this indentation
    offset = sum(len(line) + 1 for line in lines[: span[0]])
    return Fence(offset, indent + last.markup, (margin + opening[start:])[:FENCE_LINE_MAX])
