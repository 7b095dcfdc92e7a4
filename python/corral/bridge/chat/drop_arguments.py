"""Parse what follows `!drop`. No I/O."""

import re
import unicodedata
from typing import Final, NamedTuple

from corral.core.chat.grammar import parse_message
from corral.core.wire.values import NUMBER_MAX

_ARGUMENTS: Final = re.compile(
    r"(?::\s*+)?(?:(?P<project>[\w.-]{1,100})?#)?(?P<number>[0-9]{1,10})"
    r"(?:,?\s+(?P<anyway>anyway))?[.!]?",
    re.IGNORECASE,
)


class DropArguments(NamedTuple):
    number: int
    project: str = ""  # needed only if several have a task for this number
    is_confirmed: bool = False  # what an earlier `!drop` has named may be lost

    def format_command(self) -> str:
        issue = f"{self.project}#{self.number}" if self.project else self.number
        return f"!drop {issue}"


def parse_command(message: str) -> DropArguments | None:
    """Return the arguments of a whole `!drop` message, or None unless it names one issue."""
    text = unicodedata.normalize("NFKC", parse_message(message).calls[-1].argument)
    match = _ARGUMENTS.fullmatch(text.strip())
    if match is None or not 1 <= int(match["number"]) <= NUMBER_MAX:
        return None
    return DropArguments(int(match["number"]), match["project"] or "", bool(match["anyway"]))
