"""Turn due instants into jobs or recorded skips.

A job, its skips and notices, and the schedule's next instant are committed together. Plans are
made outside the transaction, and are dropped if their schedule has changed meanwhile.
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Final

from corral.bridge import crashpoints, periodic
from corral.bridge.chat import projects
from corral.bridge.connection import Connection
from corral.bridge.domain import Limits, Origin, Reason
from corral.bridge.ledger import restores
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.queue import unprompted
from corral.bridge.ledger.queue.unprompted import UnpromptedJob, Verdict
from corral.bridge.ledger.schedules import store, texts
from corral.bridge.ledger.schedules.schedule import (
    RETENTION,
    Schedule,
    ScheduleState,
    SkipReason,
    Step,
    plan_step,
)
from corral.bridge.ledger.schedules.store import SQL
from corral.bridge.scheduler.automatic_retries import AutomaticRetries
from corral.bridge.scheduler.waiting_runs import WaitingRuns
from corral.core import logs
from corral.core.crashpoints import crashpoint
from corral.core.metrics import Metrics

INTERVAL_S: Final = 1.0  # new schedules and ended runs are noticed this late at most
BATCH: Final = 128
QUEUE_RETRY: Final = timedelta(seconds=2)
UPKEEP_EVERY_S: Final = 60.0

_log = logs.get("bridge.schedules")


class Scheduler:
    """`noticed` is called after a room notice is committed. Several schedulers may run at once.

    `admit_retry` stores the job of a `!retry at TIME`, in a transaction of its own.
    """

    def __init__(
        self,
        ledger: Ledger,
        limits: Limits,
        metrics: Metrics,
        noticed: Callable[[], None],
        admit_retry: Callable[[Schedule], Awaitable[bool]] | None = None,
        *,
        order_per_conversation: bool = False,
        automatic_retries: AutomaticRetries | None = None,
    ) -> None:
        self._ledger = ledger
        self._noticed = noticed
        self._limits = limits
        self._admit_retry = admit_retry
        self._automatic_retries = automatic_retries
        self._waiting = WaitingRuns(ledger, order_per_conversation)
        self._report_at_s = 0.0
        self._upkeep_at_s = 0.0
        self._wake = asyncio.Event()
        self._stored = metrics.gauge("schedules", "Schedules, by state", ["state"])
        self._failing = metrics.gauge("schedules_failing", "Schedules that the bridge has paused")
        self._skips = metrics.counter("schedule_skips", "Due instants without a run", ["reason"])
        self._delay = metrics.histogram(
            "schedule_delay_seconds", "Time from a due instant to the admission of its run"
        )
        for reason in SkipReason:  # export zeros, or Prometheus would miss the first increase
            self._skips.labels(reason.value)

    async def run(self, active: asyncio.Event, declared: asyncio.Event) -> None:
        """Once `declared` is set, run while `active` is set, until cancelled."""
        await declared.wait()
        await periodic.repeat(self.tick, INTERVAL_S, active=active, wake=self._wake)

    async def tick(self) -> float:
        """Handle a batch of what is due, and return the time until the next tick."""
        due_in_s, ended, has_runs, has_retries = await self._ledger.fetchrow(SQL["peek"])
        if has_retries and self._automatic_retries:
            await self._automatic_retries.advance()
            self._noticed()
        if has_runs and time.monotonic() >= self._report_at_s:
            self._report_at_s = time.monotonic() + INTERVAL_S
            if await self._waiting.report():
                self._noticed()
        due_in_s = math.inf if due_in_s is None else due_in_s
        if ended or due_in_s <= 0:
            return await self._advance_due()
        if time.monotonic() >= self._upkeep_at_s and due_in_s >= INTERVAL_S / 2:
            await self._do_upkeep()
            return 0.0
        rest_s = self._ledger.pace.choose_delay_s(INTERVAL_S, self._wake)
        return min(due_in_s, rest_s, UPKEEP_EVERY_S)

    async def _advance_due(self) -> float:
        """Commit a batch of due schedules, and return the time until the next tick."""
        began_s = time.monotonic()
        rows = await self._ledger.fetch(SQL["due"], BATCH)
        if not rows:
            return 0.0
        now = rows[0]["now"]
        steps = await asyncio.to_thread(self._plan_steps, rows)  # a long outage has many instants
        crashpoint(crashpoints.SCHEDULE_DUE)
        retries = [step for step in steps if step.run_at and step.before.retry_job]
        await asyncio.gather(*map(self._start_retry, retries))
        has_skips = any(step.skips for step in steps)
        waiting = await self._waiting.list_schedule_ids() if has_skips else set()
        async with self._ledger.connection() as connection, connection.transaction():
            steps, verdicts = await self._admit(connection, steps)
            rows = [_build_row(step, now) for step in steps]
            await connection.executemany(SQL["advance"], rows)
            noticed = [await _write_reports(connection, step, waiting) for step in steps]
            crashpoint(crashpoints.SCHEDULE_WRITTEN)
        crashpoint(crashpoints.SCHEDULE_COMMITTED)
        unprompted.log_verdicts(verdicts)
        for step in steps:
            self._report(step, now + timedelta(seconds=time.monotonic() - began_s))
        if any(noticed):
            self._noticed()
        full = any(verdict.refusal is Reason.GLOBAL_QUEUE_FULL for verdict in verdicts)
        return INTERVAL_S if full else 0.0

    def _plan_steps(self, rows: Sequence[Any]) -> list[Step]:
        """A schedule that cannot be planned, as after its time zone is dropped, blocks no other."""
        steps = []
        for row in rows:
            schedule = Schedule.of(row)
            try:
                step = plan_step(
                    schedule,
                    row["now"],
                    self._limits.schedules,
                    running=row["running"],
                    outcome=row["job_reason"],
                    code=row["job_code"],
                )
            except (ValueError, OverflowError) as error:
                _log.error("internal error", schedule=schedule.schedule_id, **logs.fault(error))
                paused = replace(schedule, state=ScheduleState.PAUSED, reason="internal_error")
                step = Step(before=schedule, after=paused)
            steps.append(step)
        return steps

    async def _start_retry(self, step: Step) -> None:
        """The job's claim ends the schedule. After a refusal, the step does."""
        admit = self._admit_retry
        if admit is None or not await periodic.run_and_log_errors(partial(admit, step.before)):
            step.after = step.before  # it stays due
        step.run_at = None

    async def _admit(
        self, connection: Connection, steps: list[Step]
    ) -> tuple[list[Step], list[Verdict]]:
        """Return the steps that still apply. A run that does not fit in the queue stays due."""
        await unprompted.lock_intake(connection)
        schedule_ids = [step.before.schedule_id for step in steps]
        generations = [step.before.generation for step in steps]
        rows = await connection.fetch(SQL["lock_unchanged"], schedule_ids, generations)
        unchanged = {row["schedule_id"] for row in rows}
        steps = [step for step in steps if step.before.schedule_id in unchanged]
        runs = [(step, _build_job(step.before, step.run_at)) for step in steps if step.run_at]
        jobs = [job for _, job in runs]
        verdicts = await unprompted.admit(connection, jobs, self._limits) if jobs else []
        labels = []
        for (step, job), verdict in zip(runs, verdicts, strict=True):
            if verdict.stored:
                labels.append((job.job_id, texts.format_excerpt(step.before)))
                step.after = replace(step.after, open_job_id=job.job_id)
                continue
            if not verdict.duplicate:
                step.after = replace(
                    step.after, state=ScheduleState.ACTIVE, reason=None, next_at=step.run_at
                )
            step.run_at = None
        await connection.executemany(SQL["label_run"], labels)
        return steps, verdicts

    def _report(self, step: Step, now: datetime) -> None:
        name = step.after.schedule_id
        if step.run_at is not None:
            self._delay.observe((now - step.run_at).total_seconds())
        for skip in step.skips:
            self._skips.labels(skip.reason.value).inc(skip.instants)
            _log.info("runs skipped", schedule=name, runs=skip.instants, reason=skip.reason.value)
        if _pauses(step):
            _log.warning("schedule paused", schedule=name, reason=str(step.after.reason))
            self._upkeep_at_s = 0.0

    async def _do_upkeep(self) -> None:
        self._upkeep_at_s = time.monotonic() + UPKEEP_EVERY_S
        await self._ledger.execute(SQL["purge"], RETENTION)
        summary = await self._ledger.fetchrow(SQL["summary"], [])
        for state in (ScheduleState.ACTIVE, ScheduleState.PAUSED):
            self._stored.labels(state.value).set(summary[state.value])
        self._failing.set(len(summary["failing"]))


def _build_job(schedule: Schedule, instant: datetime) -> UnpromptedJob:
    prompt = texts.build_prompt(schedule)
    return UnpromptedJob(
        origin=Origin.SCHEDULE,
        name=schedule.schedule_id,
        key=f"{instant:%Y-%m-%dT%H:%M:%SZ}",
        room_id=schedule.room_id,
        ghost=schedule.ghost,
        prompt=prompt,
        owner=schedule.owner,
        thread_root=schedule.thread_root,
        context_key=schedule.context_key,
        isolated=projects.has_command(prompt),  # it must not move the room's conversation
        plain=schedule.plain,
        quiet=schedule.quiet,
    )


def _build_row(step: Step, now: datetime) -> tuple[Any, ...]:
    """The arguments of the statement `advance`."""
    after = step.after
    wake_at = None
    if after.state == ScheduleState.ACTIVE and after.next_at is not None:
        # An instant that is still due could not be admitted, and is tried again shortly.
        wake_at = after.next_at if after.next_at > now else now + QUEUE_RETRY
    return (
        after.schedule_id,
        after.state,
        after.reason,
        after.next_at,
        wake_at,
        after.open_job_id,
        after.failures,
        after.last_reason,
        step.run_at,
        sum(skip.instants for skip in step.skips),
        after.offline_job,
    )


def _pauses(step: Step) -> bool:
    return step.before.state != ScheduleState.PAUSED and step.after.state == ScheduleState.PAUSED


async def _write_reports(connection: Connection, step: Step, waiting: set[str]) -> bool:
    """Store the step's skips and notices. Return whether there is a notice."""
    schedule = step.after
    notices = []
    for skip in step.skips:
        await connection.execute(
            SQL["add_skip"],
            schedule.schedule_id,
            skip.first_at,
            skip.last_at,
            skip.instants,
            skip.reason,
        )
        is_missed = skip.reason is SkipReason.MISSED
        if not is_missed and (schedule.offline_job or schedule.schedule_id in waiting):
            continue  # the wait has its own notice
        subject = f"missed {skip.first_at}" if is_missed else f"skipped {skip.first_at.date()}"
        is_restored = await restores.precedes_restore(skip.first_at, connection)
        notices.append((subject, texts.format_missed(schedule, skip, is_restored=is_restored)))
    if _pauses(step):
        cause = step.before.open_job_id or step.before.generation
        notices.append((f"paused {cause}", texts.format_paused(schedule)))
    for subject, text in notices:
        await store.add_notice(
            connection, schedule, f"{schedule.schedule_id} {subject}", text, notify=True
        )
    return bool(notices)
