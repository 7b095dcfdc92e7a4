"""The state of one inbox entry in Redis and in the ledger."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final

Fields = Mapping[bytes, bytes]
CHECK_RETRY: Final = (
    "the bridge may retry it by itself, so run 'corral trace' there first. If it has no retry, "
)


class Delivery(StrEnum):
    """The progress of the outbox's reader with one entry."""

    NO_READER = "no_reader"
    UNREAD = "unread"
    READ = "read"  # but not acknowledged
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
    """A pending-list entry: its consumer, idle time and delivery count."""

    consumer: str
    idle_ms: int
    deliveries: int


@dataclass(frozen=True, slots=True)
class Seen:
    """An entry's state in Redis. None means unreadable; `refused` has the errors."""

    present: bool | None = None
    last_id: str | None = None  # the stream's last generated id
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
    unhealthy: str = ""  # why its source is unhealthy
    verified: bool = True  # Redis has confirmed that this is the right ledger, not an older copy


@dataclass(frozen=True)
class Evidence:
    """`seen` has no content. `fields` (the inbox entry) and `dead` (its dead letter) do."""

    seen: Seen
    fields: Fields | None = None
    dead: Fields | None = None
    resubmitted_as: str | None = None  # None also if the search was incomplete
