"""Prometheus metrics, written for the node exporter's textfile collector.

docs/reference/metrics.md is generated from these tables. No label names a task, a user or a
message.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from corral.core.metrics import Metrics
from corral.core.sqlite import SqliteReader
from corral.gateway import expiry, late
from corral.gateway.domain import Limits, State
from corral.gateway.wire import Method

NAMESPACE: Final = "gateway"
GAUGES: Final = {
    "tasks": (("agent", "client", "state"), "Open tasks by state."),
    "oldest_task_seconds": (("agent",), "Longest wait of a task for a reply or any progress."),
    "open_tasks_max": ((), "Limit on open tasks per client and agent."),
    "open_tasks": (("client",), "Open tasks of the client at its busiest agent."),
    "known_tasks": ((), "Upper estimate of stored tasks, finished ones included."),
    "tasks_max": ((), "Limit on stored tasks."),
    "deliveries": (("agent",), "Messages and cancellations not yet published."),
    "oldest_delivery_seconds": (("agent",), "Age of the oldest unpublished delivery."),
    "leg_works": (("agent", "leg"), "1 while the publisher (`publish`) or reader (`read`) works."),
    "late_outputs": (
        ("agent", "result"),
        "Late outbox entries since the start: `created`, `repeated` or `skipped`.",
    ),
    "wal_bytes": ((), "Size of the SQLite write-ahead log."),
    "written_timestamp_seconds": ((), "Unix time at which this file was written."),
}
COUNTERS: Final = {
    "calls": (("method", "result"), "Requests by result: `ok` or an error reason."),
    "unauthorized": ((), "Requests without a valid token."),
    "overdue": ((), "Tasks that timed out."),
    "cleared": ((), "Tasks whose content was removed."),
    "forgotten": ((), "Tasks purged after their retention period."),
}
OPEN: Final = (State.SUBMITTED, State.WORKING, State.INPUT_REQUIRED)
NO_METHOD: Final = "none"  # the method label of unparsable calls


@dataclass(frozen=True, slots=True)
class TaskCounts:
    """Task and delivery counts. Times are Unix milliseconds, or 0 for none."""

    tasks: dict[tuple[str, str, State], int]
    oldest_ms: dict[str, int]
    deliveries: dict[str, tuple[int, int]]
    known: int

    def open_of(self, client: str) -> int:
        """Count the client's open tasks at its busiest agent."""
        by_agent: Counter[str] = Counter()
        for (agent, owner, _), count in self.tasks.items():
            if owner == client:
                by_agent[agent] += count
        return max(by_agent.values(), default=0)


async def count_tasks(reader: SqliteReader) -> TaskCounts:
    """Count open tasks and deliveries, and estimate the total without scanning finished tasks."""
    tasks: dict[tuple[str, str, State], int] = {}
    oldest: dict[str, int] = {}
    for row in await reader.fetch(expiry.SQL["gauge_tasks"], {}):
        agent = row["agent"]
        tasks[agent, row["client"], State(row["state"])] = row["tasks"]
        if row["state"] != State.INPUT_REQUIRED:
            oldest[agent] = min(oldest.get(agent, row["oldest_ms"]), row["oldest_ms"])
    deliveries = {
        row["agent"]: (row["deliveries"], row["oldest_ms"])
        for row in await reader.fetch(expiry.SQL["gauge_deliveries"], {})
    }
    [total] = await reader.fetch(expiry.SQL["count_all"], {})
    return TaskCounts(tasks, oldest, deliveries, total["tasks"])


class RelayStatus(Protocol):
    """The part of `relay.Relay` that the metrics read."""

    trouble: dict[str, str]

    @property
    def agent(self) -> str: ...


class GatewayMetrics:
    """One gateway's metrics. The constructor reads files, so run it outside the event loop."""

    def __init__(self, agents: Sequence[str], clients: Sequence[str], limits: Limits) -> None:
        self.metrics = Metrics(NAMESPACE)
        self._agents = agents
        self._clients = clients
        self._limits = limits
        self._gauges = {
            name: self.metrics.gauge(name, doc, labels) for name, (labels, doc) in GAUGES.items()
        }
        self._counters = {
            name: self.metrics.counter(name, doc, labels)
            for name, (labels, doc) in COUNTERS.items()
        }
        for method in Method:
            self._counters["calls"].labels(method.value, "ok")

    def count_call(self, method: str, result: str) -> None:
        label = method if method in set(Method) else NO_METHOD
        self._counters["calls"].labels(label, result).inc()

    def count_unauthorized(self) -> None:
        self._counters["unauthorized"].inc()

    def count_sweep(self, done: expiry.SweepResult) -> None:
        self._counters["overdue"].inc(done.timed_out)
        self._counters["cleared"].inc(done.cleared)
        self._counters["forgotten"].inc(done.forgotten)

    def update_late(self, results: Mapping[tuple[str, late.Result], int]) -> None:
        for agent in self._agents:
            for result in late.Result:
                count = results.get((agent, result), 0)
                self._gauges["late_outputs"].labels(agent, result.value).set(count)

    def update(
        self, now: TaskCounts, carriers: Sequence[RelayStatus], *, wal_bytes: int, now_ms: int
    ) -> None:
        def age(at_ms: int) -> float:
            return max(0.0, (now_ms - at_ms) / 1000) if at_ms else 0.0

        gauges = self._gauges
        for agent in self._agents:
            for client in self._clients:
                for state in OPEN:
                    count = now.tasks.get((agent, client, state), 0)
                    gauges["tasks"].labels(agent, client, state.value).set(count)
            count, oldest_ms = now.deliveries.get(agent, (0, 0))
            gauges["deliveries"].labels(agent).set(count)
            gauges["oldest_delivery_seconds"].labels(agent).set(age(oldest_ms))
            gauges["oldest_task_seconds"].labels(agent).set(age(now.oldest_ms.get(agent, 0)))
        for client in self._clients:
            gauges["open_tasks"].labels(client).set(now.open_of(client))
        for relay in carriers:
            for role, error in relay.trouble.items():
                gauges["leg_works"].labels(relay.agent, role).set(0 if error else 1)
        gauges["open_tasks_max"].set(self._limits.open_tasks_max)
        gauges["known_tasks"].set(now.known)
        gauges["tasks_max"].set(self._limits.tasks_max)
        gauges["wal_bytes"].set(wal_bytes)
        gauges["written_timestamp_seconds"].set(now_ms / 1000)
