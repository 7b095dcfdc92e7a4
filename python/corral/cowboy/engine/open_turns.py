"""The in-memory state of one source: open turns, channel queues and pending side effects.

No I/O. After a failed commit this state is rebuilt from the ledger, so it needs no undo.
"""

from collections import Counter, deque
from collections.abc import Iterable
from dataclasses import dataclass, field

from corral.core.wire.waits import Wait
from corral.cowboy.domain import LARGE_BYTES, Ack, Kind, State
from corral.cowboy.turn import ANSWER_KEY_SUFFIX, Guard, Turn

RETRY_MS = (250, 500, 1_000, 2_000, 5_000, 10_000, 30_000)  # the last delay repeats
FORGOTTEN_RETRY_MS = 60_000
CONTENT_MAX_BYTES = 48 * 1024 * 1024  # of large messages in memory


def retry_delay_ms(attempts: int) -> int:
    """The backoff before retrying a refused acknowledgement or outbox entry."""
    return RETRY_MS[min(max(attempts - 1, 0), len(RETRY_MS) - 1)]


@dataclass(slots=True)
class Batch:
    """The ledger changes of one tick. `guards` holds each changed row's previous state."""

    now_ms: int
    created: list[Turn] = field(default_factory=list)
    fresh: dict[bytes, Turn] = field(default_factory=dict)  # `created` by entry
    said: dict[bytes, set[bytes]] = field(default_factory=dict)  # their identities by message key
    changed: dict[int, Turn] = field(default_factory=dict)
    guards: dict[int, Guard] = field(default_factory=dict)
    notes: list[tuple[str, bytes | None, str]] = field(default_factory=list)
    tallies: dict[str, int] = field(default_factory=dict)
    points: set[str] = field(default_factory=set)  # crash points that follow the commit
    extras: list[tuple[int, str, bytes]] = field(default_factory=list)  # rows of `turn_extras`
    progress: dict[Turn, tuple[bytes, ...]] = field(default_factory=dict)  # never stored
    phases: dict[Turn, str] = field(default_factory=dict)  # likewise
    parked: list[Turn] = field(default_factory=list)  # of `created`

    def increment(self, name: str, by: int = 1) -> None:
        self.tallies[name] = self.tallies.get(name, 0) + by

    def note_anomaly(self, kind: str, entry: bytes | None, detail: str = "") -> None:
        """Record and count an anomaly, for `cowboy status`."""
        self.notes.append((kind, entry, detail))
        self.increment(kind)


@dataclass(slots=True)
class Orders:
    """Messages to the runner that follow from a batch, sent after its commit."""

    prepare: list[Turn] = field(default_factory=list)
    go: list[tuple[str, int]] = field(default_factory=list)
    kill: list[tuple[str, int]] = field(default_factory=list)
    query: list[tuple[str, int]] = field(default_factory=list)
    forget: list[tuple[str, int]] = field(default_factory=list)


class OpenTurns:
    """Open turns by row, entry and id, their queues, and the pending Redis writes.

    Each channel has a queue. At most one of its turns is with the runner (`dispatched`).
    """

    def __init__(self, *, repeats: bool = False) -> None:
        """`repeats` means that starting the same attempt again is idempotent."""
        self.repeats = repeats
        self.open: dict[int, Turn] = {}
        self.by_entry: dict[tuple[int, bytes], Turn] = {}
        self.by_id: dict[str, Turn] = {}
        self.queues: dict[bytes, deque[Turn]] = {}
        self.dispatched: dict[bytes, Turn] = {}
        # Dispatched rows that wait for an answer or a terminal.
        self.behind_question: set[int] = set()
        self.waits: dict[int, Wait] = {}  # by dispatched row: why the runner has not started it
        self.reported: dict[Turn, str] = {}  # open turns that want reports, and the last one
        self.ready: deque[bytes] = deque()  # idle channels with a waiting turn, oldest first
        self.parked: dict[bytes, int] = {}  # the number of parked turns by channel
        self.cancels: dict[str, list[Turn]] = {}  # target turn id -> cancel turns that wait
        self.acks: dict[int, Turn] = {}  # acknowledgements to send
        self.effects: dict[int, Turn] = {}  # outbox entries to send
        self.loose_acks: dict[bytes, None] = {}  # entries to acknowledge that need no turn
        self.stale_keys: list[str] = []  # deduplication keys of recorded outbox ids
        self.retries: list[tuple[int, Turn]] = []
        self.forgotten_at_ms: int | None = None  # when to retry forgotten acknowledgements
        self.prepare_again: list[tuple[int, Turn]] = []  # refused by the runner for now
        self.refusals: dict[int, str] = {}  # by row: the OS error that prevents its run
        self.ended_runs: list[tuple[str, int]] = []  # results that a former daemon committed
        self.in_flight: set[int] = set()  # rows with an acknowledgement or effect in flight
        self.possibly_acked: set[int] = set()  # rows that may already be acknowledged
        self.lost_entries: set[bytes] = set()  # removed from the pending list by Redis itself
        self.large: set[Turn] = set()  # open turns with a large message or reply
        self.content_bytes = 0  # of their messages, as of the last `measure`
        self.reply_bytes = 0  # of their replies
        self.batch = Batch(0)
        self.orders = Orders()

    # ------------------------------------------------------------ batches

    def begin_tick(self, now_ms: int) -> Batch:
        """Start a tick with an empty batch and no orders."""
        self.batch = Batch(now_ms)
        self.orders = Orders()
        return self.batch

    def mark_changed(self, turn: Turn) -> None:
        """Call before changing a turn, so that its update is guarded by its previous state."""
        row = turn.row
        guards = self.batch.guards  # every created or changed row has a guard
        if row not in guards:
            guards[row] = Guard(turn.state, turn.generation)
            self.batch.changed[row] = turn

    def add_new(self, turn: Turn) -> None:
        batch = self.batch
        batch.created.append(turn)
        batch.fresh[turn.entry] = turn
        if turn.identity is not None:
            batch.said.setdefault(turn.identity[:16], set()).add(turn.identity)
        # With a guard, `mark_changed` does not queue an update for the unwritten row.
        batch.guards[turn.row] = Guard(turn.state, turn.generation)
        self.index_turn(turn)

    def index_turn(self, turn: Turn) -> None:
        """Index an open turn in memory."""
        self.open[turn.row] = turn
        self.by_entry[turn.incarnation, turn.entry] = turn
        self.by_id[turn.id] = turn
        if turn.wants_reports:
            self.reported[turn] = ""

    def remove_turn(self, turn: Turn) -> None:
        """Remove a closed turn from memory."""
        if self.open.pop(turn.row, None) is not None:
            self.by_entry.pop((turn.incarnation, turn.entry), None)
            self.by_id.pop(turn.id, None)
            self.reported.pop(turn, None)
            self.possibly_acked.discard(turn.row)
            self.lost_entries.discard(turn.entry)

    def measure(self, changed: Iterable[Turn]) -> None:
        """Update the byte counts. Held turns do not count, because they may never end."""
        self.large.update(
            turn for turn in changed if len(turn.content or b"") + turn.reply_bytes >= LARGE_BYTES
        )
        self.large = {t for t in self.large if self.open.get(t.row) is t and not t.terminal}
        active = [turn for turn in self.large if turn.state is not State.HELD]
        self.content_bytes = sum(len(turn.content or b"") for turn in active)
        self.reply_bytes = sum(turn.reply_bytes for turn in active)

    # ------------------------------------------------------------ channel queues

    @property
    def slots_used(self) -> int:
        """Excludes turns behind an unanswered question, which must not block other channels."""
        return len(self.dispatched) - len(self.behind_question)

    def list_running(self) -> list[Turn]:
        """Return the dispatched turns, except those that wait to be offered to the runner again."""
        delayed = {turn for _, turn in self.prepare_again}
        return [turn for turn in self.dispatched.values() if turn not in delayed]

    def channel_size(self, channel_key: bytes) -> int:
        """Count a channel's waiting and running turns, excluding parked ones."""
        queue = self.queues.get(channel_key)
        size = len(queue) if queue else 0
        if channel_key in self.dispatched:
            size += 1
        return size

    def enqueue(self, turn: Turn, *, front: bool = False) -> None:
        channel_key = turn.channel_key
        queue = self.queues.setdefault(channel_key, deque())
        if front:
            queue.appendleft(turn)
        else:
            queue.append(turn)
        if channel_key not in self.dispatched and len(queue) == 1:
            self.ready.append(channel_key)

    def remove_from_queue(self, turn: Turn) -> None:
        """Remove a turn that was cancelled before it started from its channel's queue."""
        queue = self.queues.get(turn.channel_key)
        if queue is None or turn not in queue:
            return
        queue.remove(turn)
        if not queue:
            del self.queues[turn.channel_key]

    def occupy_channel(self, turn: Turn) -> None:
        self.dispatched[turn.channel_key] = turn

    def free_channel(self, turn: Turn) -> None:
        """Mark the channel idle, so that its next turn can start."""
        if self.dispatched.get(turn.channel_key) is turn:
            del self.dispatched[turn.channel_key]
            self.end_wait(turn)
            if self.queues.get(turn.channel_key):
                self.ready.append(turn.channel_key)

    def end_wait(self, turn: Turn) -> None:
        """Clear the reasons for which a dispatched turn had not started."""
        self.refusals.pop(turn.row, None)
        self.waits.pop(turn.row, None)
        self.behind_question.discard(turn.row)

    def order_prepares(self) -> None:
        """Offer answers first. A new turn must not take the process that a refused one awaits."""
        due = self.orders.prepare
        if not (due and self.waits):
            return
        # A turn that this tick dispatched has a guard.
        has_new_turn = any(turn.approval is None and turn.row in self.batch.guards for turn in due)
        if has_new_turn:
            delayed = self.prepare_again
            self.prepare_again = []
            for at_ms, turn in delayed:
                if not self.needs_process(turn):
                    self.prepare_again.append((at_ms, turn))
                elif turn not in due:
                    due.append(turn)
        dispatch_order = {turn: place for place, turn in enumerate(self.dispatched.values())}
        due.sort(key=lambda turn: (turn.approval is None, dispatch_order.get(turn, 0)))

    def needs_process(self, turn: Turn) -> bool:
        """Whether the runner refused the turn because it had no room for another process."""
        return self.waits.get(turn.row) in (Wait.BUSY, Wait.QUESTIONS)

    def pop_waiting(self) -> Turn | None:
        """Dequeue the first turn of the next idle channel, or return None."""
        while self.ready:
            turn = self._pop_if_idle(self.ready.popleft())
            if turn is not None:
                return turn
        return None

    def pop_answer(self) -> Turn | None:
        """Like `pop_waiting`, but only for answers to permission requests."""
        answer_keys = [key for key in self.ready if key.endswith(ANSWER_KEY_SUFFIX)]
        for channel_key in answer_keys:
            self.ready.remove(channel_key)
            turn = self._pop_if_idle(channel_key)
            if turn is not None:
                return turn
        return None

    def _pop_if_idle(self, channel_key: bytes) -> Turn | None:
        queue = self.queues.get(channel_key)
        if not queue or channel_key in self.dispatched:
            return None
        turn = queue.popleft()
        if not queue:
            del self.queues[channel_key]
        return turn

    # ------------------------------------------------------------ after a (re)connection

    def resend_unconfirmed(self) -> None:
        """After a reconnection, make every unconfirmed write due again. All are idempotent.

        This includes `forgotten` acknowledgements: their entries may no longer be pending, and then
        Redis would never redeliver them.
        """
        self.repeat_reports()
        self.possibly_acked |= self.in_flight
        self.in_flight.clear()
        self.retries.clear()
        self.acks = {
            row: turn
            for row, turn in self.open.items()
            if turn.ack is not Ack.ACKED and turn.ack_attempts > 0
        }
        self._retry_deferred_acks()
        self.effects = {}
        for row, turn in self.open.items():
            if turn.state is not State.REPLYING:
                continue
            if turn.effect_attempts:  # a reconnection must not skip the backoff
                self.retries.append(
                    (self.batch.now_ms + retry_delay_ms(turn.effect_attempts), turn)
                )
            else:
                self.effects[row] = turn

    def repeat_reports(self) -> None:
        """Clear each turn's last report, so that its current phase is reported again."""
        self.reported = dict.fromkeys(self.reported, "")

    def defer_ack(self, turn: Turn) -> None:
        """Stop the quick retries of a refused acknowledgement."""
        turn.ack = Ack.FORGOTTEN
        if not self.forgotten_at_ms:
            self.forgotten_at_ms = self.batch.now_ms + FORGOTTEN_RETRY_MS

    def _retry_deferred_acks(self) -> None:
        """If an earlier XACK succeeded unnoticed, Redis never redelivers the entry.

        Without this retry the turn would stay open and block trimming.
        """
        forgotten = {row: turn for row, turn in self.open.items() if turn.ack is Ack.FORGOTTEN}
        self.acks.update(forgotten)
        self.possibly_acked.update(forgotten)
        self.forgotten_at_ms = self.batch.now_ms + FORGOTTEN_RETRY_MS if forgotten else None

    def requeue_due(self, now_ms: int) -> None:
        """Requeue the retries that are due."""
        if self.forgotten_at_ms is not None and self.forgotten_at_ms <= now_ms:
            self._retry_deferred_acks()
        later: list[tuple[int, Turn]] = []
        for at_ms, turn in self.retries:
            if at_ms > now_ms:
                later.append((at_ms, turn))
            elif turn.row in self.open:
                if turn.state is State.REPLYING:
                    self.effects[turn.row] = turn
                if turn.ack is Ack.UNACKED and turn.ack_attempts > 0:
                    self.acks[turn.row] = turn
        self.retries = later
        waiting = self.prepare_again
        self.prepare_again = []
        for at_ms, turn in waiting:
            if at_ms > now_ms:
                self.prepare_again.append((at_ms, turn))
            elif turn.state is State.DISPATCHED and (self.repeats or turn.started_at_ms is None):
                self.orders.prepare.append(turn)

    def next_due_ms(self) -> int | None:
        """Return the time of the earliest retry, or None."""
        times = [at_ms for at_ms, _ in [*self.retries, *self.prepare_again]]
        if self.forgotten_at_ms is not None:
            times.append(self.forgotten_at_ms)
        return min(times, default=None)

    def count_by_state(self) -> dict[str, int]:
        """Count open turns by state. Parked turns count as `received`."""
        counts: Counter[str] = Counter(turn.state for turn in list(self.open.values()))
        return dict(counts + Counter({State.RECEIVED: sum(self.parked.values())}))

    def oldest_unanswered(self) -> Turn | None:
        """Return the oldest open message turn without a confirmed reply."""
        waiting = [t for t in list(self.open.values()) if not t.terminal and t.kind is Kind.MESSAGE]
        return min(waiting, key=lambda turn: turn.received_at_ms, default=None)

    def list_activity_ms(self) -> dict[int, int]:
        """Return when each unanswered message last had activity, by row.

        One that waits for its start has that of the turns ahead of it.
        """
        turns = [turn for turn in list(self.open.values()) if not turn.terminal]
        latest_ms = max((turn.active_at_ms for turn in turns), default=0)
        times = {}
        for turn in turns:
            active_ms = turn.active_at_ms if turn.starts else latest_ms
            if turn.kind is Kind.MESSAGE:
                times[turn.row] = max(turn.received_at_ms, active_ms)
        return times
