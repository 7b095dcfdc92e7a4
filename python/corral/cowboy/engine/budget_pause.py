"""Let a producer check its budget between one turn's cost and a waiting turn's start. No I/O.

The producer cancels the waiting turn if that cost has used up the budget. Nothing is stored, and
nothing waits for a response: a producer that is unavailable delays no work.
"""

from typing import Final

from corral.core.wire import chats
from corral.cowboy.turn import Turn

PAUSE_MS: Final = 3_000
PAUSE_MAX_MS: Final = 10_000  # further results extend a pause, but must not starve the queue


class BudgetPause:
    def __init__(self) -> None:
        self._began_ms = 0
        self._ends_ms = 0

    def begin(self, now_ms: int) -> None:
        """Call it when a turn has ended with a cost."""
        if not self._began_ms <= now_ms < self._ends_ms:
            self._began_ms = now_ms
        self._ends_ms = min(now_ms + PAUSE_MS, self._began_ms + PAUSE_MAX_MS)

    def find_end_ms(self, turn: Turn, now_ms: int) -> int | None:
        """Return until when the turn must wait, or None. Its chat must be loaded."""
        if not self._began_ms <= now_ms < self._ends_ms:
            return None
        # The producer knew that cost when it sent a later message.
        was_waiting = turn.received_at_ms <= self._ends_ms - PAUSE_MS
        is_new_work = turn.approval is None and not turn.starts
        if was_waiting and is_new_work and chats.decode(turn.chat).has_budget:
            return self._ends_ms
        return None
