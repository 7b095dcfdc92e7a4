"""A turn as held in memory and in the ledger. Only `Turn.transition` changes its state."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple

from corral.core.errors import CorralError
from corral.core.wire.costs import TaskCost
from corral.core.wire.steering import STEER_ID
from corral.cowboy.domain import TERMINAL, TRANSITIONS, Ack, Kind, Outcome, Slot, State
from corral.runner.protocol import late

# Precomputed: formatting an enum member costs more than the rest of the key.
_SLOT_PARTS: Mapping[Slot | None, str] = {slot: f":{slot}:" for slot in (None, *Slot)}
ANSWER_KEY_SUFFIX = b"\0"  # no channel contains NUL


class TransitionError(CorralError):
    """A turn's change of state is forbidden. This is always an internal error."""

    code = "transition_invalid"
    exit_code = 70


@dataclass(slots=True, eq=False)
class Turn:
    """A row of the ledger. Times are wall-clock milliseconds; ids are packed (see `domain`)."""

    row: int
    id: str
    incarnation: int  # the stream epoch
    entry: bytes
    kind: Kind
    received_at_ms: int
    state: State = State.RECEIVED
    intent: State | None = None  # the state after `replying`, once the outbox confirms
    generation: int = 0
    ack: Ack = Ack.UNACKED
    ack_attempts: int = 0
    attempt: int = 0  # dispatches to the runner
    starts: int = 0  # committed starts, limited by `dispatch_attempts_max`
    started_at_ms: int | None = None  # of the current attempt
    release: bool = False  # released by an operator, and waiting for its channel
    parked: bool = False  # received, but its content is still in Redis only
    identity: bytes | None = None
    cancels: bytes | None = None
    sender: bytes | None = None
    channel: bytes | None = None
    thread: bytes | None = None
    message_id: bytes | None = None
    traceparent: bytes | None = None
    content: bytes | None = None
    outcome: Outcome | None = None
    slot: Slot | None = None
    detail: str | None = None  # of a notice: "exit status 3"; never content
    body: bytes | None = None  # the agent's reply, until the outbox has it
    dead_copy: bool = False
    effect: int = 0  # gives each outbox entry of this turn its own deduplication key
    effect_attempts: int = 0
    outbox_id: bytes | None = None
    dead_id: bytes | None = None
    terminal_at_ms: int | None = None
    # Stored in `turn_extras`.
    attachments: bytes | None = None  # not kept in memory while the turn waits
    approval: bytes | None = None  # id of the permission request that this turn answers
    reply_fields: Mapping[str, bytes] | None = None  # added to the reply's outbox entry
    chat: bytes | None = None  # see `core.wire.chats`
    wants_reports: bool = False  # see `engine.phases`
    active_at_ms: int = 0  # of its last progress; never stored
    task_cost: TaskCost | None = None  # the latest that the runner has reported; likewise

    @property
    def channel_key(self) -> bytes:
        """The turn's queue: its channel. Entries without a channel share one queue.

        Answers to permission requests have a second queue, because the first waits for them.
        Steering has a third, because an answer's turn lasts as long as the work that follows.
        """
        if self.approval == STEER_ID:
            return (self.channel or b"") + 2 * ANSWER_KEY_SUFFIX
        if self.approval is not None:
            return (self.channel or b"") + ANSWER_KEY_SUFFIX
        return self.channel or b""

    @property
    def reply_bytes(self) -> int:
        """The size of the reply that waits for the outbox."""
        fields = sum(map(len, self.reply_fields.values())) if self.reply_fields else 0
        return fields + len(self.body or b"")

    @property
    def late(self) -> bool:
        """Whether it is late output, which has no inbox entry."""
        return self.incarnation == late.EPOCH

    @property
    def terminal(self) -> bool:
        return self.state in TERMINAL

    @property
    def closed(self) -> bool:
        """Terminal and acknowledged: the watermark may pass it."""
        return self.ack is Ack.ACKED and self.state in TERMINAL

    @property
    def deduplication_key(self) -> str:
        """The deduplication key of the turn's current outbox entry."""
        return f"{self.id}{_SLOT_PARTS[self.slot]}{self.effect}"

    @property
    def entry_text(self) -> str:
        """The entry id in Redis' text format, which is the last part of the turn id."""
        return self.id[self.id.rindex(".") + 1 :]

    def transition(self, to: State) -> None:
        """Change state. Raises `TransitionError` if the state table forbids the transition."""
        if to not in TRANSITIONS[self.state]:
            raise TransitionError(
                f"turn {self.id}: no transition {self.state} -> {to}", ids={"turn_id": self.id}
            )
        self.state = to
        self.generation += 1


class Guard(NamedTuple):
    """The state and generation that a row must still have for an update to apply."""

    state: State
    generation: int
