"""Batch a committed tick's Redis writes, and turn Redis' responses into events."""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Protocol

from corral.core import logs
from corral.core.failures.kinds import COST_STOPS
from corral.core.wire import attachments, status_facts, waits
from corral.core.wire.a2a import NOTHING_RAN
from corral.core.wire.costs import TASK_COST_FIELD
from corral.core.wire.decisions import CLOSED
from corral.core.wire.released_texts import find_reset_ms
from corral.core.wire.status_facts import FACTS_FIELD, NO_FAILURE, Failure, StatusFacts
from corral.cowboy.domain import (
    COST_FIELD,
    HEARD_FIELD,
    METADATA_FIELDS,
    NOT_RUN_OUTCOMES,
    NOT_TRANSCRIBED,
    NOTICES,
    RAN_EARLIER,
    WORK_FIELD,
    Ack,
    Outcome,
    Slot,
    State,
    has_earlier_run,
    unpack_id,
)
from corral.cowboy.engine.failure_fields import decode_failure
from corral.cowboy.engine.machine import TurnMachine
from corral.cowboy.streams.connection import NotNow, RedisFault
from corral.cowboy.streams.consumer import BATCH_BYTES, SETTLE_MAX, Effect, Settled, Settlement
from corral.cowboy.turn import Turn
from corral.runner.protocol import late

NOT_NOW_RETRY_MS = 500
PROGRESS_BACKLOG_MAX = 16  # packets; progress is dropped while more than this wait for Redis
_WITH_TEXT_SO_FAR = frozenset(
    {Outcome.AGENT_ERROR, Outcome.EXIT_NONZERO, Outcome.LIMIT_EXCEEDED, Outcome.TIMEOUT}
)
_IN_CONTENT = (HEARD_FIELD, WORK_FIELD)
_ALSO_IN_NOTICES = (COST_FIELD, TASK_COST_FIELD, waits.ACTIONS_FIELD)
NOTE_LEVELS = {"empty": "info", "duplicate": "info"}

_log = logs.get("cowboy.outgoing")


class Source(Protocol):
    """The part of an engine that `Outgoing` uses."""

    name: str
    sequence: int
    machine: TurnMachine

    def post(self, event: Callable[[], None]) -> None: ...


@dataclass(slots=True)
class Packet:
    """One batch of writes and its turns. It is void once the ledger is reloaded."""

    machine: TurnMachine
    work: Settlement
    acks: list[Turn] = field(default_factory=list)
    effects: list[tuple[Turn, str, bool]] = field(default_factory=list)  # turn, field, dead copy
    room: int = SETTLE_MAX
    size: int = 0  # bytes of replies and dead letters
    has_phases: bool = False

    @property
    def empty(self) -> bool:
        work = self.work
        return not (work.acks or work.effects or work.markers)

    def add_ack(self, turn: Turn) -> None:
        self.work.acks.append(unpack_id(turn.entry))
        self.acks.append(turn)


def routing_fields(turn: Turn) -> list[bytes | str]:
    """Return the producer's routing fields, unchanged."""
    strings: list[bytes | str] = []
    for name in METADATA_FIELDS:
        if (value := getattr(turn, name)) is not None:
            strings += (name, value)
    return strings


def _format_content(turn: Turn, failure: Failure) -> bytes | str:
    """A notice's first line has no message content, because the bridge keeps it as the cause."""
    heard = turn.reply_fields.get(HEARD_FIELD) if turn.reply_fields else None
    if turn.slot is Slot.REPLY:
        body = turn.body or b""
        return heard + b"\n\n" + body if heard else body
    notice = NOTICES[turn.outcome] if turn.outcome else ""
    if _has_transcriber_failed(turn, failure):
        notice = NOT_TRANSCRIBED
    if turn.detail and turn.outcome is Outcome.APPROVAL_EXPIRED:
        notice = CLOSED.format(reason=turn.detail)
    elif turn.detail and failure.kind in COST_STOPS:
        notice = turn.detail
    elif turn.detail:
        notice += f" ({turn.detail})"
    is_early = _failed_before_work(turn, failure)
    says_not_run = is_early or turn.outcome in NOT_RUN_OUTCOMES
    if says_not_run and has_earlier_run(turn.starts, turn.started_at_ms):
        notice += f"\n\n{RAN_EARLIER}"
    elif is_early:
        notice += f" {NOTHING_RAN}"
    notice += _format_work(turn)
    if heard:
        notice += "\n\n" + heard.decode(errors="replace")
    pushes = f"\n\n{failure.pushes}" if failure.pushes else ""
    if turn.body and turn.outcome in _WITH_TEXT_SO_FAR:
        return f"{notice}\n\nIts text so far:\n\n".encode() + turn.body + pushes.encode()
    return notice + pushes


def outbox_fields(turn: Turn, *, auto_continue: bool = False) -> list[bytes | str]:
    """Fields and values of a turn's outbox entry."""
    is_success = turn.slot is Slot.REPLY and turn.outcome is Outcome.COMPLETED
    failure = NO_FAILURE if is_success else decode_failure(turn.reply_fields)
    strings: list[bytes | str] = [
        "content",
        _format_content(turn, failure),
        "in_reply_to",
        "" if turn.late else turn.entry_text,
        "turn_id",
        turn.id,
        "outcome",
        str(turn.outcome),
        "slot",
        late.SLOT if turn.late else str(turn.slot),
        *routing_fields(turn),
    ]
    reports_facts = not is_success and (turn.wants_reports or _is_late_failure(turn))
    if turn.reply_fields:
        is_reply = turn.slot is Slot.REPLY
        for pair in turn.reply_fields.items():
            name, _ = pair
            if name == FACTS_FIELD and reports_facts:
                continue  # they are joined with the failure's below
            if name in _ALSO_IN_NOTICES or (is_reply and name not in _IN_CONTENT):
                strings += pair
    if turn.wants_reports and turn.outcome is Outcome.CANCELLED:
        strings += (waits.STARTS_FIELD, str(turn.starts))
    if reports_facts:
        stored = status_facts.decode((turn.reply_fields or {}).get(FACTS_FIELD, b""))
        facts = replace(stored, failure=_describe_failure(turn, failure))
        if encoded := _encode_facts(facts, auto_continue=auto_continue):
            strings += (FACTS_FIELD, encoded)
    return strings


def _encode_facts(facts: StatusFacts, *, auto_continue: bool) -> str:
    return replace(facts, auto_continue=auto_continue or None).encode()


def _is_late_failure(turn: Turn) -> bool:
    return turn.late and turn.outcome is Outcome.AGENT_ERROR


def _describe_failure(turn: Turn, failure: Failure) -> Failure | None:
    """Return a notice's facts. An older runner or program names a reset only in words."""
    if turn.outcome is Outcome.CANCELLED:
        return failure.keep_effects() if failure.leftovers or failure.pushes else None
    if turn.slot is Slot.REPLY and not _is_late_failure(turn):
        return None
    work = (turn.reply_fields or {}).get(WORK_FIELD, b"")
    _, actions = failure.split_work(work.decode(errors="replace"))
    ran_earlier = has_earlier_run(turn.starts, turn.started_at_ms)
    return replace(
        failure,
        actions=actions,
        nothing_ran=_failed_before_work(turn, failure) and not ran_earlier,
        resets_at_ms=failure.resets_at_ms or find_reset_ms(turn.detail or ""),
        transcriber_failed=_has_transcriber_failed(turn, failure),
    )


def _failed_before_work(turn: Turn, failure: Failure) -> bool:
    """Whether the turn's last attempt is known to have done nothing."""
    return turn.outcome is Outcome.START_FAILED or failure.nothing_ran


def _has_transcriber_failed(turn: Turn, failure: Failure) -> bool:
    return turn.outcome is Outcome.AUDIO_NOT_UNDERSTOOD and failure.transcriber_failed


def _format_work(turn: Turn) -> str:
    """Never on a notice's first line, which readers store as its cause."""
    work = (turn.reply_fields or {}).get(WORK_FIELD)
    return f"\n\n{work.decode(errors='replace')}" if work else ""


def progress_fields(
    turn: Turn, text: bytes, activity: bytes, withdrawn: bytes = b"", facts: bytes = b""
) -> list[bytes | str]:
    """Fields and values of a progress entry."""
    strings: list[bytes | str] = [
        "content",
        text,
        "corral_activity",
        activity,
        "in_reply_to",
        "" if turn.late else turn.entry_text,
        "turn_id",
        turn.id,
        "outcome",
        "progress",
        "slot",
        "progress",
    ]
    if withdrawn:
        strings += ("corral_withdrawn", withdrawn)
    if facts and turn.wants_reports:
        strings += (FACTS_FIELD, facts)
    strings += routing_fields(turn)
    return strings


def dead_letter_fields(turn: Turn) -> list[bytes | str]:
    """Fields and values of a dead letter: the message, and its reply if there is one."""
    strings: list[bytes | str] = [
        "content",
        turn.content or b"",
        "entry",
        turn.entry_text,
        "turn_id",
        turn.id,
        "outcome",
        str(turn.outcome),
    ]
    if turn.body is not None:
        strings += ("reply", turn.body)
    if turn.attachments is not None:
        strings += (attachments.FIELD, turn.attachments)
    if turn.reply_fields and attachments.FIELD in turn.reply_fields:
        strings += ("corral_reply_attachments", turn.reply_fields[attachments.FIELD])
    return strings + routing_fields(turn)


class Outgoing:
    """The queue between an engine and its Redis session. Runs in the event loop.

    A new session first resends every unconfirmed write. The Lua scripts deduplicate them.
    """

    def __init__(self, engine: Source) -> None:
        self._engine = engine
        self.attached = False
        self.packets: deque[Packet] = deque()
        self.fetches: deque[tuple[bytes, list[bytes]]] = deque()
        self.fetching: set[bytes] = set()  # channels whose parked content this session fetches
        self.wake = asyncio.Event()
        self.restart = asyncio.Event()  # the session must end: the ledger was reloaded

    # ------------------------------------------------------------ session

    def attach_session(self, markers: Iterable[str]) -> None:
        """After a reconnect, resend everything unconfirmed and delete stale deduplication keys."""
        self.packets.clear()
        self.fetches.clear()
        self.attached = True
        machine = self._engine.machine

        def resend() -> None:
            turns = machine.turns
            turns.resend_unconfirmed()
            live = {
                turn.deduplication_key
                for turn in turns.open.values()
                if turn.state is State.REPLYING
            }
            turns.stale_keys = [key for key in markers if key.removesuffix(":dead") not in live]

        self._engine.post(resend)

    def detach_session(self) -> None:
        """Detach the session. The outcome of in-flight writes is unknown."""
        self.attached = False
        self.packets.clear()
        self.fetches.clear()
        self.fetching.clear()

    def restart_session(self) -> None:
        self.detach_session()
        self.restart.set()
        self.wake.set()

    # ------------------------------------------------------------ from ticks

    def queue_writes(self, fetch: Mapping[bytes, list[bytes]]) -> None:
        """Build packets for the writes that the committed tick made due."""
        if not self.attached:
            return
        self.fetches.extend(fetch.items())
        self.fetching.update(fetch)
        turns = self._engine.machine.turns
        if turns.batch.phases:
            self._add_phases(turns.batch.phases)
        if turns.batch.progress and len(self.packets) <= PROGRESS_BACKLOG_MAX:
            self._add_progress(turns.batch.progress)
        if not (turns.acks or turns.effects or turns.loose_acks or turns.stale_keys):
            if fetch:
                self.wake.set()
            return
        packet = self._add_acks_and_effects()
        turns.in_flight.update(turns.acks)
        turns.in_flight.update(turns.effects)
        while turns.stale_keys:
            packet.work.markers += turns.stale_keys[:SETTLE_MAX]
            del turns.stale_keys[:SETTLE_MAX]
            if turns.stale_keys:
                packet = self._start_packet()
        turns.loose_acks.clear()
        turns.acks.clear()
        turns.effects.clear()
        self.wake.set()

    def _add_acks_and_effects(self) -> Packet:
        """Fill new packets, and return the last.

        A turn's acknowledgement shares a packet with its outbox entry. Two packets would often be
        recorded by two ticks, and each would write the turn's row.
        """
        turns = self._engine.machine.turns
        packet = self._start_packet()
        for entry in turns.loose_acks:
            if not packet.room:
                packet = self._start_packet()
            packet.work.acks.append(unpack_id(entry))
            packet.room -= 1
        for turn in turns.acks.values():
            if turn.row in turns.effects:
                continue
            if not packet.room:
                packet = self._start_packet()
            packet.add_ack(turn)
            packet.room -= 1
        for turn in turns.effects.values():
            if packet.room < 2 or packet.size >= BATCH_BYTES:
                packet = self._start_packet()
            self._add_effect(packet, turn)
            if turn.row in turns.acks:
                packet.add_ack(turn)
            packet.room -= 1
        return packet

    def _add_progress(self, progress: Mapping[Turn, tuple[bytes, ...]]) -> None:
        """Progress is never recorded or retried, so its script deletes its deduplication key."""
        work = self._start_packet().work
        for turn, report in progress.items():
            is_withdrawal = len(report) > 2 and report[2]  # see `_format_report` for the items
            if turn.state is State.DISPATCHED or is_withdrawal:  # a withdrawal follows the reply
                marker = f"{turn.id}:progress"
                fields = self._format_report(turn, *report)
                work.effects.append(Effect(marker, dead=False, own_ack=b"", strings=fields))
                work.markers.append(marker)
        self.wake.set()

    def _add_phases(self, phases: Mapping[Turn, str]) -> None:
        if len(self.packets) > PROGRESS_BACKLOG_MAX:
            self._engine.machine.turns.repeat_reports()  # at the tick of Redis' next response
            return
        for number, (turn, phase) in enumerate(phases.items()):
            if number % SETTLE_MAX == 0:
                self._start_packet().has_phases = True
            work = self.packets[-1].work
            marker = f"{turn.id}:phase"
            fields = [*self._format_report(turn, b"", b""), waits.PHASE_FIELD, str(phase)]
            if turn.task_cost:
                fields += (TASK_COST_FIELD, turn.task_cost.encode())
            work.effects.append(Effect(marker, dead=False, own_ack=b"", strings=fields))
            work.markers.append(marker)
        self.wake.set()

    def _format_report(
        self, turn: Turn, text: bytes, activity: bytes, withdrawn: bytes = b"", facts: bytes = b""
    ) -> list[bytes | str]:
        """Return a progress entry whose facts say whether the agent's silence means anything."""
        machine = self._engine.machine
        known = replace(status_facts.decode(facts), reports_progress=machine.reports_progress)
        facts_text = _encode_facts(known, auto_continue=machine.auto_continue)
        return progress_fields(turn, text, activity, withdrawn, facts_text.encode())

    def _start_packet(self) -> Packet:
        packet = Packet(self._engine.machine, Settlement(self._engine.sequence))
        self.packets.append(packet)
        return packet

    def _add_effect(self, packet: Packet, turn: Turn) -> None:
        name = turn.deduplication_key
        dead = turn.dead_copy and turn.dead_id is None
        effects = packet.work.effects
        packet.size += turn.reply_bytes
        if dead:
            packet.size += len(turn.content or b"") + len(turn.attachments or b"")
            fields = dead_letter_fields(turn)
            effects.append(Effect(f"{name}:dead", dead=True, own_ack=b"", strings=fields))
        own_ack = b""
        acks_with_reply = not packet.machine.acks_at_dispatch and turn.intent is not State.HELD
        if acks_with_reply and turn.ack is Ack.UNACKED:
            own_ack = unpack_id(turn.entry)
        fields = outbox_fields(turn, auto_continue=self._engine.machine.auto_continue)
        effects.append(Effect(name, False, own_ack, fields))
        packet.effects.append((turn, name, dead))

    # ------------------------------------------------------------ responses

    def dequeue_packet(self, packet: Packet) -> None:
        """Dequeue the first packet, unless a reload has already dropped it."""
        if self.packets and self.packets[0] is packet:
            self.packets.popleft()

    def on_response(self, packet: Packet, answer: Settled) -> None:
        """Post Redis' response to a packet, for the next tick to record."""
        if packet.machine is self._engine.machine:
            self._engine.post(lambda: _record_response(packet, answer))

    def on_script_refused(self, packet: Packet, fault: RedisFault) -> None:
        """Record every part of the packet as refused, after Redis rejected the whole script."""
        count = len(packet.work.effects)
        effects: list[tuple[bytes | RedisFault, int | RedisFault | None]] = [(fault, None)] * count
        self.on_response(packet, Settled(fault, effects))

    def log_note(self, kind: str, entry: bytes | None, detail: str) -> None:
        log = getattr(_log, NOTE_LEVELS.get(kind, "warning"))
        log(
            f"entry_{kind}" if entry else kind,
            source=self._engine.name,
            entry=unpack_id(entry).decode() if entry else None,
            detail=detail or None,
        )


def _record_response(packet: Packet, answer: Settled) -> None:
    """Apply Redis' response to a packet, inside a tick."""
    machine = packet.machine
    turns = machine.turns
    turns.in_flight.difference_update(turn.row for turn in packet.acks)
    turns.in_flight.difference_update(turn.row for turn, _, _ in packet.effects)
    if packet.has_phases and any(isinstance(result, RedisFault) for result, _ in answer.effects):
        turns.repeat_reports()
    if packet.acks:
        if isinstance(answer.acked, NotNow):
            _retry_soon(machine, packet.acks)
        elif isinstance(answer.acked, RedisFault):
            machine.on_ack_refused(packet.acks)
        else:
            machine.on_acked(packet.acks, answer.acked)
    # The results follow the order of `_add_effect`: a dead letter precedes its outbox entry.
    results = iter(answer.effects)
    for turn, key, has_dead_letter in packet.effects:
        dead_result = None
        if has_dead_letter:
            dead_result, _ = next(results)
        outbox_result, ack_result = next(results)
        if ack_result is None and not has_dead_letter and isinstance(outbox_result, bytes):
            # A shortcut for the common case.
            machine.on_outbox_written(turn, key, outbox_result, None, acked=False)
            continue
        dead_id = dead_result if isinstance(dead_result, bytes) else None
        result = dead_result if isinstance(dead_result, RedisFault) else outbox_result
        if isinstance(result, bytes):
            if ack_result == 0 and turn.entry not in turns.lost_entries:
                machine.batch.note_anomaly("ack_short", turn.entry, "0 of 1")
            machine.on_outbox_written(turn, key, result, dead_id, acked=isinstance(ack_result, int))
        elif isinstance(result, NotNow):
            _retry_soon(machine, [turn])
        else:
            machine.on_outbox_refused(turn, key, dead_id, result.code)


def _retry_soon(machine: TurnMachine, turns: list[Turn]) -> None:
    """Redis is temporarily unavailable: retry soon, without counting an attempt."""
    at_ms = machine.batch.now_ms + NOT_NOW_RETRY_MS
    machine.turns.retries.extend((at_ms, turn) for turn in turns)
