"""Render an agent's Markdown as the HTML subset of the Matrix specification.

Raw HTML stays text, except for `<br>` in a table's cell, which has no other line break. Images
become links, because clients load only `mxc:` images.
"""

import functools
import html
import itertools
import re
from typing import TYPE_CHECKING, Final, NamedTuple

from corral.bridge.matrix import markdown_cjk
from corral.bridge.matrix import markdown_literals as literals
from corral.bridge.matrix.render_budget import RenderBudget, TooComplexError

if TYPE_CHECKING:
    from markdown_it import MarkdownIt
    from markdown_it.rules_block import StateBlock
    from markdown_it.rules_inline import StateInline
    from markdown_it.token import Token

FENCE_LINE_MAX: Final = 100  # characters; a longer opening line is not repeated in the next part
_NESTING_MAX: Final = 20
_FENCE_INDENT_MAX: Final = 3
_MARKUP: Final = re.compile(r"[*_`~\[<>#|$\\]|^ {0,3}(?:[-+=\t]|\d{1,9}[.)])|^ {4}", re.MULTILINE)
_CODE_SPAN: Final = re.compile(r"(?<!`)(`++)[^`]++\1")
_TABLE_NEWLINE: Final = re.compile(r"(</?t(?:head|body|r|h|d)>|<table>)\n")
_BREAK: Final = re.compile(r"<br ?/?>", re.IGNORECASE)
_PIPE: Final = re.compile(r"(?<!\\)\|")
_DELIMITERS: Final = re.compile(r"\*+|_+|~+")
_LINK_TARGET: Final = re.compile(r"\]\([^ \n]*")
_SCANNED_CHARS_PER_STEP: Final = 16
_SCHEMES: Final = ("https:", "http:", "ftp:", "mailto:", "magnet:")
_PLAIN: Final = frozenset({"paragraph_open", "paragraph_close", "inline", "text", "softbreak"})
_ATTRIBUTES: Final = frozenset({"href", "start"})


class Fence(NamedTuple):
    """A code fence that is still open at the end of a text."""

    offset: int  # of its opening line
    closing: str
    reopening: str


@functools.cache
def _parser(*, inline: bool) -> MarkdownIt:
    from markdown_it import MarkdownIt
    from markdown_it.parser_inline import ParserInline

    class InlineParser(ParserInline):
        def skipToken(self, state: StateInline) -> None:  # noqa: N802
            _charge_inline(state, silent=True)  # a cached look-ahead runs no rule
            super().skipToken(state)

    class Parser(MarkdownIt):
        def validateLink(self, url: str) -> bool:  # noqa: N802
            return url.lower().startswith(_SCHEMES)

    options = {"html": False, "breaks": True, "xhtmlOut": False, "maxNesting": _NESTING_MAX}
    # Link definitions stay text: a list of sources that nothing refers to would vanish. An
    # underlined heading is more often a column of figures above its sum.
    parser = Parser()
    parser.inline = InlineParser()
    parser.configure("commonmark", options).enable(["table", "strikethrough"])
    parser.disable(["reference", "lheading"])
    parser.block.ruler.before("list", "maths", literals.parse_block_maths, {"alt": ["paragraph"]})
    parser.inline.ruler.before("escape", "maths", literals.parse_inline_maths)
    parser.inline.ruler.before("escape", "backslash", literals.keep_backslash)
    parser.inline.ruler.before("emphasis", "cjk_bold", markdown_cjk.parse_bold_mark)
    parser.inline.ruler.before("autolink", "break_tag", _parse_break_tag)
    every_line = ["paragraph", "blockquote", "list"]
    parser.block.ruler.before("table", "budget", _charge_block, {"alt": every_line})
    parser.inline.ruler.before("text", "budget", _charge_inline)
    if not inline:
        parser.disable(["inline", "text_join"])
    parser.parse("text", {"budget": RenderBudget("")})  # the first parse is not thread-safe
    return parser


def _parse_break_tag(state: StateInline, silent: bool) -> bool:
    """As a rule of its own, it sees no tag that is escaped or in code."""
    tag = _BREAK.match(state.src, state.pos, state.posMax)
    if tag is None:
        return False
    if not silent:
        state.push("break_tag", "", 0).content = tag[0]
    state.pos = tag.end()
    return True


def _settle_break_tags(blocks: list[Token]) -> None:
    for opening, block in itertools.pairwise(blocks):
        for token in block.children or ():
            if token.type == "break_tag":
                token.type = "hardbreak" if opening.type in ("td_open", "th_open") else "text"


def _charge_block(state: StateBlock, _start: int, _end: int, _silent: bool) -> bool:
    """Tokens count too: a table's row gets a cell for each column, however short it is."""
    state.env["budget"].spend(1 + len(state.tokens) - state.env.get("charged", 0))
    state.env["charged"] = len(state.tokens)
    return False


def _charge_inline(state: StateInline, silent: bool) -> bool:
    """A step takes one mark, or a whole run of delimiters with a token for each."""
    run = None if silent else _DELIMITERS.match(state.src, state.pos)
    state.env["budget"].spend(len(run[0]) if run else 1)
    if target := _LINK_TARGET.match(state.src, state.pos):  # it was scanned, and made no link
        state.env["budget"].spend(len(target[0]) // _SCANNED_CHARS_PER_STEP)
    return False


def _tokenize(text: str, budget: RenderBudget, *, inline: bool = True) -> list[Token]:
    budget.spend(text.count("\n"))
    return _parser(inline=inline).parse(text, {"budget": budget})


def to_html(text: str) -> str | None:
    """Return the HTML, or None if the text is better shown as it is."""
    try:
        return render_html(text, RenderBudget(text))
    except TooComplexError:
        return None


def render_html(text: str, budget: RenderBudget) -> str | None:
    """Like `to_html`, but raises `TooComplexError`."""
    if not _MARKUP.search(text):
        return None
    parser = _parser(inline=True)
    blocks = _parse(text, budget)
    _settle_break_tags(blocks)
    for block in blocks:
        if any(token.level > _NESTING_MAX for token in block.children or ()):
            raise TooComplexError
        literals.keep_operators(block.children or [])
    tokens = []
    for block in blocks:
        tokens.append(block)
        tokens += block.children or []
    too_deep = any(block.level >= _NESTING_MAX - 1 for block in blocks)  # the parser drops text
    if too_deep or all(token.type in _PLAIN for token in tokens):
        return None
    for token in tokens:
        _restrict_markup(token)
    rendered = str(parser.renderer.render(blocks, parser.options, {})).strip()
    # Hydrogen fails on a table that has newlines between its tags, or has no body.
    rendered = _TABLE_NEWLINE.sub(r"\1", rendered)
    return rendered.replace("</thead></table>", "</thead><tbody></tbody></table>")


def _parse(text: str, budget: RenderBudget) -> list[Token]:
    """Parse, after escaping what the parser would drop: surplus cells and meaningful markers."""
    blocks = _tokenize(text, budget)
    lines = re.split(r"\r\n?|\n", text)
    escaped = literals.escape_markers(blocks, lines)
    columns = 0
    for block, following in itertools.pairwise(blocks):
        row = block.map[0] if block.map else 0
        if block.type == "table_open":
            columns = len(_PIPE.split(lines[row + 1].strip("> \t").strip("|")))
        elif block.type == "tr_open":
            escaped[row] = _escape_pipes(lines[row], columns)
        elif block.type == "list_item_open" and following.type == "list_item_close":
            escaped[row] = re.sub(r"(?<!\S)([-+*])\s*$", r"\\\1", lines[row])
    return blocks if escaped == lines else _tokenize("\n".join(escaped), budget)


def _escape_pipes(row: str, columns: int) -> str:
    """Keep a code span or formula in one cell, and surplus cells in the last."""
    for span in (_CODE_SPAN, literals.INLINE_MATHS):
        # A formula keeps its pipes only if the row still has enough cells without them.
        spared = span.sub(lambda match: _PIPE.sub(r"\\|", match[0]), row)
        if span is _CODE_SPAN or len(_inner_pipes(spared)) >= columns - 1:
            row = spared
    surplus = _inner_pipes(row)[columns - 1 :]
    if not surplus:
        return row
    return _PIPE.sub(lambda pipe: "\\|" if surplus[0] <= pipe.start() <= surplus[-1] else "|", row)


def _inner_pipes(row: str) -> list[int]:
    """Return the positions of the pipes between a row's cells."""
    start = len(row) - len(row.lstrip("> \t"))
    end = len(row.rstrip())
    return [pipe.start() for pipe in _PIPE.finditer(row, start + 1, end - 1)]


def _restrict_markup(token: Token) -> None:
    """Rewrite a token in place, so that it renders as HTML that Matrix allows."""
    if token.type == "image":
        source = str(token.attrs["src"])
        label = html.escape(token.content or source)
        token.content = f'<a href="{html.escape(source)}">{label}</a>'
        token.type = "html_inline"
    elif token.type == "maths":
        formula = html.escape(token.content)
        tag = token.tag
        token.content = f'<{tag} data-mx-maths="{formula}"><code>{formula}</code></{tag}>'
        token.type = "html_inline"
    elif token.tag == "s":
        token.tag = "del"
    token.attrs = {name: value for name, value in token.attrs.items() if name in _ATTRIBUTES}


def open_fence(text: str, budget: RenderBudget | None = None) -> Fence | None:
    """Return the code fence that `text` ends in, if any. Lines must end in LF."""
    if "```" not in text and "~~~" not in text:
        return None
    lines = text.split("\n")
    blocks = _tokenize(f"{text}\n", budget or RenderBudget(text), inline=False)
    fences = [token for token in blocks if token.type == "fence"]
    if not fences:
        return None
    last = fences[-1]
    if last.map is None:
        return None
    first_line, end_line = last.map
    opening = lines[first_line]
    # Only a closed fence spans more than its opening line and its content.
    closed = end_line - first_line > last.content.count("\n") + 1
    start = opening.index(last.markup)
    if closed or end_line < len(lines) or start + len(last.markup) > FENCE_LINE_MAX:
        return None

    indent = re.sub(r"[^>\t]", " ", opening[:start])
    margin = indent
    if start > _FENCE_INDENT_MAX and ">" not in indent:
        margin = ("- " * (start // 2)).ljust(start)  # only a list item allows this indentation
    offset = sum(len(line) + 1 for line in lines[:first_line])
    return Fence(offset, indent + last.markup, (margin + opening[start:])[:FENCE_LINE_MAX])


def open_table(text: str, next_line: str, budget: RenderBudget | None = None) -> str:
    """Return the two header lines of the table that `next_line` continues, or "" if it does not."""
    if "|" not in next_line:
        return ""
    lines = [*text.split("\n"), next_line]
    for token in _tokenize("\n".join(lines), budget or RenderBudget(text), inline=False):
        if token.type != "table_open" or not token.map:
            continue
        first_line, end_line = token.map
        body_line = first_line + 2
        if end_line == len(lines) and body_line < end_line:
            return "".join(f"{line}\n" for line in lines[first_line:body_line])
    return ""
