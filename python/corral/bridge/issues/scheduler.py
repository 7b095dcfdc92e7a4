"""Give waiting issue tasks their jobs while their agent has room, and settle the finished ones.

A job is committed together with its task's start. Several schedulers may run at once.
"""

import asyncio
import contextlib
from collections.abc import Callable, Collection
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any, Final

from corral.bridge import crashpoints, periodic, ports
from corral.bridge.budgets import Scope
from corral.bridge.connection import Connection
from corral.bridge.domain import Limits, Origin
from corral.bridge.issues import endings
from corral.bridge.issues.chat_notices import add_notice
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.issue_tasks import blockers, issue_texts, issues
from corral.bridge.ledger.issue_tasks.issue_runs import SQL, read_load
from corral.bridge.ledger.issue_tasks.issues import Ending, IssueTask
from corral.bridge.ledger.queue import unprompted
from corral.bridge.ledger.queue.unprompted import UnpromptedJob, Verdict
from corral.bridge.ledger.spending import budgets
from corral.core.crashpoints import crashpoint

INTERVAL_S: Final = 1.0
RUNNING_INTERVAL_S: Final = 0.25  # a process is idle from a task's end until the next pass
PURGE_EVERY_S: Final = 3600.0
CARD_TIMEOUT_S: Final = 2.0
QUEUE_RETRY: Final = timedelta(seconds=2)


@dataclass(frozen=True, kw_only=True)
class IssueScheduler:
    """`ghosts` are the configured agents. `noticed` is called after a room notice is committed."""

    ledger: Ledger
    agents: ports.Agents
    ghosts: Collection[str]
    limits: Limits
    concurrency: int
    order_per_conversation: bool
    noticed: Callable[[], None]

    async def run(self, active: asyncio.Event) -> None:
        await asyncio.gather(
            periodic.repeat(self.tick, INTERVAL_S, active=active, pace=self.ledger.pace),
            periodic.repeat(self._purge, PURGE_EVERY_S, active=active),
        )

    async def _purge(self) -> None:
        await self.ledger.execute(SQL["purge"])

    async def tick(self) -> float | None:
        """Advance each agent's tasks, and return the time until the next pass if it is sooner."""
        rows = await self.ledger.fetch(SQL["peek"], endings.WAIT_MAX)
        passes = [periodic.run_and_log_errors(partial(self._advance, row)) for row in rows]
        await asyncio.gather(*passes)
        return RUNNING_INTERVAL_S if any(row["has_running"] for row in rows) else None

    async def _advance(self, backlog: Any) -> None:
        ghost = backlog["ghost"]
        if backlog["needs_settling"]:
            async with unprompted.open_locked(self.ledger) as connection:
                await endings.settle_tasks(connection, ghost, self.limits.budgets.time_zone)
                crashpoint(crashpoints.ISSUE_END_WRITTEN)
            crashpoint(crashpoints.ISSUE_ENDED)
            self.noticed()
        if not backlog["has_due"]:
            return
        processes = await self._read_processes(ghost)
        while processes and await self._start_next(ghost, processes):
            pass

    async def _read_processes(self, ghost: str) -> int:
        """Return 0 while the agent is offline. If it can take no task, each job says so."""
        if ghost not in self.ghosts:
            return 1
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CARD_TIMEOUT_S):
                card = await self.agents.card(ghost)
            if isinstance(card, ports.Card):
                return max(1, min(card.issue_processes, self.concurrency))
        return 0

    async def _start_next(self, ghost: str, processes: int) -> bool:
        """Start one task, or hold it back. Return False if none may start."""
        async with self.ledger.connection() as connection:  # most passes need no lock
            if await self._find_next(connection, ghost, processes) is None:
                return False
        async with unprompted.open_locked(self.ledger) as connection:
            task = await self._find_next(connection, ghost, processes)
            if task is None:
                return False
            verdicts = await self._admit(connection, task)
            crashpoint(crashpoints.ISSUE_START_WRITTEN)
        crashpoint(crashpoints.ISSUE_STARTED)
        unprompted.log_verdicts(verdicts)
        self.noticed()
        return True

    async def _find_next(
        self, connection: Connection, ghost: str, processes: int
    ) -> IssueTask | None:
        load = await read_load(connection, ghost)
        one_at_a_time = not self.order_per_conversation
        if not load.has_room(processes, one_at_a_time=one_at_a_time):
            return None
        row = await connection.fetchrow(SQL["next"], ghost, one_at_a_time)
        return IssueTask.of(row) if row else None

    async def _admit(self, connection: Connection, task: IssueTask) -> list[Verdict]:
        if await blockers.has_rival(connection, task):
            await issues.end_waiting(connection, [task.task_id], Ending.TAKEN)
            await add_notice(
                connection, [task], f"taken {task.task_id}", issue_texts.format_taken(task)
            )
            return []
        job = _build_job(task)
        limits = self.limits.budgets
        if limits.limit(*Scope):
            spending = await budgets.read_spending(connection, limits)
            if spending.find_exhausted(job.accounts):
                await self._wait_for_budget(connection, task)
                return []
        [verdict] = await unprompted.admit(connection, [job], self.limits, has_lock=True)
        if verdict.stored or verdict.duplicate:
            await connection.execute(SQL["start"], task.task_id, job.job_id)
        else:
            await connection.execute(SQL["wait_for_queue"], task.ghost, task.room_id, QUEUE_RETRY)
        return [verdict]

    async def _wait_for_budget(self, connection: Connection, task: IssueTask) -> None:
        """Hold a task back. A paused one has had its notice."""
        limits = self.limits.budgets
        now = datetime.now(UTC)
        if task.is_paused:
            _, reset = limits.day_of(now)
            await connection.execute(SQL["extend_pause"], task.task_id, endings.BUDGET_RETRY, reset)
        else:
            await endings.wait_for_budget(connection, task, limits.describe_reset(now))


def _build_job(task: IssueTask) -> UnpromptedJob:
    return UnpromptedJob(
        origin=Origin.LABEL if task.by_label else Origin.ISSUE,
        name=str(task.number),
        key=f"{task.task_id}:{task.starts}",
        room_id=task.room_id,
        ghost=task.ghost,
        prompt=issue_texts.format_prompt(task, is_retry=False),
        owner=task.owner,
        thread_root=task.thread_root,
        context_key=task.context_key,
        context_id=task.context_id,
        plain=task.plain,
    )
