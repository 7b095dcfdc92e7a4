"""The in-memory schedule of open messages. No I/O; the caller supplies the time.

Stored deadlines are converted from wall time to monotonic time. Bodies are not kept.
"""

import heapq
from dataclasses import dataclass, field

from corral.tamq import domain
from corral.tamq.domain import Due, Times
from corral.tamq.protocol.requests import MessageId
from corral.tamq.storage.rows import Message


@dataclass(frozen=True, slots=True)
class Known:
    """The scheduling state of an open message. A higher `generation` is newer."""

    id: MessageId
    endpoint: int
    generation: int
    serial: int
    due: Due
    due_at_ms: int = 0


@dataclass
class Schedule:
    """Open messages by row, a queue of eligible ones per endpoint, and a heap of timers."""

    times: Times
    _known: dict[int, Known] = field(default_factory=dict)
    _eligible: dict[int, list[tuple[int, int]]] = field(default_factory=dict)
    _timers: list[tuple[float, int, int]] = field(default_factory=list)

    def __len__(self) -> int:
        return len(self._known)

    def note(self, message: Message, wall_ms: int, mono_s: float) -> int | None:
        """Apply a committed change. Return the endpoint if the message is eligible now.

        Changes can arrive out of order; an older generation is ignored.
        """
        row, progress = message.id.row, message.progress
        known = self._known.get(row)
        if known is not None and known.generation >= progress.generation:
            return None
        coming = domain.due(progress, self.times)
        if coming is None:
            self._known.pop(row, None)
            return None
        what, at_ms, longest_ms = coming
        self._known[row] = Known(
            message.id, message.endpoint, progress.generation, progress.serial, what, at_ms
        )
        left_ms = domain.left_ms(at_ms, longest_ms, wall_ms)
        if what is Due.ATTEMPT and left_ms == 0:
            return self._make_eligible(self._known[row])
        self.postpone(self._known[row], mono_s + left_ms / 1000)
        return None

    def postpone(self, known: Known, mono_s: float) -> None:
        """Set the message's timer to `mono_s`."""
        heapq.heappush(self._timers, (mono_s, known.id.row, known.generation))

    def next_s(self) -> float | None:
        """Return the monotonic time of the next timer."""
        while self._timers and self._current(self._timers[0][1], self._timers[0][2]) is None:
            heapq.heappop(self._timers)
        return self._timers[0][0] if self._timers else None

    def take_due(self, mono_s: float) -> tuple[list[Known], set[int]]:
        """Pop due timers. Return the expired messages, and the endpoints with new work."""
        expired, ready = [], set()
        while (at_s := self.next_s()) is not None and at_s <= mono_s:
            _, row, _ = heapq.heappop(self._timers)
            known = self._known[row]
            if known.due is Due.ATTEMPT:
                ready.add(self._make_eligible(known))
            else:
                expired.append(known)
        return expired, ready

    def head(self, endpoint: int) -> Known | None:
        """Return the endpoint's oldest eligible message."""
        queue = self._eligible.get(endpoint, [])
        while queue:
            known = self._current(*queue[0])
            if known is not None and known.endpoint == endpoint and known.due is Due.ATTEMPT:
                return known
            heapq.heappop(queue)
        return None

    def deferred_s(self, endpoint: int, wall_ms: int) -> int:
        """Return how long the endpoint's next message has been due, or 0 if none is."""
        head = self.head(endpoint)
        return 0 if head is None else max(0, wall_ms - head.due_at_ms) // 1000

    def begun(self, endpoint: int) -> list[Known]:
        """Return the endpoint's eligible messages that have been attempted before."""
        found = (self._current(*one) for one in self._eligible.get(endpoint, []))
        return [
            one
            for one in found
            if one is not None and one.serial and one.endpoint == endpoint
            if one.due is Due.ATTEMPT
        ]

    def count_of(self, endpoint: int) -> int:
        """How many open messages an endpoint has."""
        return sum(known.endpoint == endpoint for known in self._known.values())

    def forget_queue(self, endpoint: int) -> None:
        """Drop an ended endpoint's queue.

        Its messages stay tracked, because they may be rebound.
        """
        self._eligible.pop(endpoint, None)

    def _make_eligible(self, known: Known) -> int:
        queue = self._eligible.setdefault(known.endpoint, [])
        heapq.heappush(queue, (known.id.row, known.generation))
        return known.endpoint

    def _current(self, row: int, generation: int) -> Known | None:
        known = self._known.get(row)
        return known if known is not None and known.generation == generation else None
