"""Follow the lines that a commit changed in one file through later versions of it. No I/O.

Lines are numbered from 0. A gap has the number of the line that follows it.
"""

import re
from bisect import bisect_right
from collections.abc import Iterable, Sequence
from itertools import accumulate
from typing import Final, NamedTuple

_HEADER: Final = re.compile(rb"@@ -(\d+)(,0)?\S* \+(\d+)(,0)?\S* @@")


class Hunk(NamedTuple):
    """One place in a diff without context: where it starts in each version, and its lines."""

    old_start: int
    new_start: int
    removed: list[bytes]
    added: list[bytes]

    @property
    def old_lines(self) -> range:
        return range(self.old_start, self.old_start + len(self.removed))

    @property
    def new_lines(self) -> range:
        return range(self.new_start, self.new_start + len(self.added))

    @property
    def growth(self) -> int:
        """The number of lines by which the hunk lengthens the file, which can be negative."""
        return len(self.added) - len(self.removed)

    def touches_gap(self, gap: int) -> bool:
        """Whether the hunk covers or borders the place just before line `gap` of the old file."""
        return self.old_start <= gap <= self.old_lines.stop


class Marks(NamedTuple):
    """The places that one commit has changed, as positions in some version of a file.

    `lines` are those that it wrote. `gaps` are the places where it only deleted lines, each with
    the deleted text.
    """

    lines: set[int]
    gaps: dict[int, set[bytes]]


def parse_hunks(diff: bytes) -> list[Hunk]:
    """Read the output of `git diff --unified=0` for one file."""
    hunks = []
    for line in diff.split(b"\n"):
        if header := _HEADER.match(line):
            # Git counts from 1, but for an empty side it names the line before.
            old_start = int(header[1]) if header[2] else int(header[1]) - 1
            new_start = int(header[3]) if header[4] else int(header[3]) - 1
            hunks.append(Hunk(old_start, new_start, removed=[], added=[]))
        elif hunks and line.startswith(b"-"):
            hunks[-1].removed.append(line[1:])
        elif hunks and line.startswith(b"+"):
            hunks[-1].added.append(line[1:])
    return hunks


def mark_hunks(hunks: Iterable[Hunk]) -> Marks:
    """Return the places that a commit's diff changes, as positions in the resulting file."""
    marks = Marks(set(), {})
    for hunk in hunks:
        marks.lines.update(hunk.new_lines)
        if not hunk.added:
            marks.gaps[hunk.new_start] = set(hunk.removed)
    return marks


def move_marks(marks: Marks, hunks: Sequence[Hunk], *, marks_edits: bool) -> Marks:
    """Return where the lines that a commit changed are after a later diff.

    What the diff has undone is dropped. With `marks_edits`, the lines that replace a tracked
    line are tracked in its place.
    """
    ends = [hunk.old_lines.stop for hunk in hunks]
    shifts = [0, *accumulate(hunk.growth for hunk in hunks)]

    def shift(line: int) -> int:
        return line + shifts[bisect_right(ends, line)]

    removed = {line for hunk in hunks for line in hunk.old_lines}
    lines = {shift(line) for line in marks.lines - removed}
    for hunk in hunks:
        if marks_edits and not marks.lines.isdisjoint(hunk.old_lines):
            lines.update(hunk.new_lines)
    gaps = {}
    for gap, deleted in marks.gaps.items():
        added = [line for hunk in hunks if hunk.touches_gap(gap) for line in hunk.added]
        if deleted.isdisjoint(added):
            gaps[shift(gap)] = deleted
    return Marks(lines, gaps)


def undoes_marks(marks: Marks, hunk: Hunk) -> bool:
    """Whether the hunk changes a line that a commit wrote, or fills a place that it deleted."""
    if not marks.lines.isdisjoint(hunk.old_lines):
        return True
    for gap, deleted in marks.gaps.items():
        if hunk.touches_gap(gap) and (hunk.growth > 0 or not deleted.isdisjoint(hunk.added)):
            return True
    return False
