"""Turn the marks that OpenAI's models write for ChatGPT's interface into readable text.

A mark is U+E200, a kind, fields that each follow a U+E202, and U+E201.
"""

import contextlib
import json
import re
from typing import Final

from corral.core.prose import replace_in_prose

_START: Final = "\ue200"
_SEPARATOR: Final = "\ue202"
# Progress may end inside a mark. A U+E200 without a kind is an icon font's character.
_MARK: Final = (
    r"\ue200(?P<kind>[a-z_]{1,40}+)"
    r"(?:\ue202(?P<fields>[^\ue200\ue201]{0,4096}+)\ue201|\ue201"
    r"|(?:\ue202(?P<unfinished>[^\ue200\ue201\s]*+))|\Z)"
)
_SOURCE_IDS: Final = re.compile(r"(?:turn\d+[a-z_]+\d+,? ?)++")  # only OpenAI can look them up


def replace_citations(markdown: str) -> str:
    if _START not in markdown:
        return markdown
    return replace_in_prose(_MARK, _format_mark, markdown)


def _format_mark(mark: re.Match[str]) -> str:
    fields = (mark["fields"] or mark["unfinished"] or "").split(_SEPARATOR)
    shown = ", ".join(field for field in fields if field and not _SOURCE_IDS.fullmatch(field))
    if name := _read_name(shown):
        return name
    kind = "source" if mark["kind"].endswith("cite") else mark["kind"].replace("_", " ")
    text = f"[{kind}: {shown}]" if shown else f"[{kind}]"
    before = mark.string[max(mark.start() - 1, 0) : mark.start()]
    return f" {text}" if before.strip() else text


def _read_name(fields: str) -> str:
    """An entity stands for a word of the sentence, as in `["city", "Paris", "in France"]`."""
    with contextlib.suppress(ValueError, RecursionError):
        match json.loads(fields):
            case [str(), str(name), *_]:
                return name
    return ""
