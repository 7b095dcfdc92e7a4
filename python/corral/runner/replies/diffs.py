"""Compare two texts by line, in linear time. No I/O.

`difflib`'s own search is cubic on repetitive text, and would block the runner. This one continues
at the nearest lines that match. Its diff is always correct, but not always the shortest.
"""

import difflib
from collections.abc import Iterator

ANCHOR_LINES = (8, 3, 1)  # long matches first: a single blank line matches almost anywhere
SEARCHED_LINES_MAX = 50_000  # a longer stretch without a match is shown as replaced


def compare(old: str, new: str) -> list[str]:
    """Return the hunks of a unified diff. Some agents send the whole file, before and after."""
    ends_in_newlines = all(text.endswith("\n") for text in (old, new) if text)
    has_lone_newline = "\n" in (old, new)  # without it, that text would look empty
    if ends_in_newlines and not has_lone_newline:
        old = old.removesuffix("\n")
        new = new.removesuffix("\n")
    before = old.split("\n") if old else []
    after = new.split("\n") if new else []
    return compare_lines(before, after)


def compare_lines(before: list[str], after: list[str]) -> list[str]:
    lines = []
    for hunk in _Matcher(before, after).get_grouped_opcodes():
        _, old_start, _, new_start, _ = hunk[0]
        _, _, old_end, _, new_end = hunk[-1]
        lines.append(
            f"@@ -{_format_span(old_start, old_end)} +{_format_span(new_start, new_end)} @@"
        )
        for tag, old_start, old_end, new_start, new_end in hunk:
            if tag == "equal":
                lines += [f" {line}" for line in before[old_start:old_end]]
            else:
                lines += [f"-{line}" for line in before[old_start:old_end]]
                lines += [f"+{line}" for line in after[new_start:new_end]]
    return lines


class _Matcher(difflib.SequenceMatcher[str]):
    """Leaves only the grouping into hunks to `difflib`."""

    def __init__(self, before: list[str], after: list[str]) -> None:
        super().__init__()
        self._blocks = [block for block in _match(before, after, ANCHOR_LINES) if block.size]
        self._blocks.append(difflib.Match(len(before), len(after), 0))

    def get_matching_blocks(self) -> list[difflib.Match]:
        return self._blocks


def _match(old: list[str], new: list[str], widths: tuple[int, ...]) -> Iterator[difflib.Match]:
    """Yield the runs of equal lines, in order. Each gap is searched again with the next width."""
    head = _count_equal(old, new, 0, 0)
    tail = _count_equal(old[head:][::-1], new[head:][::-1], 0, 0)
    old = old[: len(old) - tail]
    new = new[: len(new) - tail]
    yield difflib.Match(0, 0, head)
    i = j = head
    while widths and i < len(old) and j < len(new):
        next_i, next_j = _find_anchor(old, new, i, j, widths[0])
        for inner in _match(old[i:next_i], new[j:next_j], widths[1:]):
            yield difflib.Match(i + inner.a, j + inner.b, inner.size)
        size = _count_equal(old, new, next_i, next_j)
        yield difflib.Match(next_i, next_j, size)
        i = next_i + size
        j = next_j + size
    yield difflib.Match(len(old), len(new), tail)


def _count_equal(old: list[str], new: list[str], i: int, j: int) -> int:
    """Return how many lines in a row are equal, from `old[i]` and `new[j]` on."""
    limit = min(len(old) - i, len(new) - j)
    return next((n for n in range(limit) if old[i + n] != new[j + n]), limit)


def _find_anchor(old: list[str], new: list[str], i: int, j: int, width: int) -> tuple[int, int]:
    """Return the nearest positions from `i` and `j` where `width` lines match, or both ends."""
    seen_old: dict[tuple[str, ...], int] = {}
    seen_new: dict[tuple[str, ...], int] = {}
    for n in range(min(max(len(old) - i, len(new) - j), SEARCHED_LINES_MAX)):
        old_key = tuple(old[i + n : i + n + width])
        new_key = tuple(new[j + n : j + n + width])
        if old_key == new_key:
            return i + n, j + n
        if old_key in seen_new:
            return i + n, seen_new[old_key]
        if new_key in seen_old:
            return seen_old[new_key], j + n
        seen_old.setdefault(old_key, i + n)
        seen_new.setdefault(new_key, j + n)
    return len(old), len(new)


def _format_span(start: int, end: int) -> str:
    count = end - start
    if count == 0:
        return f"{start},0"  # an empty span names the line before it
    if count == 1:
        return str(end)
    return f"{start + 1},{count}"
