"""Parse the pages as GitHub does.

Python-Markdown has different rules for lists, so markdown-it replaces its block parser. The result
is converted to the tree that MkDocs' link checks and table of contents expect.
"""

import html
import itertools
import re
import xml.etree.ElementTree as ET
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import markdown
from markdown_it import MarkdownIt
from markdown_it.token import Token
from pygments import highlight
from pygments.formatters import HtmlFormatter
from pygments.lexers import get_lexer_by_name, get_lexer_for_filename
from pygments.util import ClassNotFound

# A code fence option that numbers the lines and gives each an anchor (#L-12).
NUMBERED = "numbered"

_HEADINGS = ("h1", "h2", "h3", "h4", "h5", "h6")
_FENCES = re.compile(r"^\s*(`{3,})", re.MULTILINE)


def parser() -> MarkdownIt:
    return MarkdownIt("commonmark", {"xhtmlOut": True}).enable(["table", "strikethrough"])


def inlines(text: str) -> Iterator[tuple[Token, bool]]:
    """Yield a page's inline tokens, each with whether it is a heading."""
    tokens = parser().parse(text)
    for before, token in itertools.pairwise(tokens):
        if token.type == "inline":
            yield token, before.type == "heading_open"


def links(token: Token) -> Iterator[str]:
    """Yield the link targets and image sources of an inline token."""
    for child in token.children or []:
        match child.type:
            case "link_open":
                yield str(child.attrs["href"])
            case "image":
                yield str(child.attrs["src"])


def plain(token: Token) -> str:
    """Return an inline token's text without markup."""
    children = token.children or []
    return "".join(one.content for one in children if one.type in {"text", "code_inline"})


def title(text: str) -> str:
    """The first heading of a page."""
    return next((plain(token) for token, of_heading in inlines(text) if of_heading), "")


def slug(heading: str) -> str:
    """Build an anchor as GitHub does: lower case, no punctuation, hyphens for spaces."""
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")


def fenced(text: str, language: str) -> str:
    """Wrap text in a code fence that is longer than any fence inside it."""
    longest = max((len(found[1]) for found in _FENCES.finditer(text)), default=2)
    fence = "`" * (longest + 1)
    return f"{fence}{language} {NUMBERED}\n{text}{'' if text.endswith(chr(10)) else chr(10)}{fence}"


def language_of(path: Path) -> str:
    """Return Pygments' name for a file's language, or `text` if it is unknown."""
    try:
        return str(get_lexer_for_filename(path.name).aliases[0])
    except (ClassNotFound, IndexError):
        return "text"


def code_block(text: str, info: str) -> str:
    """Render a code block as the HTML that the theme expects."""
    language, *options = info.split() or ["text"]
    try:
        lexer = get_lexer_by_name(language, stripnl=False)
    except ClassNotFound:
        lexer = get_lexer_by_name("text", stripnl=False)
    numbers = {"linenos": "table", "lineanchors": "L", "anchorlinenos": True}
    formatter = HtmlFormatter(
        cssclass="highlight", wrapcode=True, **(numbers if NUMBERED in options else {})
    )
    return str(highlight(text, lexer, formatter))


class GitHubMarkdown(markdown.Extension):  # type: ignore[misc]  # untyped base class
    """Replaces Python-Markdown's parser and disables the steps that would parse the page again."""

    def extendMarkdown(self, md: Any) -> None:  # noqa: N802  Python-Markdown's API
        for step in ("normalize_whitespace", "html_block", "fenced_code_block"):
            md.preprocessors.deregister(step, strict=False)
        for step in ("inline", "prettify"):
            md.treeprocessors.deregister(step, strict=False)
        md.parser.parseDocument = lambda lines: ET.ElementTree(_tree("\n".join(lines), md))


def makeExtension(**options: Any) -> GitHubMarkdown:  # noqa: N802  Python-Markdown's API
    return GitHubMarkdown(**options)


def _tree(text: str, md: Any) -> ET.Element:
    reader = parser()
    tokens = reader.parse(text)
    for token in tokens:
        if token.type in {"fence", "code_block"}:
            # Stash the HTML. Python-Markdown restores it after processing.
            block = code_block(token.content, token.info)
            token.type, token.content = "html_block", f"<p>{md.htmlStash.store(block)}</p>\n"
    written = reader.renderer.render(tokens, reader.options, {})
    # Python-Markdown's placeholders contain control characters that XML forbids.
    for mark, name in _MARKS.items():
        written = written.replace(mark, name)
    root = ET.fromstring(f"<{md.doc_tag}>{written}</{md.doc_tag}>")  # noqa: S314  our own text
    for element in root.iter():
        element.text, element.tail = _marked(element.text), _marked(element.tail)
    _name_headings(root)
    return root


_MARKS = {"\u0002": "\ue002", "\u0003": "\ue003"}


def _marked(text: str | None) -> str | None:
    for mark, name in _MARKS.items():
        text = text.replace(name, mark) if text else text
    return text


def _name_headings(root: ET.Element) -> None:
    seen: dict[str, int] = {}
    for element in root.iter():
        if element.tag in _HEADINGS:
            name = slug(html.unescape("".join(element.itertext())))
            times = seen.get(name, 0)
            seen[name] = times + 1
            element.set("id", f"{name}-{times}" if times else name)
