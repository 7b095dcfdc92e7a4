"""Remove from Markdown what a forge's web page does not show. No I/O.

Hidden text could give the agent instructions that no person has seen.
"""

import re
from bisect import bisect_left
from collections import defaultdict
from typing import Final, NamedTuple

from corral.runner.forge.reading.markdown_blocks import ATTRIBUTES, split_blocks

# One joiner or variation selector after a visible character shapes emoji and some scripts.
_SHAPING: Final = "\u200c\u200d\ufe00-\ufe0f\U000e0100-\U000e01ef"
_INVISIBLE: Final = re.compile(
    "[\u00ad\u034f\u061c\u115f\u1160\u17b4\u17b5\u180e\u200b\u200e\u200f\u202a-\u202e"
    "\u2060-\u206f\u3164\ufeff\uffa0\ufff9-\ufffb\U0001d173-\U0001d17a\U000e0000-\U000e00ff]+"
)
_SHAPING_RUN: Final = re.compile(f"[{_SHAPING}]+")

_HIDDEN_ELEMENTS: Final = "script|style|template|iframe|noscript|noembed|noframes|object|title"
_HIDING: Final = (
    rf"(?P<hiding><!(?=--)|<\?|<!\[CDATA\[|<!(?=[a-z])|<(?P<element>{_HIDDEN_ELEMENTS})(?=[\s>]))"
)
_MARKUP: Final = re.compile(r"[<\[]")
_TAG_NAME: Final = r"(?P<tag></?[a-z][a-z0-9-]*+)"
_TEXT_TOKEN: Final = re.compile(
    rf"\\[^\w\s]|(?P<ticks>`+)|(?P<opening>!?\[)|(?P<closing>\])|{_HIDING}|{_TAG_NAME}{ATTRIBUTES}>",
    re.IGNORECASE,
)
_HTML_TOKEN: Final = re.compile(
    rf"""{_HIDING}|{_TAG_NAME}(?:=\s*+"[^"]*+"|=\s*+'[^']*+'|[^>])*+>?""", re.IGNORECASE
)
_TARGET_ATTRIBUTE: Final = re.compile(r"""\s(?:href|src)=(?:"[^"\s]*"|'[^'\s]*'|[^\s"'>]+)""")
_ENDS: Final = {"<?": r"\?>", "<![cdata[": r"\]\]>", "<!": ">"}

_TITLE: Final = r"""(?:"(?:\\.|[^"\\])*+"|'(?:\\.|[^'\\])*+'|\((?:\\.|[^()\\])*+\))"""
_LABEL: Final = r"\[(?P<label>(?:\\.|[^\[\]\\]){1,999}+)\]"
_PLAIN: Final = r"\\\S|[^\s()]"
_TARGET: Final = rf"<[^<>\n]*+>|(?:{_PLAIN}|\((?:{_PLAIN}|\((?:{_PLAIN})*+\))*+\))*+"
_LINK_END: Final = re.compile(rf"\(\s*+(?P<target>{_TARGET})(?:\s++{_TITLE})?\s*+\)", re.DOTALL)
_REFERENCE: Final = re.compile(_LABEL, re.DOTALL)
_MARKERS: Final = r"(?:[ \t>]|[-+*][ \t]|\d{1,9}[.)][ \t])*+"
_DEFINITION: Final = re.compile(
    rf"(?P<kept>{_MARKERS}{_LABEL}:[\s>]*+(?:<[^<>\n]*+>|\S++))"
    rf"(?:\s[\s>]*+{_TITLE})?[ \t]*+(?:\r\n?|\n|\Z)",
    re.DOTALL,
)
_FOOTNOTE: Final = re.compile(rf"{_MARKERS}\[(\^[^\[\]\s]++)\]:")
_FENCE_INFO: Final = re.compile(r"[^`~]*+[`~]++[ \t]*+\S*+")


class _Part(NamedTuple):
    """A piece of the Markdown source: a block, a link definition or a footnote.

    The last two have a `label`, and are shown only if the text refers to it.
    """

    kind: str
    text: str
    label: str = ""


def remove_hidden(markdown: str) -> str:
    """Return the Markdown without what its rendered page hides, such as HTML comments.

    Invisible characters, links' titles and images' alternative texts go too. All code and the
    targets of links stay.
    """
    parts = _split_parts(markdown)
    labels = {part.label for part in parts if part.label}
    shown = []
    used: set[str] = set()
    for part in parts:
        if part.kind not in ("text", "html") or not _MARKUP.search(part.text):
            shown.append(part)
            continue
        scanner = _Scanner(part.text, labels, is_html=part.kind == "html")
        shown.append(part._replace(text=scanner.scan()))
        used |= scanner.used - {part.label}
        if scanner.hides_rest:
            break
    texts = []
    for part in shown:
        if not part.label or part.label in used:
            texts.append(part.text)
            used.discard(part.label)  # only a label's first definition counts
    return _SHAPING_RUN.sub(_trim_shaping, _INVISIBLE.sub("", "".join(texts)))


def _trim_shaping(run: re.Match[str]) -> str:
    """Cut a run of Unicode joiners and variation selectors to what has a visible effect."""
    before = run.string[run.start() - 1 : run.start()]
    if before.isascii() and not run.string.startswith("\u20e3", run.end()):  # a keycap
        return ""
    return "\ufe0f\u200d" if run[0].startswith("\ufe0f\u200d") else run[0][0]


def _split_parts(markdown: str) -> list[_Part]:
    """Split Markdown into its blocks and definitions. A fence keeps only its language's name."""
    parts = []
    for block in split_blocks(markdown):
        text = "".join(block.lines)
        if block.kind == "fence" and (info := _FENCE_INFO.match(text)):
            parts.append(_Part("code", info[0] + text[len(text.rstrip("\r\n")) :]))
        elif block.kind == "text" and "]:" in text:
            parts += _split_definitions(text)
        else:
            parts.append(_Part(block.kind, text))
    return parts


def _split_definitions(text: str) -> list[_Part]:
    """Split a paragraph into its link definitions, its text and its footnotes.

    Link definitions can only start a paragraph, but a footnote can start on any line.
    """
    parts = []
    start = 0
    while not _FOOTNOTE.match(text, start) and (found := _DEFINITION.match(text, start)):
        parts.append(_Part("definition", found["kept"] + "\n", _fold_label(found["label"])))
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
    """Removes the hidden markup from one paragraph or HTML block, in a single pass.

    After `scan`, `used` has those of `labels` that the text refers to, and `hides_rest` says
    whether unclosed HTML hides the rest of the document.
    """

    def __init__(self, text: str, labels: set[str], *, is_html: bool) -> None:
        self.used: set[str] = set()
        self.hides_rest = False
        self._text = text
        self._labels = labels
        self._is_html = is_html
        self._position = 0
        self._shown: list[str] = []
        self._brackets: list[tuple[int, int]] = []  # each one's place in `_shown` and `_text`
        self._missing_ends: set[str] = set()
        self._ticks: dict[int, list[int]] = defaultdict(list)

    def scan(self) -> str:
        """Return the visible part of the text."""
        pattern = _HTML_TOKEN if self._is_html else _TEXT_TOKEN
        while token := pattern.search(self._text, self._position):
            self._shown.append(self._text[self._position : token.start()])
            self._position = token.end()
            shown = self._read_token(token)
            self._shown.append(shown)
        return "".join(self._shown) + self._text[self._position :]

    def _read_token(self, token: re.Match[str]) -> str:
        """Consume the markup that starts with this token, and return what is shown of it."""
        match token.lastgroup:
            case "ticks":
                return self._read_code(token)
            case "opening":
                self._brackets.append((len(self._shown), token.end() - 1))
            case "closing" if self._brackets:
                return self._read_link_end()
            case "hiding":
                return self._skip_hidden(token)
            case "tag":
                return token["tag"] + "".join(_TARGET_ATTRIBUTE.findall(token[0])[:1]) + ">"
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

        An image's alternative text is dropped too.
        """
        index, start = self._brackets.pop()
        if inline := _LINK_END.match(self._text, self._position):
            self._position = inline.end()
            end = f"]({inline['target']})"
        elif label := self._find_label(self._position):
            self.used.add(label)
            end = "]"
        else:
            self.used.add(self._find_label(start))
            return "]"
        if self._shown[index] == "![":
            del self._shown[index + 1 :]
        return end

    def _find_label(self, start: int) -> str:
        """Return the defined label in the brackets that start here, or nothing."""
        reference = _REFERENCE.match(self._text, start)
        label = _fold_label(reference["label"]) if reference else ""
        return label if label in self._labels else ""

    def _skip_hidden(self, token: re.Match[str]) -> str:
        """Consume an HTML comment or hidden element, and return what is shown in its place.

        If it is never closed, it is plain text in a paragraph, but in an HTML block it hides all
        that follows.
        """
        if token["element"]:
            end = rf"(?i)</{token['element'].lower()}\s*+>"
        elif self._text.startswith("<!--", token.start()):
            end = "-->"
        else:
            end = _ENDS.get(token[0].lower(), ">")
        if end not in self._missing_ends:
            if found := re.compile(end).search(self._text, token.end()):
                self._position = found.end()
                return ""
            self._missing_ends.add(end)
        if not self._is_html:
            return token[0]
        self._position = len(self._text)
        self.hides_rest = True
        return ""
