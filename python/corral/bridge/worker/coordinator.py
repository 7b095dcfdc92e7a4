"""Claim jobs, renew leases and purge expired rows.

A claim is one transaction: it takes an advisory lock, counts the slots that all workers' jobs
have, and leases the jobs that are due.
"""

import asyncio
import contextlib
import functools
import random
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Final

from corral.bridge import crashpoints, periodic, ports
from corral.bridge.budgets import Scope
from corral.bridge.domain import LIMITED_MAX_S
from corral.bridge.errors import LedgerError
from corral.bridge.ledger.database import IDLE_IN_TRANSACTION_S, Ledger
from corral.bridge.ledger.operators.metrics import JobMetrics
from corral.bridge.ledger.queue.lease import LeasedJob
from corral.bridge.ledger.spending import budgets, costs
from corral.bridge.ledger.worker_lock import SQL, Session, find_dead_workers
from corral.bridge.webhooks.store import SQL as WEBHOOK_SQL
from corral.bridge.worker import dispatch, slots
from corral.bridge.worker.denials import DenialNotices
from corral.bridge.worker.job.cancellations import OwedCancellations
from corral.bridge.worker.job.context import AuthBackoff, JobRun, Policy
from corral.bridge.worker.job.homeserver import Homeserver
from corral.core import logs
from corral.core.crashpoints import crashpoint
from corral.core.sqlfiles import load_sql

HAS_WORK: Final = load_sql("corral.bridge", "sql/health.sql")["has_work"]
IDLE_METRICS_EVERY_S: Final = 15.0
PURGE_EVERY_S: Final = 600.0
METRICS_EVERY_S: Final = 5.0
PURGE_BATCH: Final = 1_000
CLOCK_SLACK: Final = timedelta(seconds=1)
CANCEL_GRACE_S: Final = 5.0  # time for a cancelled job to roll back
# How long a write is retried in a database outage. Fencing makes it safe after the lease expires.
WRITE_TIMEOUT_S: Final = 3_600.0
FIRST_LEASE: Final = 2  # a job's generation starts at 1, and each claim increments it

_log = logs.get("bridge.coordinator")


@dataclass(slots=True)
class RunningJob:
    """A running job. `expires` is when its lease ends, on the event loop's clock."""

    held: LeasedJob
    task: asyncio.Task[bool]
    expires: float


@dataclass(frozen=True, slots=True)
class Clients:
    """The clients that a job needs besides the ledger."""

    agents: ports.Agents
    rooms: ports.Rooms
    contents: ports.Contents
    homeserver: Homeserver


class Coordinator:
    """One process's worker. `concurrency` limits its jobs, and the slots of all workers."""

    def __init__(
        self,
        ledger: Ledger,
        session_of: Callable[[Callable[[str], None]], Session],
        sides: Clients,
        policy: Policy,
        *,
        concurrency: int = 16,
        claim_interval_s: float = 1.0,
        retention_h: float = 24.0,
        rng: random.Random | None = None,
        counts: JobMetrics | None = None,
    ) -> None:
        self.pauses = AuthBackoff()
        self.session = session_of(self._on_work)
        self._ledger = ledger
        self._counts = counts
        self._clients = sides
        self._policy = policy
        self._denials = DenialNotices(
            ledger, sides.rooms, sides.contents, sides.homeserver, policy, self.pauses
        )
        self._cancellations = OwedCancellations(ledger, sides.agents, policy)
        self._claim_sql = SQL["claim"]
        if policy.order_per_conversation:
            older = "older.seq < head.seq"
            same = SQL["same_conversation"].rstrip("; \n")
            self._claim_sql = self._claim_sql.replace(older, f"{older} AND\n{same}")
        self._concurrency = concurrency
        self._interval_s = claim_interval_s
        self._retention = timedelta(hours=retention_h)
        self._rng = rng or random.Random()
        self._running: dict[str, RunningJob] = {}
        self._woken = asyncio.Event()
        self._draining = False
        self._claiming = asyncio.Lock()
        self._may_hold_stray_leases = False  # we may hold leases on jobs that we are not running

    @property
    def running(self) -> int:
        return len(self._running)

    async def run(self) -> None:
        """Run until cancelled. Call `drain` first for a graceful shutdown."""
        pace = self._ledger.pace
        async with asyncio.TaskGroup() as group:
            group.create_task(self.session.run())
            group.create_task(pace.watch(self._has_work, self._interval_s))
            group.create_task(self._claim_loop())
            group.create_task(self._lease_loop())
            for check in (
                self._take_over_dead_workers,
                self._correct_clock_jump,
                self._post_notices,
                self._send_cancellations,
                self._enforce_budgets,
            ):
                group.create_task(periodic.repeat(check, self._interval_s, pace=pace))
            group.create_task(periodic.repeat(self._purge_expired, PURGE_EVERY_S))
            if self._counts is not None:
                refresh = functools.partial(self._refresh_metrics, self._counts)
                group.create_task(periodic.repeat(refresh, METRICS_EVERY_S))

    async def drain(self, timeout_s: float) -> None:
        """Stop claiming, wait for running jobs, and release those without a call in flight."""
        self._draining = True
        # A claim in flight could start a job, or lease one again before it is released below.
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CANCEL_GRACE_S), self._claiming:
                pass
        tasks = {running.task for running in self._running.values()}
        if tasks:
            await asyncio.wait(tasks, timeout=timeout_s)
        await asyncio.gather(*map(self._stop_and_release, list(self._running.values())))

    async def _stop_and_release(self, running: RunningJob) -> None:
        """Stop a job between two writes, so that its state is known."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CANCEL_GRACE_S):
                await running.held.wait_for_write()
        if running.task.done():
            return
        may_release = not running.held.job.call_open and not running.held.writing
        running.task.cancel()
        await asyncio.wait({running.task}, timeout=CANCEL_GRACE_S)
        if may_release and running.task.done():
            with contextlib.suppress(Exception):
                await running.held.release(0.0)

    # ---- claims

    async def _refresh_metrics(self, counts: JobMetrics) -> float | None:
        await counts.refresh(self._ledger)
        return IDLE_METRICS_EVERY_S if self._ledger.pace.is_idle else None

    async def _has_work(self) -> bool:
        return bool(await self._ledger.fetchval(HAS_WORK))

    def _on_work(self, job_id: str) -> None:
        running = self._running.get(job_id)
        if running is not None:
            running.held.wake.set()
        elif len(self._running) < self._concurrency:  # otherwise `_on_job_done` wakes the claims
            self._woken.set()

    async def _claim_loop(self) -> None:
        is_first = True
        while True:
            delay_s = self._ledger.pace.choose_delay_s(self._interval_s, self._woken)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(delay_s):
                    await self._woken.wait()
            if self._woken.is_set():  # may be set even if the wait timed out
                crashpoint(crashpoints.CLAIMING)
            self._woken.clear()
            if is_first and self.session.may_claim:
                is_first = False  # after a restart, interrupted jobs go before new ones
                await periodic.run_and_log_errors(self._take_over_dead_workers)
            if self._draining or not self.session.may_claim:
                continue
            try:
                async with self._claiming:
                    await self._claim_jobs()
            except LedgerError as error:
                self._may_hold_stray_leases = True
                _log.warning("cannot claim jobs: database unavailable", code=error.code)

    async def _claim_jobs(self) -> None:
        """Lease as many due jobs as there is capacity for, and start them in admission order."""
        paused = self.pauses.paused_peers()
        free = self._concurrency - len(self._running)
        if free <= 0 or AuthBackoff.MATRIX in paused:
            return
        lease = timedelta(seconds=self._policy.lease_s)
        # Taken before the claim, so that we never count on more time than the ledger grants.
        expires = asyncio.get_running_loop().time() + self._policy.lease_s
        async with self._ledger.connection() as connection:
            await connection.execute(SQL["begin_claim"])
            if self._may_hold_stray_leases:
                await connection.execute(SQL["disown"], self.session.worker_id, list(self._running))
            usage = await slots.read_usage(connection, paused)
            limits = slots.compute_limits(
                usage, self._policy.agents, self._concurrency, self._policy.agent_concurrency
            )
            blocked = await slots.list_blocked_jobs(connection, limits)
            batch = min(free, limits.jobs_max)
            skipped_agents = [*paused, *limits.without_lease]
            skipped_jobs = [*self._running, *blocked]
            rows = await connection.fetch(
                self._claim_sql,
                self.session.worker_id,
                lease,
                batch,
                self._concurrency,
                skipped_agents,
                skipped_jobs,
            )
            await connection.execute(SQL["commit"])
        self._may_hold_stray_leases = False
        if len(rows) == batch and batch < free:  # the slots cut this claim short: more may be due
            self._woken.set()
        if rows:
            crashpoint(crashpoints.CLAIMED)
        for row in rows:
            if self._counts is not None and row["recovered"]:
                self._counts.count_recovery()
        for row in sorted(rows, key=lambda row: int(row["seq"])):
            self._start_job(row, expires, has_slot=row["ghost"] not in limits.without_slot)

    def _start_job(self, row: Any, expires: float, *, has_slot: bool) -> None:
        count = self._counts.count_transition if self._counts else lambda _before, _job: None
        lease = LeasedJob(self._ledger, self.session.worker_id, row, WRITE_TIMEOUT_S, count)
        clients = self._clients
        job_id = lease.job.job_id
        run = JobRun(
            lease=lease,
            agents=clients.agents,
            rooms=clients.rooms,
            contents=clients.contents,
            policy=self._policy,
            pauses=self.pauses,
            rng=self._rng,
            homeserver=clients.homeserver,
            has_slot=has_slot,
            sent_txn_ids=set() if lease.job.generation == FIRST_LEASE else None,
        )
        task = asyncio.get_running_loop().create_task(dispatch.run_job(run), name=job_id)
        self._running[job_id] = RunningJob(lease, task, expires)
        task.add_done_callback(lambda _: self._on_job_done(job_id))

    def _on_job_done(self, job_id: str) -> None:
        done = self._running.pop(job_id, None)
        # An interrupted job may still be leased to us. The next claim expires that lease.
        if done is None or done.task.cancelled() or done.task.result():
            self._may_hold_stray_leases = True
        self._woken.set()

    # ---- leases

    async def _lease_loop(self) -> None:
        """Renew leases after a third of their duration, and cancel jobs whose lease expired."""
        loop = asyncio.get_running_loop()
        third = self._policy.lease_s / 3
        while True:
            await asyncio.sleep(min(third, 1.0))
            due = [
                running
                for running in self._running.values()
                if running.expires - loop.time() < 2 * third
            ]
            if due:
                try:
                    await self._renew_leases(due)
                except LedgerError as error:
                    _log.warning("cannot renew leases: database unavailable", code=error.code)
            for running in list(self._running.values()):
                # A job that is waiting for the database keeps running: its writes are fenced.
                if running.expires <= loop.time() and not running.held.busy:
                    running.task.cancel()

    async def _renew_leases(self, due: list[RunningJob]) -> None:
        lease_s = self._policy.lease_s
        expires = asyncio.get_running_loop().time() + lease_s
        names = [running.held.job.job_id for running in due]
        rows = await self._ledger.fetch(
            SQL["renew"], self.session.worker_id, timedelta(seconds=lease_s), names
        )
        kept = {row["job_id"] for row in rows}
        for running in due:
            if running.held.job.job_id in kept:
                running.expires = expires

    async def _take_over_dead_workers(self) -> None:
        """Expire dead workers' leases where that is safe, and terminate stalled connections."""
        if not self.session.alive.is_set():
            return
        rows = await self._ledger.fetch(SQL["workers"], self.session.worker_id)
        if not rows:
            return
        stalled_after = timedelta(seconds=IDLE_IN_TRANSACTION_S)
        if await self._ledger.fetch(SQL["terminate_stalled"], stalled_after):
            _log.warning("terminated a stalled database connection")
        ended, gone = await asyncio.to_thread(find_dead_workers, rows)
        if not ended:
            return
        taken = await self._ledger.fetch(SQL["take_over"], ended, gone)
        await self._ledger.execute(SQL["purge_workers"], ended)
        if taken:
            _log.info("job taken over", jobs=len(taken), workers=len(ended))
            self._woken.set()

    async def _correct_clock_jump(self) -> None:
        """Correct due times and leases after the database's clock has gone back."""
        moved = await self._ledger.fetch(
            SQL["clock_went_back"],
            timedelta(seconds=self._policy.retry_max_s) + CLOCK_SLACK,
            timedelta(seconds=LIMITED_MAX_S) + CLOCK_SLACK,
            timedelta(seconds=self._policy.lease_s) + CLOCK_SLACK,
        )
        if moved:
            _log.warning("the database's clock went back", jobs=len(moved))
            self._woken.set()

    # ---- denial notices, owed cancellations, budgets and retention

    async def _post_notices(self) -> None:
        if not self._draining:
            await self._denials.post_due()

    async def _send_cancellations(self) -> None:
        if not self._draining:
            await self._cancellations.send_due()

    async def _enforce_budgets(self) -> None:
        limits = self._policy.limits.budgets
        if limits.limit(*Scope):
            async with self._ledger.connection() as connection:
                await costs.enforce_budgets(connection, limits)

    async def _purge_expired(self) -> None:
        for name in ("purge_jobs", "purge_transactions"):
            purged = PURGE_BATCH
            while purged == PURGE_BATCH:
                purged = len(await self._ledger.fetch(SQL[name], self._retention, PURGE_BATCH))
        await self._ledger.execute(SQL["purge_markers"])
        await self._ledger.execute(budgets.SQL["purge"])
        await self._ledger.execute(costs.SQL["purge"])
        await self._ledger.execute(WEBHOOK_SQL["purge"], self._retention)
