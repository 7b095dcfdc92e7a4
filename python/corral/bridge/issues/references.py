"""Read the issues at the start of a line: numbers, ranges, links and `dev/shop#12`. No I/O.

This runs on untrusted text, so every pattern takes linear time.
"""

import re
from collections.abc import Iterator
from typing import Final, NamedTuple
from urllib.parse import unquote

from corral.core.wire.issues import NUMBERS_MAX
from corral.core.wire.values import NUMBER_MAX

DASHES: Final = "\\-\u2010-\u2015\u2212\uff0d"
HASH: Final = "[#\uff03]"
COLON: Final = "[:\uff1a]"
# Emphasis, quotes and brackets, and the invisible characters that come with copied text.
DECORATION: Final = (
    "[*_`\"'()<>\\[\\]\\\\\u00ab\u00bb\u2018-\u201e\uff08\uff09"
    "\u200b-\u200f\u202a-\u202e\u2060-\u2069\ufeff\ufe0f]"
)

_DIGITS: Final = r"\d{1,20}+"
_FILLER: Final = r"(?:and|also|then|plus|please|!?issues?|no\.|nr\.)(?![\w/-])"
_GAP: Final = re.compile(rf"(?:[\s,;&+\uff0c\uff1b\u3001\u2116]|{_FILLER})++", re.IGNORECASE)
_DECORATION: Final = re.compile(f"{DECORATION}++")
_URL: Final = (
    r"(?:https?://)?(?P<repository>(?:\w[\w.-]{0,255}+|\[[\da-f:]{2,45}+\])(?::\d{1,5}+)?"
    r"/[\w.%~+/-]{1,400}?)(?:/-)?/"
    rf"(?P<kind>issues|work_items|pulls?|merge_requests)/(?P<number>{_DIGITS})/?+"
    r"(?:(?:\?|#(?!\d))[\w%=&.#+/-]*+)?"
)
_LINK: Final = re.compile(_URL, re.IGNORECASE)
_MARKDOWN_LINK: Final = re.compile(
    r"\[(?P<label>(?:[^\[\]]|\[[^\[\]]{0,300}+\]){0,300}+)\]"
    rf"\(<?{_URL}>?(?: \"[^\"]{{0,300}}+\")?\)",
    re.IGNORECASE,
)
_PATH: Final = re.compile(
    rf"(?P<repository>(?!\d++{HASH})\w[\w./-]{{0,200}}+){HASH}(?P<number>{_DIGITS})"
)
_NUMBER: Final = re.compile(rf"(?P<hash>{HASH}\s?)?(?P<number>{_DIGITS})")
_RANGE_END: Final = re.compile(
    rf"(?P<space>\s*+)(?:[{DASHES}]{{1,2}}+|\.{{2,3}}+|[\u2026~\u301c\uff5e]|to|through)\s*+\\?"
    rf"(?P<hash>{HASH})?(?P<number>{_DIGITS})",
    re.IGNORECASE,
)
_MENTION: Final = re.compile(
    rf"(?:{HASH}|/issues/|/work_items/|\bissues?\s)({_DIGITS})(?![^\W_])", re.IGNORECASE
)


class TooManyError(ValueError):
    """A line or a range has more than `NUMBERS_MAX` issues."""


class Reference(NamedTuple):
    """An issue as it was written.

    A link's `repository` is its host and path. That of `dev/shop#12` is the end of the path, and
    starts with a slash.
    """

    number: int
    repository: str = ""
    is_pull: bool = False  # its link says so; on GitLab, an issue can have the same number

    def may_be_in(self, repository_url: str) -> bool:
        address = _fold_address(repository_url.partition("://")[2])
        written = _fold_address(self.repository)
        if written.startswith("/"):
            return address.endswith(written)
        return written in ("", address)


class Scan(NamedTuple):
    """The issues with which a line starts. `rest` follows them and their separators."""

    references: list[Reference]
    rest: str
    mentioned: list[int]  # in the labels of links


def scan_line(line: str) -> Scan:
    """Read issues for as long as they are certain. Raises `TooManyError`."""
    references: dict[Reference, None] = {}
    mentioned: list[int] = []
    position = 0
    is_separated = True
    while True:
        if gap := _GAP.match(line, position):
            position = gap.end()
            is_separated = True
        elif is_separated and (found := _read_item(line, position)):
            references |= dict.fromkeys(found.references)
            if len(references) > NUMBERS_MAX:
                raise TooManyError
            mentioned += found.mentioned
            position = found.end
            is_separated = False
        elif _DECORATION.match(line, position, position + 1):  # one only: a link may start next
            position += 1
        else:
            return Scan(list(references), line[position:], mentioned)


def find_mentions(text: str) -> Iterator[int]:
    """Yield the numbers that prose writes as issues."""
    return (int(match[1]) for match in _MENTION.finditer(text))


def is_missing_link(url: str, text: str) -> bool:
    """Whether the URL leads to an issue, and the text does not have it."""
    link = _LINK.fullmatch(url)
    if link is None:
        return False
    page = url[link.start("repository") : link.end("number")]
    return re.search(rf"{re.escape(page)}(?!\d)", text) is None


class _Item(NamedTuple):
    references: list[Reference]
    end: int
    mentioned: tuple[int, ...] = ()


def _read_item(line: str, start: int) -> _Item | None:
    """Return the link, number or range that starts here."""
    link = _MARKDOWN_LINK.match(line, start) or _LINK.match(line, start)
    match = link or _PATH.match(line, start) or _NUMBER.match(line, start)
    if match is None or not 1 <= int(match["number"]) <= NUMBER_MAX:
        return None
    number = int(match["number"])
    parts = match.groupdict()
    if link:
        label = parts.get("label", "")
        shown = _NUMBER.fullmatch(_DECORATION.sub("", label).strip())
        if shown and int(shown["number"]) != number:
            return None
        is_pull = link["kind"].lower() not in ("issues", "work_items")
        reference = Reference(number, link["repository"], is_pull)
        return _Item([reference], link.end(), tuple(find_mentions(label)))
    repository = f"/{parts['repository']}" if "repository" in parts else ""
    range_end = _RANGE_END.match(line, match.end())
    if range_end is None:
        return _Item([Reference(number, repository)], match.end())
    last = int(range_end["number"])
    may_be_list_item = range_end["space"] and range_end["hash"] and match[0].isdecimal()
    if may_be_list_item or not number <= last <= NUMBER_MAX:  # "1 - #12", or "901-3"
        return _Item([Reference(number, repository)], match.end())
    if last - number >= NUMBERS_MAX:
        raise TooManyError
    numbers = range(number, last + 1)
    return _Item([Reference(one, repository) for one in numbers], range_end.end())


def _fold_address(address: str) -> str:
    return unquote(address).casefold().removeprefix("www.").rstrip("/")
