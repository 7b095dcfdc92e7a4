"""Remove from the HTML inside Markdown what a forge's web page does not show. No I/O.

Markdown passes HTML through, so an element that is not closed also hides later paragraphs. Each
forge has its own `Dialect`: it prints some tags as text, and drops some elements whole.
"""

import re
from typing import Final, NamedTuple

from corral.runner.forge.facts import Renderer

OMISSION: Final = "[hidden text omitted]"

_MARKUP: Final = re.compile(r"<[a-zA-Z!?/]")
_TAG: Final = re.compile(
    r"""<(?P<slash>/?)(?P<name>[a-z][^\s/>]*+)"""
    r"""(?P<attributes>(?:=\s*+"[^"]*+"|=\s*+'[^']*+'|(?!=\s*+["'])[^>])*+)(?P<end>>|\Z)?""",
    re.IGNORECASE,
)
_PLAIN_NAME: Final = re.compile(r"[a-zA-Z0-9-]*+")
_ATTRIBUTE: Final = re.compile(r"""([^\s/=]++)(?:\s*+=\s*+("[^"]*+"|'[^']*+'|\S*+))?""")
_TARGETS: Final = {"a": "href", **dict.fromkeys(("img", "video", "audio", "source"), "src")}
LINK_END: Final = re.compile(r"\s*+</a\s*+>", re.IGNORECASE)
_COMMENT_END: Final = re.compile(r"-->|(?<!<!)(?<!<!-)--!>")
_NEVER: Final = re.compile(r"(?!)")


class Dialect(NamedTuple):
    """How one forge's page treats HTML. Other elements lose only their attributes."""

    literal: re.Pattern[str] = _NEVER  # matches at a `<` that the page prints as text
    raw: tuple[str, ...] = ()  # hidden elements whose content is not parsed
    nested: tuple[str, ...] = ()  # hidden elements that can contain others
    if_closed: tuple[str, ...] = ()  # likewise, but hidden only if the text has their end tag


_GITEA: Final = Dialect(
    literal=re.compile(r"(?i)<(?:/?\w+/\w|/[\w ]+/|/?(?:html|head|script|style|\?)\b)", re.ASCII),
    raw=("iframe", "noembed", "noframes", "noscript", "title"),
    nested=("object",),
    if_closed=("nostyle", "video", "audio"),
)
DIALECTS: Final = {
    Renderer.GITHUB: Dialect(
        literal=re.compile(  # the tag filter of GitHub Flavored Markdown
            r"(?i)</?(?:title|textarea|style|xmp|iframe|noembed|noframes|script|plaintext)(?:\s|/?>)",
            re.ASCII,
        ),
        if_closed=("template", "noscript", "video"),
    ),
    Renderer.GITLAB: Dialect(raw=("script",)),
    Renderer.GITEA: _GITEA,
    Renderer.FORGEJO: _GITEA._replace(
        literal=re.compile(r"(?i)<(?:/?\w+/\w|/[\w ]+/|/?(?:html|head)\b)", re.ASCII),
        raw=(*_GITEA.raw, "script", "style"),
    ),
}


class HtmlFilter:
    """A filter for the pieces of HTML in one document, which it takes in their order.

    While `is_hiding`, the page also hides the Markdown between those pieces.
    """

    def __init__(self, dialect: Dialect, document: str) -> None:
        self._dialect = dialect
        closed = [name for name in dialect.if_closed if re.search(f"(?i)</{name}", document)]
        self._nested = (*dialect.nested, *closed)
        self._open: list[str] = []  # the nested hidden elements around this place
        self._end: re.Pattern[str] | None = None  # of the comment or raw element around it

    @property
    def is_hiding(self) -> bool:
        return bool(self._end or self._open)

    def filter_text(self, text: str) -> str:
        """Return text that is no HTML, or nothing if the page hides it at this place."""
        return "" if self.is_hiding else text

    def filter_html(self, html: str) -> str:
        """Return what the page shows of this piece, with a mark where each omission starts."""
        shown = []
        position = 0
        while found := (self._end or _MARKUP).search(html, position):
            if self._end:
                self._end = None
                position = found.end()
                continue
            was_hiding = self.is_hiding
            before = html[position : found.start()]
            markup, position = self._read_markup(html, found.start())
            if not was_hiding:
                shown += [before, markup]
        return "".join(shown) + self.filter_text(html[position:])

    def _read_markup(self, html: str, start: int) -> tuple[str, int]:
        """Return what is shown for the markup at `start`, and where the HTML continues."""
        if self._dialect.literal.match(html, start):
            return "<", start + 1
        if html.startswith("<!--", start):
            self._end = _COMMENT_END
            return OMISSION, start + len("<!")  # `<!-->` is a whole comment
        tag = _TAG.match(html, start)
        if tag is None:  # a browser takes `<?`, `<!` and `</ ` for a comment up to the next `>`
            return OMISSION, html.find(">", start) + 1 or len(html)
        if tag["end"] is None:  # an attribute's quote is not closed
            self._end = _NEVER
            return OMISSION, len(html)
        return self._read_tag(tag), tag.end()

    def _read_tag(self, tag: re.Match[str]) -> str:
        """Open or close a hidden element, and return the tag with only its link's target."""
        name = tag["name"].lower()
        shown = _format_tag(tag)
        if tag["slash"]:
            if self._open[-1:] == [name]:
                self._open.pop()
            return shown
        if name in self._dialect.raw:
            self._end = re.compile(rf"</{name}(?:[\s/][^<>]*+)?>", re.IGNORECASE | re.ASCII)
        elif name in self._nested:
            self._open.append(name)
        else:
            return shown
        return shown + OMISSION


def _format_tag(tag: re.Match[str]) -> str:
    """Return a tag with its name and its link's target, and a mark in the place of the rest."""
    source = tag["name"] + tag["attributes"]
    name = _PLAIN_NAME.findall(tag["name"])[0]
    target = _find_target(tag)
    kept = f" {target}" if target else ""
    rest = source.removeprefix(name).replace(target, "", 1)
    mark = f" {OMISSION}" if rest.strip(" \t\r\n/") else ""
    return f"<{tag['slash']}{name}{kept}{mark}>"


def _find_target(tag: re.Match[str]) -> str:
    """Return the attribute with the target of a link or image. An empty link cannot be seen."""
    name = tag["name"].lower()
    if tag["slash"] or (name == "a" and LINK_END.match(tag.string, tag.end())):
        return ""
    for attribute in _ATTRIBUTE.finditer(tag["attributes"]):
        if attribute[1].lower() == _TARGETS.get(name):
            return attribute[0] if len((attribute[2] or "").split()) == 1 else ""
    return ""
