"""The state of one inbox entry in Redis and in the ledger."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

Fields = Mapping[bytes, bytes]


class Delivery(StrEnum):
    """The progress of the outbox's reader with one entry."""

    NO_READER = "no_reader"
    UNREAD = "unread"
    READ = "read"  # by its reader, who has not acknowledged it
    ACKNOWLEDGED = "acknowledged"
    TRIMMED = "trimmed"  # gone: readers trim what they have acknowledged
    LOST = "lost"  # gone, but not trimmed: Redis lost it


@dataclass(frozen=True, slots=True)
class Queued:
    """An outbox entry about the turn."""

    outbox_id: str
    outcome: str
    slot: str
    delivery: Delivery


@dataclass(frozen=True, slots=True)
class Pending:
    """The pending entry of the group: who read it, how long ago, how often it was delivered."""

    consumer: str
    idle_ms: int
    deliveries: int


@dataclass(frozen=True, slots=True)
class Seen:
    """An entry's state in Redis. None means unreadable; `refused` has the errors."""

    present: bool | None = None
    last_id: str | None = None  # the newest id that the stream ever gave
    last_delivered: str | None = None  # None: the group is missing
    pending: Pending | None = None
    answers: tuple[Queued, ...] = ()
    searched_all: bool = True
    dead: tuple[str, ...] = ()  # ids of dead letters about it
    refused: tuple[str, ...] = ()
    trimmed_upto: str | None = None  # no later outbox entry can have been trimmed


@dataclass(frozen=True, slots=True)
class Known:
    """An entry's state in the ledger. `why_not` is set if the daemon was unreachable."""

    why_not: str = ""
    turn: Mapping[str, Any] | None = None
    notes: tuple[Mapping[str, Any], ...] = ()
    unhealthy: str = ""  # why its source does not work at present
    verified: bool = True  # Redis has confirmed that this is the right ledger, and no older copy


@dataclass(frozen=True)
class Evidence:
    """`seen` without content; `fields` of the inbox entry, and of its dead letter, with it."""

    seen: Seen
    fields: Fields | None = None
    dead: Fields | None = None
    resubmitted_as: str | None = None  # an unfinished search says nothing
