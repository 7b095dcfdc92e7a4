"""Tell the model which tool calls its interrupted prompts made.

Agents drop a running call from the session, or cannot tell it from one that was never approved.
A prompt's list is stored while it runs and erased when it finishes, so a kill needs no recovery.
"""

import contextlib
from typing import Final, NamedTuple

from corral.core import logs
from corral.core.clock import wall_ms
from corral.runner.storage import records
from corral.runner.storage.directories import RETENTION_S, Channel
from corral.runner.storage.records import Record

LISTS_MAX = 8
NOTE = (
    "Note from the chat system: earlier work in this conversation was interrupted, and your "
    "history may lack some of its tool calls. Each line below lists those of one attempt, oldest "
    "first. A call whose result is unknown may have taken effect, so check before you repeat it. "
    "A call that was never approved still needs permission."
)

_log = logs.get("cowboy.runner")


class _List(NamedTuple):
    stored_ms: int
    text: str


_RECORD: Final = Record(records.INTERRUPTED, list[_List], "lists")


class Interruptions:
    """One conversation's undelivered lists. A failing disk costs them, and never a turn."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._stored: list[_List] = []
        self._earlier: list[_List] = []
        self._untold: list[_List] = []  # of the earlier ones
        self._current = ""

    def load(self) -> None:
        """Read the lists, and erase the expired ones. Call this before each prompt."""
        self._stored = self._channel.read_record(_RECORD)
        oldest_ms = wall_ms() - RETENTION_S * 1000
        self._earlier = [stored for stored in self._stored if stored.stored_ms > oldest_ms]
        self._current = ""
        self._untold = self._earlier
        self._write(self._earlier)

    def take_note(self) -> str:
        """Return the note, once per prompt. It counts as delivered only if the prompt finishes."""
        if not self._untold:
            return ""
        self._untold = []
        return "\n- ".join([NOTE, *(earlier.text for earlier in self._earlier)])

    def store(self, text: str) -> None:
        """Flush the running prompt's list to disk if it has changed."""
        if text != self._current:
            self._current = text
            current = [_List(wall_ms(), text)] if text else []
            self._write([*self._earlier, *current][-LISTS_MAX:])

    def finish(self) -> None:
        """Erase the finished prompt's list, and those that it has delivered."""
        self._write(self._untold)

    def erase(self) -> None:
        self._stored = []
        with contextlib.suppress(OSError):
            self._channel.remove_records(records.INTERRUPTED)

    def _write(self, lists: list[_List]) -> None:
        if not lists:
            self.erase()
        elif lists != self._stored:
            try:
                self._channel.write_record(_RECORD, lists, flush=True)
                self._stored = lists
            except OSError as error:
                _log.warning("work_list_not_stored", error=error.strerror)
                self.erase()  # it may say "never approved" of a call that is about to run
