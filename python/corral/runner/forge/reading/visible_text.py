"""Remove from Markdown what a forge's web page does not show. No I/O.

Hidden text could give the agent instructions that no person has seen.
"""

import re
from bisect import bisect_left
from collections import defaultdict
from typing import Final, NamedTuple

from corral.runner.forge.facts import Renderer
from corral.runner.forge.reading.html_filter import DIALECTS, LINK_END, OMISSION, HtmlFilter
from corral.runner.forge.reading.markdown_blocks import ATTRIBUTES, split_blocks

# One joiner or variation selector after a visible character shapes emoji and some scripts.
_SHAPING: Final = "\u200c\u200d\ufe00-\ufe0f\U000e0100-\U000e01ef"
_INVISIBLE: Final = re.compile(
    "[\u00ad\u034f\u061c\u115f\u1160\u17b4\u17b5\u180e\u200b\u200e\u200f\u202a-\u202e"
    "\u2060-\u206f\u3164\ufeff\uffa0\ufff9-\ufffb\U0001d173-\U0001d17a\U000e0000-\U000e00ff]+"
)
_SHAPING_RUN: Final = re.compile(f"[{_SHAPING}]+")

_OMISSIONS: Final = re.compile(f"(?:{re.escape(OMISSION)}){{2,}}")
UNCLOSED: Final = "[the page hides all that follows, because this HTML is not closed]"

_MARKUP: Final = re.compile(r"[<\[]")
_TOKEN: Final = re.compile(
    r"\\[^\w\s]|(?P<ticks>`+)|(?P<opening>!?\[)|(?P<closing>\])"
    r"|(?P<comment><!(?=--)|<\?|<!\[CDATA\[|<!(?=[a-z]))"
    rf"|(?P<tag></?[a-z][a-z0-9-]*+{ATTRIBUTES}>)",
    re.IGNORECASE,
)
_ENDS: Final = {"<?": "?>", "<![cdata[": "]]>", "<!": ">"}

_TITLE: Final = r"""(?:"(?:\\.|[^"\\])*+"|'(?:\\.|[^'\\])*+'|\((?:\\.|[^()\\])*+\))"""
_LABEL: Final = r"\[(?P<label>(?:\\.|[^\[\]\\]){1,999}+)\]"
_PLAIN: Final = r"\\\S|[^\s()]"
_TARGET: Final = rf"<[^<>\n]*+>|(?:{_PLAIN}|\((?:{_PLAIN}|\((?:{_PLAIN})*+\))*+\))*+"
_LINK_END: Final = re.compile(
    rf"\(\s*+(?P<target>{_TARGET})(?P<title>\s++{_TITLE})?\s*+\)", re.DOTALL
)
_REFERENCE: Final = re.compile(_LABEL, re.DOTALL)
_MARKERS: Final = r"(?:[ \t>]|[-+*][ \t]|\d{1,9}[.)][ \t])*+"
_DEFINITION: Final = re.compile(
    rf"(?P<kept>{_MARKERS}{_LABEL}:[\s>]*+(?:<[^<>\n]*+>|\S++))"
    rf"(?P<title>\s[\s>]*+{_TITLE})?[ \t]*+(?:\r\n?|\n|\Z)",
    re.DOTALL,
)
_FOOTNOTE: Final = re.compile(rf"{_MARKERS}\[(\^[^\[\]\s]++)\]:")
_BLANK: Final = re.compile(
    rf"(?:\s|{_INVISIBLE.pattern}|{re.escape(OMISSION)}"
    r"|</?(?!img|video|audio)\w++(?: [^<>]*+)?>)*+",
    re.IGNORECASE,
)
_ROW_START: Final = re.compile(rf"{_MARKERS}\|?")
_CELL: Final = re.compile(r"(?!\s*+\Z)(?:\\\||[^|])*+\|?")
_ALIGNMENT: Final = re.compile(r"\s*+:?-++:?\s*+\|?")
_ROW: Final = re.compile(r"[^\r\n]++")
_FENCE_INFO: Final = re.compile(r"[^`~]*+[`~]++[ \t]*+\S*+")


class _Part(NamedTuple):
    """A piece of the Markdown source: a block, a link definition or a footnote.

    The last two have a `label`, and are shown only if the text refers to it.
    """

    kind: str
    text: str
    label: str = ""


class _Bracket(NamedTuple):
    """An open `[` or `![`, which may turn out to start a link or an image."""

    piece: int  # its index in the shown pieces
    start: int  # in the text
    is_in_image: bool  # it or one around it is a `![`


def remove_hidden(markdown: str, renderer: Renderer) -> str:
    """Return the Markdown with a mark in the place of whatever its rendered page hides.

    That is HTML comments and some elements, invisible characters, links' titles, images'
    alternative texts, empty links and tables' excess cells. Code and other links' targets stay.
    """
    parts = _split_parts(markdown)
    labels = {part.label for part in parts if part.label}
    html = HtmlFilter(DIALECTS[renderer], markdown)
    shown = []
    used: set[str] = set()
    for part in parts:
        text = part.text
        if part.kind == "html":
            text = html.filter_html(text)
        elif part.kind == "text" and _MARKUP.search(text) and not (part.label and html.is_hiding):
            # A footnote is rendered elsewhere, if at all, so its HTML ends nothing here.
            own = HtmlFilter(DIALECTS[renderer], text) if part.label else html
            scanner = _Scanner(text, labels, own)
            text = scanner.scan()
            used |= scanner.used - {part.label}
        elif part.kind != "definition":
            text = html.filter_text(text)
        shown.append(part._replace(text=text))
    text = _join_parts(shown, used)
    if html.is_hiding:
        text = text.removesuffix(OMISSION) + UNCLOSED
    text = _SHAPING_RUN.sub(_trim_shaping, _INVISIBLE.sub(OMISSION, text))
    return _OMISSIONS.sub(OMISSION, text)


def _join_parts(parts: list[_Part], used: set[str]) -> str:
    """Join the parts, with a mark for each definition or footnote whose label is not `used`."""
    texts = []
    unseen = set(used)
    for part in parts:
        if not part.label or part.label in unseen:
            texts.append(part.text)
            unseen.discard(part.label)  # only a label's first definition counts
        elif part.text:
            texts.append(f"{OMISSION}\n")
    return "".join(texts)


def _trim_shaping(run: re.Match[str]) -> str:
    """Cut a run of Unicode joiners and variation selectors to what has a visible effect."""
    before = run.string[run.start() - 1 : run.start()]
    if before.isascii() and not run.string.startswith("\u20e3", run.end()):  # a keycap
        return OMISSION
    kept = "\ufe0f\u200d" if run[0].startswith("\ufe0f\u200d") else run[0][0]
    return kept + _mark(run[0].removeprefix(kept))


def _mark(omitted: str | None, separator: str = "") -> str:
    """Return the mark for an omitted text, or nothing if that is blank."""
    return separator + OMISSION if omitted and omitted.strip() else ""


def _split_parts(markdown: str) -> list[_Part]:
    """Split Markdown into its blocks and definitions. A fence keeps only its language's name."""
    parts = []
    for block in split_blocks(markdown):
        text = "".join(block.lines)
        if block.kind == "text" and "|" in text:
            text = _cut_table(text)
        if block.kind == "fence" and (info := _FENCE_INFO.match(text)):
            line_end = text[len(text.rstrip("\r\n")) :]
            parts.append(_Part("code", info[0] + _mark(text[info.end() :], " ") + line_end))
        elif block.kind == "text" and "]:" in text:
            parts += _split_definitions(text)
        else:
            parts.append(_Part(block.kind, text))
    return parts


def _cut_table(text: str) -> str:
    """Return a paragraph with a mark for the cells that a table's row has beyond its header's."""
    columns = 0
    previous: list[str] = []

    def cut_row(row: re.Match[str]) -> str:
        nonlocal columns, previous
        start = _ROW_START.findall(row[0])[0]
        cells = _CELL.findall(row[0], len(start))
        if not columns and len(cells) == len(previous) and all(map(_ALIGNMENT.fullmatch, cells)):
            columns = len(cells)
        previous = cells
        if columns and "".join(cells[columns:]).strip("| \t"):
            return f"{start}{''.join(cells[:columns])} {OMISSION} |"
        return row[0]

    return _ROW.sub(cut_row, text)


def _split_definitions(text: str) -> list[_Part]:
    """Split a paragraph into its link definitions, its text and its footnotes.

    Link definitions can only start a paragraph, but a footnote can start on any line.
    """
    parts = []
    start = 0
    while not _FOOTNOTE.match(text, start) and (found := _DEFINITION.match(text, start)):
        kept = found["kept"] + _mark(found["title"], " ")
        parts.append(_Part("definition", f"{kept}\n", _fold_label(found["label"])))
        start = found.end()
    label = ""
    lines: list[str] = []
    for line in text[start:].splitlines(keepends=True):
        if footnote := _FOOTNOTE.match(line):
            parts.append(_Part("text", "".join(lines), label))
            label = _fold_label(footnote[1])
            lines = []
        lines.append(line)
    return [*parts, _Part("text", "".join(lines), label)]


def _fold_label(label: str) -> str:
    """Return a link's label as Markdown compares it, ignoring case and spacing."""
    return " ".join(label.casefold().split())


class _Scanner:
    """Removes the hidden markup from one paragraph, in a single pass.

    After `scan`, `used` has those of `labels` that the visible text refers to.
    """

    def __init__(self, text: str, labels: set[str], html: HtmlFilter) -> None:
        self.used: set[str] = set()
        self._text = text
        self._labels = labels
        self._html = html
        self._position = 0
        self._shown: list[str] = []
        self._brackets: list[_Bracket] = []
        self._missing_ends: set[str] = set()
        self._ticks: dict[int, list[int]] = defaultdict(list)

    def scan(self) -> str:
        """Return the visible part of the text."""
        while token := _TOKEN.search(self._text, self._position):
            self._shown.append(self._html.filter_text(self._text[self._position : token.start()]))
            self._position = token.end()
            if token.lastgroup == "tag" or (token.lastgroup == "comment" and self._skip(token)):
                if end := LINK_END.match(self._text, self._position):  # the filter needs both
                    self._position = end.end()
                shown = self._filter_html(self._text[token.start() : self._position])
            else:
                shown = self._html.filter_text(self._read_markdown(token))
            self._shown.append(shown)
        return "".join(self._shown) + self._html.filter_text(self._text[self._position :])

    @property
    def _is_in_image(self) -> bool:
        return bool(self._brackets) and self._brackets[-1].is_in_image

    def _filter_html(self, html: str) -> str:
        if self._html.is_hiding and self._is_in_image:  # a tag there is no tag on the page
            return ""
        return self._html.filter_html(html)

    def _read_markdown(self, token: re.Match[str]) -> str:
        """Consume the Markdown that starts with this token, and return what is shown of it."""
        match token.lastgroup:
            case "ticks":
                return self._read_code(token)
            case "opening":
                is_in_image = token[0] == "![" or self._is_in_image
                self._brackets.append(_Bracket(len(self._shown), token.end() - 1, is_in_image))
            case "closing" if self._brackets:
                return self._read_link_end()
        return token[0]

    def _read_code(self, token: re.Match[str]) -> str:
        """Consume a code span and return it unchanged. Unmatched backticks are plain text."""
        if not self._ticks:
            for run in re.finditer("`+", self._text):
                self._ticks[len(run[0])].append(run.start())
        starts = self._ticks[len(token[0])]
        index = bisect_left(starts, token.end())
        if index < len(starts):
            self._position = starts[index] + len(token[0])
        return self._text[token.start() : self._position]

    def _read_link_end(self) -> str:
        """Consume the end of a link or image, and return it without its title.

        An image's alternative text is dropped too, and so is the target of an empty link.
        """
        index, start, _ = self._brackets.pop()
        is_empty = self._is_empty_link(index)
        if inline := _LINK_END.match(self._text, self._position):
            self._position = inline.end()
            target = _mark(inline["target"]) if is_empty else inline["target"]
            end = f"]({target}{_mark(inline['title'], ' ')})"
        elif is_empty and self._find_label(self._position):
            self._position = self._text.index("]", self._position) + 1
            end = f"]{OMISSION}"
        elif label := self._find_label(self._position):
            self._use_label(label)
            end = "]"
        else:
            self._use_label(self._find_label(start))
            return "]"
        if self._shown[index] == "![":
            self._shown[index + 1 :] = [_mark("".join(self._shown[index + 1 :]))]
        return end

    def _is_empty_link(self, index: int) -> bool:
        """Whether the shown piece at this index is a `[`, after which nothing can be seen."""
        later = (self._shown[place] for place in range(index + 1, len(self._shown)))
        return self._shown[index] == "[" and all(map(_BLANK.fullmatch, later))

    def _use_label(self, label: str) -> None:
        if not self._html.is_hiding:
            self.used.add(label)

    def _find_label(self, start: int) -> str:
        """Return the defined label in the brackets that start here, or nothing."""
        reference = _REFERENCE.match(self._text, start)
        label = _fold_label(reference["label"]) if reference else ""
        return label if label in self._labels else ""

    def _skip(self, token: re.Match[str]) -> bool:
        """Consume an HTML comment or the like, and return True. If it is not closed, it is text."""
        is_comment = self._text.startswith("<!--", token.start())
        end = "-->" if is_comment else _ENDS[token[0].lower()]
        found = -1 if end in self._missing_ends else self._text.find(end, token.end())
        if found < 0:
            self._missing_ends.add(end)
            return False
        self._position = found + len(end)
        return True
