"""The daemon's Prometheus metrics. docs/reference/metrics.md is generated from these tables.

Every series starts at 0, because `increase()` misses the first event of a new series.
"""

from typing import Final

from corral.core.metrics import Metrics
from corral.cowboy.daemon.state import DaemonState, SourceMetrics
from corral.cowboy.domain import TERMINAL, State

NAMESPACE: Final = "cowboy"
SOURCE: Final = {
    "healthy": "1 if the source is healthy.",
    "last_poll_age_seconds": "Time since the last successful poll; -1 before the first.",
    "open_turns": "Open turns, including parked ones.",
    "parked_turns": "Turns whose content still waits in Redis.",
    "backlog_max": "Open turns at which reading stops.",
    "unanswered_turns": "Acknowledged turns that have no reply yet.",
    "oldest_unanswered_seconds": "Longest wait of a message for a reply or any progress.",
    "failed_runs": "Runs that have failed since the last one succeeded, up to 100.",
    "disk_nearly_full": "1 if the ledger's disk is nearly full.",
}
STATE: Final = {"turns": "Open turns by state."}
KIND: Final = {"events": "Events since the ledger was created, by kind."}
AGENT: Final = {
    "runner_connected": "1 if the runner is connected or not needed.",
    "ledger_wal_bytes": "Size of the ledger's write-ahead log.",
    "ledger_commits": "Commits since the daemon started.",
    "written_timestamp_seconds": "When this file was written, in seconds since 1970.",
}
STATES: Final = tuple(state for state in State if state not in TERMINAL)
# The values of the `kind` label of cowboy_events, and their meanings.
KINDS: Final = {
    "entries": "entries that became turns",
    "starts": "starts of runs",
    "late": "late messages and posts that became turns",
    "late_skipped": "late messages dropped because `late_output` was turned off",
    "done": "turns that ended with a reply or a notice",
    "dead": "turns that were dead-lettered",
    "cancelled": "turns that were cancelled",
    "empty": "entries without usable content",
    "duplicate": "entries that repeat an earlier message",
    "conflict": "message ids reused with different content",
    "interrupted": "runs that ended with an unknown outcome",
    "poisoned": "turns dead-lettered after too many interruptions",
    "outbox_refused": "replies refused on every attempt",
    "notice_undelivered": "last notices that the outbox refused, too",
    "ack_short": "acknowledgements that matched too few entries",
    "ack_forgotten": "acknowledgements that Redis refused `ack_attempts_max` times",
    "trimmed": "entries removed before they were read",
    "deleted": "pending entries that were deleted",
    "payload_lost": "parked turns whose content was removed",
    "passed_over": "times that the consumer group skipped entries",
    "below_watermark": "entries redelivered long after they ended",
    "incarnation_began": "times that Redis had lost the stream",
    "redis_rolled_back": "times that Redis returned with older data",
    "adopted": "times that a ledger took the stream over",
    "resubmitted": "messages that an operator sent again",
    "purged": "rows of ended turns that were deleted",
}


class Gauges:
    """One daemon's metrics. The constructor reads files, so call it off the event loop."""

    def __init__(self) -> None:
        self.metrics = Metrics(NAMESPACE)
        labels = ("agent", "source")
        self._source = {n: self.metrics.gauge(n, doc, labels) for n, doc in SOURCE.items()}
        self._state = self.metrics.gauge("turns", STATE["turns"], (*labels, "state"))
        self._kind = self.metrics.gauge("events", KIND["events"], (*labels, "kind"))
        self._agent = {n: self.metrics.gauge(n, doc, ("agent",)) for n, doc in AGENT.items()}

    def update(self, daemon: DaemonState, operations: SourceMetrics) -> None:
        agent = daemon.agent
        for source, engine in daemon.engines.items():
            for name, value in operations.figures(source).items():
                self._source[name].labels(agent, source).set(value)
            states = operations.states(source)
            for state in STATES:
                self._state.labels(agent, source, state.value).set(states.get(state, 0))
            for kind in {**KINDS, **engine.tallies}:
                self._kind.labels(agent, source, kind).set(engine.tallies.get(kind, 0))
        runner = daemon.runner
        figures = {
            "runner_connected": float(runner is None or runner.connected),
            "ledger_wal_bytes": daemon.writer.wal_bytes(),
            "ledger_commits": daemon.writer.commits,
            "written_timestamp_seconds": daemon.clock.wall_ms() / 1000,
        }
        for name, value in figures.items():
            self._agent[name].labels(agent).set(value)
