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

BlockKind = Literal["text", "html", "code", "fence", "blank"]


@dataclass
class Block:
    """Consecutive lines of Markdown that form one paragraph, code block or HTML block.

    The line that opens a fenced code block is a block of its own, of the kind `fence`.
    """

    kind: BlockKind
    lines: list[str] = field(default_factory=list)


def split_blocks(markdown: str) -> list[Block]:
    """Split Markdown into blocks, whose lines together are exactly the source."""
    splitter = _Splitter()
    for line in _LINE.findall(markdown):
        splitter.add_line(line)
    return splitter.blocks


class _Splitter:
    """A parser that takes Markdown line by line, and collects its `blocks`.

    A *container* is a block quote or list item that the current line is inside.
    """

    def __init__(self) -> None:
        self.blocks: list[Block] = []
        self._containers: list[int] = []
        self._open: BlockKind | None = None
        self._end = _BLANK  # of an open code or HTML block

    def add_line(self, line: str) -> None:
        """Add the line to the open block if it continues that, or else start a new block."""
        rest = line.rstrip(" \t\r\n").expandtabs(4)
        rest, depth = self._skip_containers(rest)
        if self._open in ("code", "html") and depth == len(self._containers):
            self.blocks[-1].lines.append(line)
            if self._end.search(rest):
                self._open = None
            return
        rest, added = _read_containers(rest, DEPTH_MAX - depth)
        in_paragraph = self._open == "text" and not added
        kind, end = _classify(rest, in_text=in_paragraph)
        is_paragraph_line = kind == "text" and not _SINGLE_LINE.match(rest)  # no heading or rule
        if in_paragraph and is_paragraph_line:
            self.blocks[-1].lines.append(line)
            return
        self._containers[depth:] = added
        self.blocks.append(Block(kind, [line]))
        self._open = "text" if is_paragraph_line else None
        if end and kind == "fence":
            self.blocks.append(Block("code"))
            self._open = "code"
            self._end = end
        elif end and not end.search(rest):
            self._open = "html"
            self._end = end

    def _skip_containers(self, rest: str) -> tuple[str, int]:
        """Strip the markers of the open quotes and list items that a line continues.

        Return what is left of the line `rest`, and how many of them it continues.
        """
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
    """Strip the markers that open new quotes or list items, at most `count_max`, from a line.

    Return what is left of the line `rest`, and for each marker `_QUOTE` or the item's
    indentation.
    """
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


def _classify(rest: str, *, in_text: bool) -> tuple[BlockKind, re.Pattern[str] | None]:
    """Return the kind of Markdown block that a line starts, and a pattern for its last line.

    `rest` is the line without its quote and list markers. `in_text` says whether it follows a
    line of a paragraph, which indented code and a lone HTML tag cannot interrupt.
    """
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
