"""Decide which `!issue` says how to set a check: the first in a project that has none.

The record has that command's issues until one of them starts. So a command that is repeated after
a kill gets the hint again.
"""

import contextlib
from collections.abc import Sequence
from pathlib import Path

from corral.core.wire.issues import Entry, IssueState
from corral.runner.storage import records
from corral.runner.storage.directories import RecordSet, make_private


class CheckHint:
    """The hint of one agent's project. On a full disk, it is repeated."""

    def __init__(self, channels: Path, agent: str, project: str) -> None:
        self._records = RecordSet(channels, f"{agent}\ncheck hint\n{project}")

    def claim(self, entries: Sequence[Entry]) -> bool:
        """Whether the reply about these issues gets the hint."""
        numbers = [
            one.number for one in entries if one.state is IssueState.OPEN and not one.open_pull
        ]
        if not numbers:
            return False
        if self._records.has_record(records.CHECK_HINT):
            return self._records.read_record(records.CHECK_HINT) == numbers
        self._write(numbers)
        return True

    def confirm(self, number: int) -> None:
        """Note that this issue's task starts, which proves that its command got a reply."""
        if number in self._records.read_record(records.CHECK_HINT):
            self._write([])

    def _write(self, numbers: list[int]) -> None:
        with contextlib.suppress(OSError):
            make_private(self._records.directory.parent)
            self._records.write_record(records.CHECK_HINT, numbers, flush=False)
