"""Convert between turns and the parameters and rows of the ledger's SQL statements."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from corral.cowboy.domain import Ack, Kind, Outcome, Slot, State
from corral.cowboy.turn import Guard, Turn

# The table's columns, by the names of the fields of `Turn`.
_FIELDS: Final = (
    "row", "source_id", "id", "incarnation", "entry", "kind", "received_at_ms", "state", "intent",
    "generation", "ack", "closed", "ack_attempts", "attempt", "starts", "started_at_ms", "release",
    "parked", "identity", "cancels", "sender", "channel", "thread", "message_id", "traceparent",
    "outcome", "slot", "detail", "dead_copy", "effect", "effect_attempts", "outbox_id", "dead_id",
    "terminal_at_ms", "body", "content",
)  # fmt: skip
_CONVERTERS: Final[Mapping[str, Callable[[Any], object]]] = {
    "kind": Kind,
    "state": State,
    "intent": State,
    "ack": Ack,
    "outcome": Outcome,
    "slot": Slot,
    "release": bool,
    "parked": bool,
    "dead_copy": bool,
}

# sqlite3 looks up an adapter for every value that is not exactly a str: a microsecond each.
_TEXT: Mapping[object, str | None] = {None: None} | {
    member: member.value
    for names in (State, Ack, Kind, Outcome, Slot)
    for member in names.__members__.values()
}


def insert_values(source_id: int, turn: Turn) -> tuple[object, ...]:
    """Return the parameters of `insert_turn`: the immutable columns, then the mutable ones."""
    return (
        turn.row,
        source_id,
        turn.id,
        turn.incarnation,
        turn.entry,
        _TEXT[turn.kind],
        turn.received_at_ms,
        turn.identity,
        turn.cancels,
        turn.sender,
        turn.channel,
        turn.thread,
        turn.message_id,
        turn.traceparent,
        *_mutable_values(turn),
    )


def turn_from_row(row: Sequence[object]) -> Turn:
    """Build a turn from a full row in table order. Columns added by later releases are ignored."""
    fields: dict[str, Any] = dict(zip(_FIELDS, row, strict=False))
    del fields["source_id"], fields["closed"]
    for name, convert in _CONVERTERS.items():
        if fields[name] is not None:
            fields[name] = convert(fields[name])
    return Turn(**fields)


def update_values(turn: Turn, guard: Guard) -> tuple[object, ...]:
    """Return the parameters of `update_turn`: the mutable columns, then the guard."""
    return (*_mutable_values(turn), turn.row, _TEXT[guard.state], guard.generation)


def _mutable_values(turn: Turn) -> tuple[object, ...]:
    return (
        _TEXT[turn.state],
        _TEXT[turn.intent],
        turn.generation,
        _TEXT[turn.ack],
        int(turn.closed),
        turn.ack_attempts,
        turn.attempt,
        turn.starts,
        turn.started_at_ms,
        int(turn.release),
        int(turn.parked),
        _TEXT[turn.outcome],
        _TEXT[turn.slot],
        turn.detail,
        int(turn.dead_copy),
        turn.effect,
        turn.effect_attempts,
        turn.outbox_id,
        turn.dead_id,
        turn.terminal_at_ms,
        turn.body,
        turn.content,
    )


def is_answered(turn: Turn) -> bool:
    """Whether a new turn matches the constants in `insert_answered`."""
    return (
        turn.state is State.REPLYING
        and turn.outcome is Outcome.COMPLETED
        and turn.intent is State.DONE
        and turn.generation == 1
        and turn.effect == 1
        and turn.effect_attempts == 0
        and turn.attempt == 0
        and turn.kind is Kind.MESSAGE
        and turn.slot is Slot.REPLY
        and turn.ack is Ack.UNACKED
        and turn.starts == 0
        and not (turn.dead_copy or turn.release or turn.parked)
        and turn.started_at_ms is None
        and turn.cancels is None
        and turn.detail is None
        and turn.outbox_id is None
        and turn.dead_id is None
    )


def answered_values(source_id: int, turn: Turn) -> tuple[object, ...]:
    """Return the parameters of `insert_answered`. Requires `is_answered(turn)`."""
    return (
        turn.row,
        source_id,
        turn.id,
        turn.incarnation,
        turn.entry,
        turn.received_at_ms,
        turn.ack_attempts,
        turn.identity,
        turn.sender,
        turn.channel,
        turn.thread,
        turn.message_id,
        turn.traceparent,
        turn.body,
        turn.content,
    )


def is_done(turn: Turn, guard: Guard) -> bool:
    """Whether `finish_done` writes the same as `finish_turn`, with fewer values."""
    return (
        turn.state is State.DONE
        and turn.ack is Ack.ACKED
        and turn.generation == guard.generation + 1
        and turn.ack_attempts == 1
        and turn.effect_attempts == 0
        and turn.dead_id is None
    )


def finish_values(turn: Turn, guard: Guard) -> tuple[object, ...]:
    """Return the parameters of `finish_turn`, for a `replying` turn that became terminal."""
    return (
        _TEXT[turn.state],
        turn.generation,
        _TEXT[turn.ack],
        int(turn.closed),
        turn.ack_attempts,
        turn.effect_attempts,
        turn.outbox_id,
        turn.dead_id,
        turn.terminal_at_ms,
        turn.row,
        guard.generation,
    )
