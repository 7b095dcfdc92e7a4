"""Have the forge asked what still blocks waiting tasks, and release those that nothing does.

A released task is an ordinary waiting one, and its start looks again. So it is also released if
its issue has closed, or if no look can ever succeed: its start then tells the owner why.
"""

import asyncio
import itertools
from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Final

from corral.bridge import crashpoints, periodic
from corral.bridge.connection import Connection
from corral.bridge.issues.chat_notices import add_notice, group_by_chat
from corral.bridge.issues.looks import IssueLooks
from corral.bridge.ledger.issue_tasks import blocker_texts, blockers, issues
from corral.bridge.ledger.issue_tasks.issues import IssueTask
from corral.bridge.ledger.queue import unprompted
from corral.core.crashpoints import crashpoint
from corral.core.wire.issue_looks import LookQuery
from corral.core.wire.issues import IssueState, Report

INTERVAL_S = 5.0
RETRY: Final = timedelta(seconds=30)
BATCH_MAX: Final = 10  # the runner reads them one by one


@dataclass(frozen=True)
class BlockerWatch:
    """`ghosts` are the configured agents. `noticed` is called after a notice may be committed."""

    looks: IssueLooks
    ghosts: Collection[str]
    noticed: Callable[[], None]

    async def run(self, active: asyncio.Event) -> None:
        pace = self.looks.queries.ledger.pace
        await periodic.repeat(self.tick, INTERVAL_S, active=active, pace=pace)

    async def tick(self) -> None:
        rows = await self.looks.queries.ledger.fetch(blockers.SQL["claim_due"], RETRY)
        groups = defaultdict(list)
        # Those that the budget has left unread come first.
        for row in sorted(rows, key=lambda row: row["blocked_at"] or row["accepted_at"]):
            task = IssueTask.of(row)
            groups[task.ghost, task.project, task.repository].append(task)
        await asyncio.gather(*map(self._look_at_project, groups.values()))

    async def _look_at_project(self, tasks: Sequence[IssueTask]) -> None:
        first = tasks[0]
        for batch in itertools.batched(tasks, BATCH_MAX, strict=False):
            report: Report | None = Report(refusal="no such agent")
            if first.ghost in self.ghosts:
                numbers = dict.fromkeys((task.number for task in batch), ())
                query = LookQuery(first.project, first.repository, numbers, is_poll=True)
                report = await self.looks.look(first.ghost, first.owner, query)
            if report is None or not (report.entries or report.refusal):
                return
            async with unprompted.open_locked(self.looks.queries.ledger) as connection:
                await _apply_report(connection, batch, report)
                crashpoint(crashpoints.ISSUE_LOOK_WRITTEN)
            crashpoint(crashpoints.ISSUE_LOOKED)
            self.noticed()


async def _apply_report(connection: Connection, batch: Sequence[IssueTask], report: Report) -> None:
    entries = {entry.number: entry for entry in report.entries}
    new_in_cycle = []
    for asked in batch:
        task = await issues.read_task(connection, asked.task_id)
        if task is None or not task.is_blocked:  # a person has stopped or released it meanwhile
            continue
        entry = entries.get(task.number)
        if entry and entry.blockers:
            updated = await blockers.record(connection, task, entry)
            if updated.is_in_cycle and not task.is_in_cycle:
                new_in_cycle.append(updated)
        elif report.refusal or (entry and entry.state is not IssueState.UNKNOWN):
            await blockers.release(connection, task)
    for tasks in group_by_chat(new_in_cycle):
        await announce_wait(connection, tasks, "cycle")


async def announce_wait(connection: Connection, tasks: Sequence[IssueTask], cause: str) -> None:
    """Tell the owner for what tasks of one chat wait. Only a cycle needs a person."""
    subject = f"blocked {cause} {tasks[0].task_id} {tasks[0].starts}"
    rings = any(task.is_in_cycle for task in tasks)
    await add_notice(connection, tasks, subject, blocker_texts.format_notice(tasks), rings=rings)
