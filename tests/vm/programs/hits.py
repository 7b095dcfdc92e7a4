"""Count the kills that hit a working agent."""

from collections import Counter
from collections.abc import Iterable

from corral.demo.checker.evidence import Effect, Happening
from corral.local.agents.scripted import BEAT_INTERVAL_S


def count_hit_runs(happenings: Iterable[Happening], effects: Iterable[Effect]) -> Counter[str]:
    """Count, by process, the kills during which the agent's own log shows it working."""
    started_ms: dict[tuple[str, int], float] = {}
    ended_ms: dict[tuple[str, int], float] = {}
    for effect in effects:
        run = (effect.turn, effect.run)
        started_ms.setdefault(run, effect.at_ms)
        ended_ms[run] = effect.at_ms
        if effect.ev != "end":  # it was killed before its next heartbeat
            ended_ms[run] += BEAT_INTERVAL_S * 1000

    def has_run_at(at_ms: int) -> bool:
        return any(started_ms[run] <= at_ms < ended_ms[run] for run in ended_ms)

    return Counter(kill.process for kill in happenings if kill.lethal and has_run_at(kill.at_ms))
