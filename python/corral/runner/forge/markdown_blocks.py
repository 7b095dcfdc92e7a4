"""Split Markdown into code, HTML and text, by CommonMark's rules for blocks. No I/O.

This takes linear time and keeps the source, neither of which the Markdown library does.
"""

import re
from dataclasses import dataclass, field
from typing import Final, Literal

DEPTH_MAX: Final = 20
_QUOTE: Final = 0  # any other container is a list item, given by its indentation
_LINE: Final = re.compile(r"(?:[ \t]*+(?:\r\n?|\n))++|[^\r\n]++(?:\r\n?|\n)?")
_QUOTE_MARKER: Final = re.compile(r" {0,3}> ?")
_ITEM_MARKER: Final = re.compile(r" {0,3}([-+*]|\d{1,9}[.)])(?: {1,4}(?! )| |$)")
_FENCE: Final = re.compile(r" {0,3}(`{3,}+(?!.*`)|~{3,})")
_SINGLE_LINE: Final = re.compile(r" {0,3}(?:#{1,6}(?: |$)|=++ *$|(?:[-*_] *+)++$)")
_BLANK: Final = re.compile(r"^$")
_BLOCK_TAGS: Final = (
    "address|article|aside|blockquote|body|caption|center|col|colgroup|dd|details|dialog|dir|div|"
    "dl|dt|fieldset|figcaption|figure|footer|form|h[1-6]|head|header|hr|html|iframe|legend|li|link|"
    "main|menu|nav|noframes|ol|option|p|section|summary|table|tbody|td|tfoot|th|thead|title|tr|ul"
)
_RAW_TAGS: Final = "script|style|pre|textarea"
ATTRIBUTES: Final = (
    r"""(?:\s++[a-zA-Z_:][\w.:-]*+(?:\s*+=\s*+(?:[^\s"'=<>`]++|'[^']*+'|"[^"]*+"))?+)*+\s*+/?"""
)
_HTML_BLOCKS: Final = [
    (re.compile(f" {{0,3}}{start}", re.IGNORECASE), re.compile(end, re.IGNORECASE))
    for start, end in (
        (rf"<(?:{_RAW_TAGS})(?:[ >]|$)", rf"</(?:{_RAW_TAGS})>"),
        ("<!--", "-->"),
        (r"<\?", r"\?>"),
        (r"<!\[CDATA\[", r"\]\]>"),
        ("<![a-z]", ">"),
        (rf"</?(?:{_BLOCK_TAGS})(?:[ >]|/>|$)", _BLANK.pattern),
    )
]
_LONE_TAG: Final = re.compile(rf" {{0,3}}</?[a-zA-Z][a-zA-Z0-9-]*+{ATTRIBUTES}> *$")

Kind = Literal["text", "html", "code", "fence", "blank"]


@dataclass
class Block:
    """Consecutive lines of one kind. `fence` is the line that opens a code block."""

    kind: Kind
    lines: list[str] = field(default_factory=list)


def split_blocks(markdown: str) -> list[Block]:
    splitter = _Splitter()
    for line in _LINE.findall(markdown):
        splitter.add_line(line)
    return splitter.blocks


class _Splitter:
    """The blocks so far, and what is still open."""

    def __init__(self) -> None:
        self.blocks: list[Block] = []
        self._containers: list[int] = []
        self._open: Kind | None = None
        self._end = _BLANK  # of an open code or HTML block

    def add_line(self, line: str) -> None:
        rest = line.rstrip(" \t\r\n").expandtabs(4)
        rest, depth = self._skip_containers(rest)
        if self._open in ("code", "html") and depth == len(self._containers):
            self.blocks[-1].lines.append(line)
            if self._end.search(rest):
                self._open = None
            return
        in_text = self._open == "text"
        rest, added = _read_containers(rest, DEPTH_MAX - depth)
        kind, end = _classify(rest, in_text=in_text and not added)
        is_single = kind == "text" and _SINGLE_LINE.match(rest)
        if kind == "text" and in_text and not added and not is_single:
            self.blocks[-1].lines.append(line)
            return
        self._containers[depth:] = added
        self.blocks.append(Block(kind, [line]))
        self._open = "text" if kind == "text" and not is_single else None
        if end and kind == "fence":
            self.blocks.append(Block("code"))
            self._open = "code"
            self._end = end
        elif end and not end.search(rest):
            self._open = "html"
            self._end = end

    def _skip_containers(self, rest: str) -> tuple[str, int]:
        """Return the line without the open containers' markers, and how many it continues."""
        for depth, container in enumerate(self._containers):
            if container == _QUOTE:
                marker = _QUOTE_MARKER.match(rest)
                if marker is None:
                    return rest, depth
                rest = rest[marker.end() :]
            elif rest[:container].strip(" "):
                return rest, depth
            else:
                rest = rest[container:]
        return rest, len(self._containers)


def _read_containers(rest: str, count_max: int) -> tuple[str, list[int]]:
    added: list[int] = []
    while len(added) < count_max:
        if marker := _QUOTE_MARKER.match(rest):
            added.append(_QUOTE)
        elif marker := _ITEM_MARKER.match(rest):
            added.append(max(marker.end(), marker.end(1) + 1))
        else:
            break
        rest = rest[marker.end() :]
    return rest, added


def _classify(rest: str, *, in_text: bool) -> tuple[Kind, re.Pattern[str] | None]:
    """Return the kind of block that the line starts, and what its last line matches."""
    if not rest:
        return "blank", None
    if rest.startswith("    "):
        return ("text" if in_text else "code"), None
    if fence := _FENCE.match(rest):
        return "fence", re.compile(rf"^ {{0,3}}{fence[1][0]}{{{len(fence[1])},}}$")
    if "<" in rest[:4]:
        for start, end in _HTML_BLOCKS:
            if start.match(rest):
                return "html", end
        if not in_text and _LONE_TAG.match(rest):
            return "html", _BLANK
    return "text", None
