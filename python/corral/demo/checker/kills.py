"""Check that every service was killed while it had work in flight. Pure."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from corral.demo.checker.rules import NOT_HIT, Violation
from corral.local.servers.supervisor import Event


@dataclass
class KillCount:
    """A service's kills, and how many of them hit work in flight."""

    kills: int = 0
    in_flight: int = 0


def count_kills(services: Sequence[str], events: Iterable[Event]) -> dict[str, KillCount]:
    """Count the kills by service. `services` are those that the plan kills."""
    counts = {name: KillCount() for name in services}
    for event in events:
        if not event.lethal:
            continue
        count = counts.setdefault(event.process, KillCount())
        count.kills += 1
        if event.what == "killed" and event.in_flight:
            count.in_flight += 1
    return counts


def check_hits(counts: Mapping[str, KillCount]) -> list[Violation]:
    """The kill of an idle service proves nothing."""
    return [
        Violation(NOT_HIT, (name,), "was never killed with work in flight")
        for name, count in counts.items()
        if not count.in_flight
    ]
