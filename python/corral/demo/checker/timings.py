"""The measured times of a run, by message and by hop."""

from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True)
class Message:
    """One message. `end_ms` is None without a reply, and `sent_ms` if no reply was expected."""

    name: str
    group: str
    sent_ms: float
    end_ms: float | None
    outcome: str


@dataclass(frozen=True)
class Hop:
    """One step of the path, with each message's latency in milliseconds."""

    name: str
    took_ms: Sequence[float]
