"""Tell an agent's answer from the remarks that it made on the way. No I/O.

A passage is what the agent writes between two steps, such as tool calls. The last one is the
closing text.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from corral.runner.vendors.default import NEW_STEP, Mark
from corral.runner.vendors.registry import has_mark

HEADING: Final = "*Earlier, while working:*"
REMARK_MAX_BYTES: Final = 300
STEPS_AFTER_ANSWER_MAX: Final = 5  # enough to save, commit and push what it describes
PASSAGES_KEPT_MAX: Final = 64  # the first, and the newest

_LINE_END: Final = re.compile(r"\r\n?|\n")


@dataclass(slots=True)
class _Passage:
    """A range of a transcript's bytes, and the number of steps before it."""

    start: int
    end: int
    step: int
    phase: Mark | None

    def outweighs(self, following_bytes: int) -> bool:
        """Whether the answer is here, rather than in that much text after it."""
        if self.phase is not None:
            return self.phase is Mark.FINAL_ANSWER
        return self.end - self.start > max(REMARK_MAX_BYTES, 2 * following_bytes)


class Passages:
    """The passages of one transcript, which reports each change of its text."""

    def __init__(self) -> None:
        self._items: list[_Passage] = []
        self._step = 0
        self._phase: Mark | None = None

    def observe(self, update: Mapping[str, Any]) -> None:
        """Count the steps. A subagent's can arrive in the middle of its parent's sentence."""
        kind = update.get("sessionUpdate")
        has_marks = "_meta" in update
        if has_marks and has_mark(update, Mark.SUBAGENT):
            return
        if kind in ("tool_call", "plan") or update.get(NEW_STEP):
            self._step += 1
        if kind == "agent_message_chunk":
            self._phase = _find_phase(update) if has_marks else None

    def begin_paragraph(self, start: int) -> None:
        """Note where a paragraph of the agent's starts. After a step, it starts a passage."""
        last = self._items[-1] if self._items else None
        if last is None or last.step != self._step or last.phase is not self._phase:
            self._items.append(_Passage(start, start, self._step, self._phase))
            del self._items[1:-PASSAGES_KEPT_MAX]

    def extend(self, end: int) -> None:
        if self._items:
            self._items[-1].end = end

    def remove_range(self, start: int, size: int) -> None:
        for item in self._items:
            if item.start > start:
                item.start = max(item.start - size, start)
            if item.end > start:
                item.end = max(item.end - size, start)
        self._items = [item for item in self._items if item.start < item.end]

    def merge_from(self, offset: int, end: int) -> None:
        """Join the passages after an offset, from which the text has been rewritten up to `end`."""
        if self._items and self._items[-1].end > offset:
            self._items = [item for item in self._items if item.start <= offset]
            self.extend(end)

    def find_remarks(self, text: bytes | bytearray) -> slice:
        """Return the range from the agent's first words up to its answer."""
        written = [item for item in self._items if text[item.start : item.end].strip()]
        if not written:
            return slice(0, 0)
        *earlier, closing = written
        answer = closing
        following_bytes = closing.end - closing.start
        for item in reversed(earlier):
            if closing.step - item.step > STEPS_AFTER_ANSWER_MAX:
                break
            if item.outweighs(following_bytes):
                answer = item
            else:
                following_bytes += item.end - item.start
        return slice(written[0].start, answer.start)


def _find_phase(update: Mapping[str, Any]) -> Mark | None:
    for mark in (Mark.COMMENTARY, Mark.FINAL_ANSWER):
        if has_mark(update, mark):
            return mark
    return None


def quote_remarks(remarks: str) -> str:
    """Set them apart in a block quote, whose end also ends any code block in it."""
    lines = [f"> {line}" if line else ">" for line in _LINE_END.split(remarks.strip("\n"))]
    return "\n".join([HEADING, "", *lines])
