"""Job metrics. No label holds a room, user or id."""

import asyncio
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from itertools import product
from typing import Final

from corral.bridge.budgets import MEASURES, Budgets, Scope
from corral.bridge.domain import OPEN, Reason, State
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.operators.issue_rows import judge_tasks
from corral.bridge.ledger.queue.jobs import Job
from corral.bridge.ledger.spending import costs
from corral.bridge.ledger.spending.budgets import list_budgets
from corral.core.diagnosis import health
from corral.core.metrics import Metrics
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/operator.sql")
UNRESOLVED: Final = (State.AMBIGUOUS, State.DEAD)
FULL: Final = (Reason.ROOM_QUEUE_FULL, Reason.GLOBAL_QUEUE_FULL, Reason.AGENT_QUEUE_FULL)


class JobMetrics:
    """The ledger's `bridge_…` metrics."""

    def __init__(
        self,
        metrics: Metrics,
        budgets: Budgets | None = None,
        agents: Iterable[str] = (),
        disks: Sequence[str] = (),
    ) -> None:
        self._agents = tuple(agents)
        self._disks = disks
        self._budgets = budgets or Budgets()
        self._budget_used = metrics.gauge(
            "budget_used_ratio",
            "Share of a daily budget that is used; for senders, the highest",
            ["scope", "agent", "measure"],
        )
        self._cost = metrics.gauge(
            "cost_today", "Known cost since midnight; absent while there is none", ["agent"]
        )
        self._guessed = metrics.gauge(
            "guessed_tasks_today", "Tasks whose cost includes a guessed price", ["agent"]
        )
        self._unpriced = metrics.gauge(
            "unpriced_tasks_today", "Tasks whose cost leaves out calls without a price", ["agent"]
        )
        self._open = metrics.gauge("jobs", "Open jobs, by state", ["state"])
        self._oldest = metrics.gauge(
            "oldest_job_age_seconds", "Age of the oldest open job, by state", ["state"]
        )
        self._unresolved = metrics.gauge(
            "jobs_unresolved", "Unresolved ambiguous or dead jobs", ["state"]
        )
        self._failed_runs = metrics.gauge(
            "failed_runs", "Runs that have failed since an agent's last reply", ["agent"]
        )
        self._full_disks = metrics.gauge("disks_nearly_full", "Of those in watched_disks")
        self._conflicts = metrics.gauge(
            "transaction_conflicts", "Transaction ids reused for different events"
        )
        self._transitions = metrics.counter("transitions", "Changes of state", ["state"])
        self._ended = metrics.counter(
            "jobs_ended", "Jobs finished by this process", ["state", "reason"]
        )
        self._recoveries = metrics.counter(
            "recoveries", "Jobs taken over after their lease expired or was revoked"
        )
        self._denied = metrics.counter(
            "queue_full", "Mentions rejected by a full queue", ["reason"]
        )
        self._late = metrics.counter("late_outputs", "Tasks that an agent started", ["result"])
        self._issues = metrics.gauge("issues", "Issues, by their task's state", ["agent", "state"])
        labels = ["agent", "model", "event"]
        self._pull_counters = {
            "pulls": metrics.counter("pull_requests", "Pull requests of issue tasks", labels),
            "cost": metrics.counter("pull_request_cost", "What their tasks have cost", labels),
        }
        self._exported: dict[tuple[str, ...], float] = {}  # by column and labels
        self._late.labels("skipped")
        for reason in FULL:  # export zeros, or Prometheus would miss the first increase
            self._denied.labels(reason.value)

    def count_transition(self, before: State, job: Job) -> None:
        if job.state is not before:
            self._transitions.labels(job.state.value).inc()
        if job.terminal and job.reason is not None:
            self._ended.labels(job.state.value, job.reason.value).inc()

    def count_late(self, result: str) -> None:
        self._late.labels(str(result)).inc()

    def count_recovery(self) -> None:
        self._recoveries.inc()

    def count_denial(self, reason: Reason) -> None:
        if reason in FULL:
            self._denied.labels(reason.value).inc()

    async def refresh(self, ledger: Ledger) -> None:
        """Update the gauges. Only open and unresolved jobs are counted, which keeps it cheap."""
        by_state = {row["state"]: row for row in await ledger.fetch(SQL["gauges"])}
        for state in OPEN:
            row = by_state.get(state.value)
            self._open.labels(state.value).set(row["jobs"] if row else 0)
            self._oldest.labels(state.value).set(row["oldest_s"] if row else 0)
        rows = {row["state"]: row["jobs"] for row in await ledger.fetch(SQL["unresolved"])}
        for state in UNRESOLVED:
            self._unresolved.labels(state.value).set(rows.get(state.value, 0))
        self._conflicts.set(await ledger.fetchval(SQL["conflicts"]))
        failed = dict(await ledger.fetch(SQL["failed_runs"]))
        for agent in self._agents:
            self._failed_runs.labels(agent).set(failed.get(agent, 0))
        full_disks = 0
        for path in self._disks:
            if await asyncio.to_thread(health.check_disk, path):
                full_disks += 1
        self._full_disks.set(full_disks)
        await self._refresh_costs(ledger)
        if self._budgets.limit(*Scope):
            await self._refresh_budgets(ledger)
        await self._refresh_issues(ledger)
        await self._refresh_pulls(ledger)

    async def _refresh_issues(self, ledger: Ledger) -> None:
        tasks = await judge_tasks(ledger)
        self._issues.clear()
        for one in tasks:
            if one.is_current:
                self._issues.labels(one.facts.task.ghost, one.status.state.value).inc()

    async def _refresh_pulls(self, ledger: Ledger) -> None:
        """Raise the counters to the ledger's totals."""
        await ledger.execute(SQL["count_pulls"])
        for row in await ledger.fetch(SQL["pull_totals"]):
            labels = (row["ghost"], row["model"], row["event"])
            for column, counter in self._pull_counters.items():
                exported = self._exported.get((column, *labels), 0.0)
                counter.labels(*labels).inc(max(row[column] - exported, 0))
                self._exported[column, *labels] = max(row[column], exported)

    async def _refresh_costs(self, ledger: Ledger) -> None:
        midnight, _ = self._budgets.day_of(datetime.now(UTC))
        rows = await ledger.fetch(costs.SQL["read_today"], midnight)
        self._cost.clear()
        self._unpriced.clear()
        self._guessed.clear()
        for row in rows:
            if row["cost"]:  # zero may mean that the agent reports none
                self._cost.labels(row["ghost"]).set(round(row["cost"], 6))
            self._unpriced.labels(row["ghost"]).set(row["unpriced"])
            self._guessed.labels(row["ghost"]).set(row["guessed"])

    async def _refresh_budgets(self, ledger: Ledger) -> None:
        async with ledger.connection() as connection:
            accounts = await list_budgets(connection, self._budgets)
        ratios: dict[tuple[str, str, str], float] = {}
        for account, measure in product(accounts, MEASURES):
            limit = account["limit"][measure]
            if limit is None:
                continue
            # A sender's name must not be a label. A share is named "AGENT PAYER".
            agent = "" if account["scope"] == Scope.SENDER else account["name"].split()[0]
            labels = (account["scope"], agent, measure)
            ratio = account["used"][measure] / limit if limit else 1.0
            ratios[labels] = max(ratio, ratios.get(labels, 0.0))
        self._budget_used.clear()
        for labels, ratio in ratios.items():
            self._budget_used.labels(*labels).set(ratio)
