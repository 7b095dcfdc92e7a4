"""Ingest inbox entries: decide whether each becomes a turn. The only I/O is ledger lookups."""

from collections.abc import Mapping, Sequence
from typing import Protocol

from corral.core.errors import UsageError
from corral.core.wire.steering import STEER_ID
from corral.cowboy.crashpoints import RECEIVED
from corral.cowboy.domain import (
    REPORT_KEY,
    RESENT_KEY,
    ZERO_ID,
    Ack,
    Entry,
    Kind,
    Limits,
    Outcome,
    Parsed,
    State,
    classify_id,
    pack_id,
    parse,
    parse_turn_id,
    turn_id,
    unpack_id,
)
from corral.cowboy.engine.machine import TurnMachine
from corral.cowboy.engine.open_turns import CONTENT_MAX_BYTES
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

    def __init__(self, machine: TurnMachine) -> None:
        config = machine.config
        self.machine = machine
        # A wake is only text.
        attached_max = 0 if machine.wakes_session else config.attachments_max_bytes
        self.limits = Limits(config.content_limit_bytes, config.metadata_max_bytes, attached_max)
        self.stream_epoch = 1
        self.watermark = ZERO_ID
        self.last_taken = ZERO_ID

    def ingest(self, entries: Sequence[Entry], lookup: Lookup) -> None:
        """Ingest entries in order. A known entry is never started again."""
        turns = self.machine.turns
        # Only an entry that was read before can have a row.
        redelivered = [
            item.entry
            for item in entries
            if item.entry <= self.last_taken
            and (self.stream_epoch, item.entry) not in turns.by_entry
        ]
        stored = lookup.by_entries(self.stream_epoch, redelivered)
        for item in entries:
            entry = item.entry
            turn = (
                turns.by_entry.get((self.stream_epoch, entry))
                or stored.get(entry)
                or turns.batch.fresh.get(entry)
            )
            if turn is not None:
                self._handle_redelivery(turn, item)
            elif entry <= self.watermark and (
                item.fields is None or not self._was_never_ingested(entry)
            ):
                turns.loose_acks[entry] = None
                turns.batch.increment("below_watermark")
            elif item.fields is None:
                self._ack_trimmed_entry(entry)
            else:
                self._ingest_new_entry(entry, item.fields, lookup)
            self.last_taken = max(self.last_taken, entry)

    def _was_never_ingested(self, entry: bytes) -> bool:
        """Whether an entry at or below the watermark that has no row was certainly never ingested.

        Rows are kept for the retention period. A younger entry without a row was therefore read by
        another consumer of the group, which left it pending until it was reclaimed.
        """
        age_ms = self.machine.batch.now_ms - int.from_bytes(entry[:8], "big")
        return age_ms < self.machine.config.retention_h * 3_600_000

    def note_skipped_entry(self, entry: bytes, lookup: Lookup) -> None:
        """Record an entry that the group skipped, or delivered to another consumer."""
        open_turn = self.machine.turns.by_entry.get((self.stream_epoch, entry))
        if open_turn is None and not lookup.by_entries(self.stream_epoch, [entry]):
            self.machine.batch.note_anomaly("passed_over", entry)

    def on_entries_deleted(self, entries: Sequence[bytes], lookup: Lookup) -> None:
        """Handle deleted entries that Redis itself removed from the pending list."""
        turns = self.machine.turns
        stored = lookup.by_entries(
            self.stream_epoch,
            [e for e in entries if (self.stream_epoch, e) not in turns.by_entry],
        )
        for entry in entries:
            turn = turns.by_entry.get((self.stream_epoch, entry)) or stored.get(entry)
            if turn is None:
                if entry > self.watermark:
                    turns.batch.note_anomaly("deleted", entry)
                continue
            if turn.ack is not Ack.ACKED:
                turns.lost_entries.add(entry)
            if turn.ack is Ack.FORGOTTEN:  # Redis would not redeliver it
                turns.mark_changed(turn)
                turn.ack = Ack.ACKED
                self.machine.remove_if_closed(turn)
            if turn.parked:
                self._reply_payload_lost(turn)

    def _ingest_new_entry(
        self, entry: bytes, fields: Mapping[bytes, bytes], lookup: Lookup
    ) -> None:
        machine = self.machine
        turns = self.machine.turns
        parsed = parse(fields, self.limits)
        if parsed.identity is not None:
            is_stored, conflicts = lookup.same_message(parsed.identity)
            # The ledger does not have this tick's messages yet. An identity starts with the
            # digest of its message id.
            in_batch = turns.batch.said.get(parsed.identity[:16], set())
            conflicts = conflicts or bool(in_batch - {parsed.identity})
            is_resent = is_stored and RESENT_KEY in fields
            if is_resent and self._report_lost_reply(entry, parsed, lookup):
                return
            if is_stored or parsed.identity in in_batch:
                turns.batch.note_anomaly("duplicate", entry)
                turns.loose_acks[entry] = None
                return
            if conflicts:  # it is recorded, and still becomes a turn
                turns.batch.note_anomaly(
                    "conflict", entry, "message_id reused with different content"
                )
        turn = self._build_turn(entry, parsed, lookup.next_row())
        if REPORT_KEY in fields and parsed.kind is Kind.MESSAGE and not machine.echoes:
            turn.wants_reports = True
        turns.add_new(turn)
        turns.batch.increment("entries")
        turns.batch.points.add(RECEIVED)
        if parsed.refusal is not None:
            machine.queue_reply(turn, State.DONE, parsed.refusal)
        elif parsed.kind is Kind.CANCEL:
            machine.apply_cancel_entry(turn, self._find_cancel_target(parsed.cancels, turn, lookup))
        elif turn.content is None:
            self._finish_empty_turn(turn)
        elif parsed.approval == STEER_ID and not machine.asks_permission:
            machine.queue_reply(turn, State.DONE, Outcome.NOT_STEERED)
        elif machine.echoes:
            machine.reply_with_echo(turn)
        elif turn.approval is not None:
            turns.enqueue(turn)  # never parked: its channel is waiting for it
        else:
            self._enqueue_or_park(turn)

    def _report_lost_reply(self, entry: bytes, parsed: Parsed, lookup: Lookup) -> bool:
        """Send `reply_lost` for a resent message whose turn has ended. Return whether it had.

        If the reply did survive, it precedes this notice in the outbox.
        """
        turns = self.machine.turns
        row = lookup.next_row()
        stored = lookup.by_message(parsed.message_id or b"", row)
        if stored is None:
            return False
        current = turns.batch.changed.get(stored.row, stored)
        if not current.terminal:
            return False
        turn = self._build_turn(entry, parsed._replace(identity=None, content=None), row)
        turns.add_new(turn)
        turns.batch.increment("entries")
        self.machine.queue_reply(
            turn, State.DONE, Outcome.REPLY_LOST, detail=f"outcome: {current.outcome}"
        )
        return True

    def _build_turn(self, entry: bytes, parsed: Parsed, row: int) -> Turn:
        machine = self.machine
        turn = Turn(
            row,
            turn_id(machine.agent, machine.source, self.stream_epoch, entry),
            self.stream_epoch,
            entry,
            parsed.kind,
            machine.batch.now_ms,
        )
        # As keyword arguments, these would double the cost of creating a turn.
        turn.identity = parsed.identity
        turn.cancels = parsed.cancels
        turn.sender = parsed.sender
        turn.channel = parsed.channel
        turn.thread = parsed.thread
        turn.message_id = parsed.message_id
        turn.traceparent = parsed.traceparent
        turn.content = parsed.content
        turn.attachments = parsed.attachments
        if machine.asks_permission:
            turn.approval = parsed.approval
        if not machine.echoes:
            turn.chat = parsed.chat
        return turn

    @property
    def expects_answers(self) -> bool:
        """Whether turns may be waiting for an answer, so that reading must not pause."""
        return self.machine.asks_permission and bool(self.machine.turns.waits)

    def _enqueue_or_park(self, turn: Turn) -> None:
        """Queue the turn in its channel, or park it if the backlog is full."""
        turns = self.machine.turns
        is_full = (
            len(turns.open) > self.machine.config.backlog_max
            or turns.content_bytes >= CONTENT_MAX_BYTES
        )
        channel_key = turn.channel_key
        if (
            turns.parked.get(channel_key)  # it must not overtake parked turns
            or (is_full and self.expects_answers)  # reading continues, to reach the answer
            or turns.channel_size(channel_key) >= self.machine.config.channel_backlog_max
        ):
            turns.batch.parked.append(turn)
            turn.parked = True
            turn.content = None
            turns.parked[channel_key] = turns.parked.get(channel_key, 0) + 1
            turns.remove_turn(turn)  # only the ledger keeps parked turns
        else:
            turns.enqueue(turn)

    def _finish_empty_turn(self, turn: Turn) -> None:
        turns = self.machine.turns
        turn.transition(State.EMPTY)
        turn.outcome = Outcome.EMPTY
        turn.terminal_at_ms = turns.batch.now_ms
        turn.ack_attempts = 1
        turns.acks[turn.row] = turn
        turns.batch.note_anomaly("empty", turn.entry)

    def _handle_redelivery(self, turn: Turn, item: Entry) -> None:
        """Handle a redelivered entry: acknowledge it again, or leave it pending."""
        turns = self.machine.turns
        if item.fields is None and turn.parked:
            self._reply_payload_lost(turn)
            return
        # In these two cases the acknowledgement is not due yet.
        if turn.state is State.RECEIVED:
            return
        if not self.machine.acks_at_dispatch and not turn.terminal:
            return
        if turn.row not in turns.open or turn.ack is Ack.ACKED:
            turns.loose_acks[turn.entry] = None
            return
        forgotten = turn.ack is Ack.FORGOTTEN
        if forgotten:
            turns.mark_changed(turn)
            turn.ack = Ack.UNACKED
        turn.ack_attempts = max(turn.ack_attempts, 1)
        if forgotten or turn.row not in turns.in_flight:  # only its reply may be in flight
            turns.acks[turn.row] = turn

    def _ack_trimmed_entry(self, entry: bytes) -> None:
        """Acknowledge an entry that was trimmed before it was read, and record the loss."""
        self.machine.turns.loose_acks[entry] = None
        self.machine.batch.note_anomaly("trimmed", entry)

    def _reply_payload_lost(self, turn: Turn) -> None:
        turns = self.machine.turns
        self._unpark(turn)
        turns.lost_entries.add(turn.entry)
        self.machine.queue_reply(turn, State.DONE, Outcome.PAYLOAD_LOST)
        turns.batch.note_anomaly("payload_lost", turn.entry)

    def _unpark(self, turn: Turn) -> None:
        turns = self.machine.turns
        turns.index_turn(turn)
        turns.mark_changed(turn)
        turn.parked = False
        turn.generation += 1
        remaining = turns.parked.get(turn.channel_key, 0) - 1
        if remaining > 0:
            turns.parked[turn.channel_key] = remaining
        else:
            turns.parked.pop(turn.channel_key, None)

    def unpark_fetched(self, contents: Mapping[bytes, bytes | None], lookup: Lookup) -> None:
        """Unpark one channel's turns with their fetched content. None means a lost entry."""
        turns = self.machine.turns
        stored = lookup.by_entries(self.stream_epoch, list(contents))
        for entry, content in contents.items():
            # The rows predate this tick; its own changes are only in memory.
            turn = turns.by_entry.get((self.stream_epoch, entry)) or stored.get(entry)
            if turn is None or not turn.parked or turn.state is not State.RECEIVED:
                continue
            if content is None:
                self._reply_payload_lost(turn)
                continue
            self._unpark(turn)
            turn.content = content
            turns.enqueue(turn)

    def fetch_count(self, channel_key: bytes) -> int:
        """Return how many parked turns to fetch for a channel; 0 while its queue is long enough."""
        turns = self.machine.turns
        share = self.machine.config.channel_backlog_max
        size = turns.channel_size(channel_key)
        if not turns.parked.get(channel_key) or size > share // 2:
            return 0
        return min(max(share - size, 1), FETCH_MAX)

    def start_stream_epoch(self, epoch: int, lookup: Lookup) -> None:
        """The stream was recreated: its old entries are gone, so none is pending."""
        turns = self.machine.turns
        self.stream_epoch = epoch
        self.watermark = ZERO_ID
        self.last_taken = ZERO_ID
        for turn in list(turns.open.values()):
            if turn.ack is not Ack.ACKED:
                turns.mark_changed(turn)
                turn.ack = Ack.ACKED
                self.machine.remove_if_closed(turn)
        turns.acks.clear()
        turns.loose_acks.clear()
        for turn in lookup.parked_elsewhere(epoch):
            turn.ack = Ack.ACKED
            self._reply_payload_lost(turn)

    def load_open_turns(self, turns: Sequence[Turn], parked: Mapping[bytes, int]) -> list[Turn]:
        """Load open turns into memory. Return the cancel entries still waiting for a target."""
        open_turns = self.machine.turns
        open_turns.parked = dict(parked)
        waiting: list[Turn] = []
        for turn in turns:
            open_turns.index_turn(turn)
            if turn.ack_attempts:
                open_turns.possibly_acked.add(turn.row)
            if turn.attempt and turn.state is not State.DISPATCHED:
                open_turns.ended_runs.append((turn.id, turn.attempt))
            if turn.state is State.DISPATCHED:
                open_turns.occupy_channel(turn)
        for turn in turns:
            if turn.state is State.RECEIVED:
                if turn.kind is Kind.CANCEL:
                    waiting.append(turn)
                else:
                    open_turns.enqueue(turn)
            elif turn.state is State.HELD and turn.release:
                open_turns.enqueue(turn, front=True)
        return waiting

    def resume_cancel(self, order: Turn, lookup: Lookup) -> None:
        """Reapply a cancel entry that a crash left waiting."""
        if order.state is State.RECEIVED:
            self.machine.apply_cancel_entry(
                order, self._find_cancel_target(order.cancels, order, lookup)
            )

    def _find_cancel_target(
        self, cancels: bytes | None, order: Turn, lookup: Lookup
    ) -> Turn | None:
        """The turn that a cancel entry names: by entry id, by turn id, or by message id."""
        if not cancels:
            return None
        turn = self._find_by_entry_reference(cancels, order, lookup)
        if turn is None:
            turn = self._find_by_message_id(cancels, order, lookup)
        return self._bring_into_memory(turn) if turn is not None else None

    def _find_by_entry_reference(self, cancels: bytes, order: Turn, lookup: Lookup) -> Turn | None:
        reference = self._parse_entry_reference(cancels, order.incarnation)
        if reference is None:
            return None
        epoch, entry = reference
        if epoch == order.incarnation and entry == order.entry:
            return None  # it names itself
        turns = self.machine.turns
        turn = turns.by_entry.get(reference)
        if turn is None and epoch == self.stream_epoch:
            turn = turns.batch.fresh.get(entry)
        return turn or lookup.by_entries(epoch, [entry]).get(entry)

    def _find_by_message_id(self, message_id: bytes, order: Turn, lookup: Lookup) -> Turn | None:
        """Return the newest message with this id that precedes the cancel entry."""
        for turn in reversed(self.machine.batch.created):  # not in the ledger yet
            if turn.message_id == message_id and turn.kind is Kind.MESSAGE and turn.row < order.row:
                return turn
        return lookup.by_message(message_id, order.row)

    def load_turn(self, epoch: int, entry: bytes, lookup: Lookup) -> Turn:
        """Return a turn, loading it into memory if it is parked. Raises UsageError if unknown."""
        turn = self.machine.turns.by_entry.get((epoch, entry))
        turn = turn or lookup.by_entries(epoch, [entry]).get(entry)
        if turn is None:
            raise UsageError("no such turn", hint="cowboy turns list AGENT shows the open ones")
        return self._bring_into_memory(turn)

    def _bring_into_memory(self, turn: Turn) -> Turn:
        """Return the in-memory turn if there is one. Otherwise return this one, unparked."""
        turns = self.machine.turns
        current = turns.open.get(turn.row)
        if current is not None:
            return current
        if turn.parked:
            self._unpark(turn)
        return turn

    def _parse_entry_reference(
        self, cancels: bytes, current_epoch: int
    ) -> tuple[int, bytes] | None:
        """Return the stream epoch and packed id of an entry id, or of this source's turn id."""
        text = cancels.decode(errors="replace")
        kind = classify_id(text)
        if kind == "entry":
            return current_epoch, pack_id(cancels)
        if kind != "turn":
            return None
        agent, source, epoch, entry = parse_turn_id(text)
        same_source = agent == self.machine.agent and source == self.machine.source
        return (epoch, entry) if same_source and 0 <= epoch <= self.stream_epoch else None

    def describe_position(self) -> dict[str, str]:
        """Return the position for `status`, with ids in Redis' text format."""
        return {
            "watermark": unpack_id(self.watermark).decode(),
            "last_taken": unpack_id(self.last_taken).decode(),
        }
