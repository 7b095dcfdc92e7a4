"""The *mark*: the first line of each of Corral's comments, which the page hides. No I/O.

Anybody can copy a mark. So it is enough to distrust a comment, but never to edit or believe one.
"""

import re
from typing import Final, NamedTuple

_MARK: Final = re.compile(r"\s*<!-- corral (\w{1,64}) (\d{1,12}) (\d{1,12}) (\w{1,64}) -->")


class Mark(NamedTuple):
    """What Corral notes in a comment. Only an issue's has more than its `key`."""

    key: str  # that of its record
    version: int = 0  # that of the last order
    changed_s: int = 0  # the last change before that order; see `reading.issue_times`
    digest: str = "none"  # of the text at that time

    def format(self) -> str:
        return f"<!-- corral {self.key} {self.version} {self.changed_s} {self.digest} -->"


def read_mark(text: str) -> Mark | None:
    """Return the mark with which a comment begins, if it has one."""
    match = _MARK.match(text)
    return Mark(match[1], int(match[2]), int(match[3]), match[4]) if match else None


def has_key(text: str, key: str) -> bool:
    mark = read_mark(text)
    return mark is not None and mark.key == key
