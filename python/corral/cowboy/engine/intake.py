"""Ingest inbox entries: decide whether each becomes a turn. The only I/O is ledger lookups."""

from collections.abc import Mapping, Sequence
from typing import Protocol

from corral.core.errors import UsageError
from corral.cowboy.crashpoints import RECEIVED
from corral.cowboy.domain import (
    ZERO_ID,
    Ack,
    Entry,
    Kind,
    Limits,
    Outcome,
    Parsed,
    State,
    kind_of,
    pack_id,
    parse,
    parse_turn_id,
    turn_id,
    unpack_id,
)
from corral.cowboy.engine.machine import Machine
from corral.cowboy.turn import Turn

FETCH_MAX = 16  # parked entries fetched at a time: each may be as large as content_max_bytes


class Lookup(Protocol):
    """Ledger lookups for turns that are not in memory. Called inside the tick's transaction."""

    def next_row(self) -> int: ...
    def by_entries(self, incarnation: int, entries: Sequence[bytes]) -> Mapping[bytes, Turn]: ...
    def by_message(self, message_id: bytes, before_row: int) -> Turn | None: ...
    def parked_elsewhere(self, incarnation: int) -> Sequence[Turn]: ...
    def same_message(self, identity: bytes) -> tuple[bool, bool]:
        """Return whether the message is a duplicate, and whether its id has other content."""
        ...


class Intake:
    """One source's position in its stream, and the rules for ingesting its entries."""

    def __init__(self, machine: Machine) -> None:
        config = machine.config
        self.machine = machine
        attached_max = 0 if machine.wakes else config.attachments_max_bytes  # a wake is only text
        self.limits = Limits(config.content_limit_bytes, config.metadata_max_bytes, attached_max)
        self.incarnation = 1
        self.watermark = ZERO_ID
        self.last_taken = ZERO_ID

    def offer(self, entries: Sequence[Entry], lookup: Lookup) -> None:
        """Ingest entries in order. A known entry is never started again."""
        book = self.machine.book
        old = [
            item.entry
            for item in entries
            if item.entry <= self.last_taken and (self.incarnation, item.entry) not in book.by_entry
        ]
        known = lookup.by_entries(self.incarnation, old)
        for item in entries:
            entry = item.entry
            turn = (
                book.by_entry.get((self.incarnation, entry))
                or known.get(entry)
                or book.batch.fresh.get(entry)
            )
            if turn is not None:
                self._again(turn, item)
            elif entry <= self.watermark and (item.fields is None or not self._never_taken(entry)):
                book.loose[entry] = None
                book.batch.count("below_watermark")
            elif item.fields is None:
                self._lost(entry)
            else:
                self._first(entry, item.fields, lookup)
            self.last_taken = max(self.last_taken, entry)

    def _never_taken(self, entry: bytes) -> bool:
        """Whether an entry at or below the watermark that has no row was certainly never ingested.

        Rows are kept for the retention period. A younger entry without a row was therefore read by
        another consumer of the group, which left it pending until it was reclaimed.
        """
        age_ms = self.machine.batch.now_ms - int.from_bytes(entry[:8], "big")
        return age_ms < self.machine.config.retention_h * 3_600_000

    def passed_over(self, entry: bytes, lookup: Lookup) -> None:
        """Record an entry that the group skipped, or delivered to another consumer."""
        open_turn = self.machine.book.by_entry.get((self.incarnation, entry))
        if open_turn is None and not lookup.by_entries(self.incarnation, [entry]):
            self.machine.batch.note("passed_over", entry)

    def deleted(self, entries: Sequence[bytes], lookup: Lookup) -> None:
        """Handle deleted entries that Redis itself removed from the pending list."""
        book = self.machine.book
        known = lookup.by_entries(
            self.incarnation,
            [e for e in entries if (self.incarnation, e) not in book.by_entry],
        )
        for entry in entries:
            turn = book.by_entry.get((self.incarnation, entry)) or known.get(entry)
            if turn is None:
                if entry > self.watermark:
                    book.batch.note("deleted", entry)
                continue
            if turn.ack is not Ack.ACKED:
                book.lost_entries.add(entry)
            if turn.ack is Ack.FORGOTTEN:  # Redis would not redeliver it
                book.touch(turn)
                turn.ack = Ack.ACKED
                self.machine.close(turn)
            if turn.parked:
                self._payload_lost(turn)

    def _first(self, entry: bytes, fields: Mapping[bytes, bytes], lookup: Lookup) -> None:
        machine, book = self.machine, self.machine.book
        said = parse(fields, self.limits)
        if said.identity is not None:
            same, other = lookup.same_message(said.identity)
            now = book.batch.said.get(said.identity[:16], set())
            other = other or bool(now - {said.identity})
            if same or said.identity in now:
                book.batch.note("duplicate", entry)
                book.loose[entry] = None
                return
            if other:
                book.batch.note("conflict", entry, "message_id reused with different content")
        turn = self._new(entry, said, lookup.next_row())
        book.create(turn)
        book.batch.count("entries")
        book.batch.points.add(RECEIVED)
        if said.refusal is not None:
            machine.reply(turn, State.DONE, said.refusal)
        elif said.kind is Kind.CANCEL:
            machine.cancel(turn, self._target(said.cancels, turn, lookup))
        elif turn.content is None:
            self._empty(turn)
        elif machine.instant:
            machine.answer_now(turn)
        elif turn.approval is not None:
            book.enqueue(turn)  # never parked: its channel is waiting for it
        else:
            self._wait(turn)

    def _new(self, entry: bytes, said: Parsed, row: int) -> Turn:
        machine = self.machine
        return Turn(
            row,
            turn_id(machine.agent, machine.source, self.incarnation, entry),
            self.incarnation,
            entry,
            said.kind,
            machine.batch.now_ms,
            identity=said.identity,
            cancels=said.cancels,
            sender=said.sender,
            channel=said.channel,
            thread=said.thread,
            message_id=said.message_id,
            traceparent=said.traceparent,
            content=said.content,
            attachments=said.attachments,
            approval=said.approval if machine.asks_permission else None,
        )

    def _wait(self, turn: Turn) -> None:
        """Queue the turn in its channel, or park it if the channel's backlog is full."""
        book = self.machine.book
        lane = turn.lane
        if book.parked.get(lane) or book.lane_size(lane) >= self.machine.config.channel_backlog_max:
            turn.parked = True
            turn.content = None
            book.parked[lane] = book.parked.get(lane, 0) + 1
            book.drop(turn)  # only the ledger keeps parked turns
        else:
            book.enqueue(turn)

    def _empty(self, turn: Turn) -> None:
        book = self.machine.book
        turn.move(State.EMPTY)
        turn.outcome = Outcome.EMPTY
        turn.terminal_at_ms = book.batch.now_ms
        turn.ack_attempts = 1
        book.acks[turn.row] = turn
        book.batch.note("empty", turn.entry)

    def _again(self, turn: Turn, item: Entry) -> None:
        """Handle a redelivered entry: acknowledge it again, or leave it pending."""
        machine, book = self.machine, self.machine.book
        if item.fields is None and turn.parked:
            self._payload_lost(turn)
            return
        if turn.state is State.RECEIVED:
            return
        if not machine.acks_at_dispatch and not turn.terminal:
            return
        if turn.row not in book.open or turn.ack is Ack.ACKED:
            book.loose[turn.entry] = None
            return
        forgotten = turn.ack is Ack.FORGOTTEN
        if forgotten:
            book.touch(turn)
            turn.ack = Ack.UNACKED
        turn.ack_attempts = max(turn.ack_attempts, 1)
        if forgotten or turn.row not in book.flying:  # only its reply may be in flight
            book.acks[turn.row] = turn

    def _lost(self, entry: bytes) -> None:
        """Acknowledge an entry that was trimmed before it was read, and record the loss."""
        self.machine.book.loose[entry] = None
        self.machine.batch.note("trimmed", entry)

    def _payload_lost(self, turn: Turn) -> None:
        book = self.machine.book
        self._unpark(turn)
        book.lost_entries.add(turn.entry)
        self.machine.reply(turn, State.DONE, Outcome.PAYLOAD_LOST)
        book.batch.note("payload_lost", turn.entry)

    def _unpark(self, turn: Turn) -> None:
        book = self.machine.book
        book.adopt(turn)
        book.touch(turn)
        turn.parked = False
        turn.generation += 1
        left = book.parked.get(turn.lane, 0) - 1
        if left > 0:
            book.parked[turn.lane] = left
        else:
            book.parked.pop(turn.lane, None)

    def fetched(self, contents: Mapping[bytes, bytes | None], lookup: Lookup) -> None:
        """Unpark one channel's turns with their fetched content. None means a lost entry."""
        book = self.machine.book
        known = lookup.by_entries(self.incarnation, list(contents))
        for entry, content in contents.items():
            # The rows predate this tick; its own changes are only in memory.
            turn = book.by_entry.get((self.incarnation, entry)) or known.get(entry)
            if turn is None or not turn.parked or turn.state is not State.RECEIVED:
                continue
            if content is None:
                self._payload_lost(turn)
                continue
            self._unpark(turn)
            turn.content = content
            book.enqueue(turn)

    def room(self, lane: bytes) -> int:
        """Return how many parked turns to fetch for a channel; 0 while its queue is long enough."""
        book, share = self.machine.book, self.machine.config.channel_backlog_max
        size = book.lane_size(lane)
        if not book.parked.get(lane) or size > share // 2:
            return 0
        return min(max(share - size, 1), FETCH_MAX)

    def restart_at(self, incarnation: int, lookup: Lookup) -> None:
        """The stream was recreated: its old entries are gone, so none is pending."""
        machine, book = self.machine, self.machine.book
        self.incarnation = incarnation
        self.watermark = self.last_taken = ZERO_ID
        for turn in list(book.open.values()):
            if turn.ack is not Ack.ACKED:
                book.touch(turn)
                turn.ack = Ack.ACKED
                machine.close(turn)
        book.acks.clear()
        book.loose.clear()
        for turn in lookup.parked_elsewhere(incarnation):
            turn.ack = Ack.ACKED
            self._payload_lost(turn)

    def restore(self, turns: Sequence[Turn], parked: Mapping[bytes, int]) -> list[Turn]:
        """Load open turns into memory. Return the cancel entries still waiting for a target."""
        book = self.machine.book
        book.parked = dict(parked)
        waiting: list[Turn] = []
        for turn in turns:
            book.adopt(turn)
            if turn.ack_attempts:
                book.repeated.add(turn.row)
            if turn.attempt and turn.state is not State.DISPATCHED:
                book.ended_runs.append((turn.id, turn.attempt))
            if turn.state is State.DISPATCHED:
                book.occupy(turn)
        for turn in turns:
            if turn.state is State.RECEIVED:
                if turn.kind is Kind.CANCEL:
                    waiting.append(turn)
                else:
                    book.enqueue(turn)
            elif turn.state is State.HELD and turn.release:
                book.enqueue(turn, front=True)
        return waiting

    def resume_cancel(self, order: Turn, lookup: Lookup) -> None:
        """Reapply a cancel entry that a crash left waiting."""
        if order.state is State.RECEIVED:
            self.machine.cancel(order, self._target(order.cancels, order, lookup))

    def _target(self, cancels: bytes | None, order: Turn, lookup: Lookup) -> Turn | None:
        """The turn that a cancel entry names: by entry id, by turn id, or by message id."""
        if not cancels:
            return None
        book = self.machine.book
        named = self._as_entry(cancels, order.incarnation)
        turn: Turn | None = None
        if named is not None and named != (order.incarnation, order.entry):
            incarnation, entry = named
            turn = book.by_entry.get(named)
            if turn is None and incarnation == self.incarnation:
                turn = book.batch.fresh.get(entry)
            turn = turn or lookup.by_entries(incarnation, [entry]).get(entry)
        if turn is None:
            fresh = [
                t
                for t in book.batch.created
                if t.message_id == cancels and t.kind is Kind.MESSAGE and t.row < order.row
            ]
            turn = fresh[-1] if fresh else lookup.by_message(cancels, order.row)
        return self._in_memory(turn) if turn is not None else None

    def open_turn(self, incarnation: int, entry: bytes, lookup: Lookup) -> Turn:
        """Return a turn, loading it into memory if it is parked. Raises UsageError if unknown."""
        turn = self.machine.book.by_entry.get((incarnation, entry))
        turn = turn or lookup.by_entries(incarnation, [entry]).get(entry)
        if turn is None:
            raise UsageError("no such turn", hint="cowboy turns list AGENT shows the open ones")
        return self._in_memory(turn)

    def _in_memory(self, turn: Turn) -> Turn:
        book = self.machine.book
        current = book.open.get(turn.row)
        if current is not None:
            return current
        if turn.parked:
            self._unpark(turn)
        return turn

    def _as_entry(self, cancels: bytes, incarnation: int) -> tuple[int, bytes] | None:
        """Return the stream epoch and packed id of an entry id, or of this source's turn id."""
        text = cancels.decode(errors="replace")
        if (kind := kind_of(text)) != "turn":
            return (incarnation, pack_id(cancels)) if kind == "entry" else None
        agent, source, epoch, entry = parse_turn_id(text)
        ours = (agent, source) == (self.machine.agent, self.machine.source)
        return (epoch, entry) if ours and 0 < epoch <= self.incarnation else None

    def describe(self) -> dict[str, str]:
        """Return the position for `status`, with ids in Redis' text format."""
        return {
            "watermark": unpack_id(self.watermark).decode(),
            "last_taken": unpack_id(self.last_taken).decode(),
        }
