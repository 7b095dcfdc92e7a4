"""Send a backlog's summary once it is idle, and its pull requests have settled.

`summary_rules` has the rules. A summary is committed together with its tasks' marks, and its id is
derived from those. Several processes may run this at once.
"""

import asyncio
import time
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field, replace
from datetime import timedelta
from functools import partial
from typing import Any, Final

from corral.bridge import crashpoints, periodic
from corral.bridge.a2a.queries import Queries
from corral.bridge.connection import Connection
from corral.bridge.issues import lists, summary_rules
from corral.bridge.issues.chat_notices import add_notice
from corral.bridge.ledger.background import Conversation
from corral.bridge.ledger.issue_tasks import forge_facts, overview, pull_checks
from corral.bridge.ledger.issue_tasks.backlogs import SQL, Backlog, list_backlogs
from corral.bridge.ledger.issue_tasks.forge_facts import NO_FACTS
from corral.bridge.ledger.issue_tasks.issues import IssueTask, IssueTaskState
from corral.bridge.ledger.queue import unprompted
from corral.core.crashpoints import crashpoint
from corral.core.ids import new_uuid
from corral.core.wire.work import Action, Query

INTERVAL_S: Final = 1.0
WORK_POLL_S: Final = 15.0
SILENCE_MAX: Final = timedelta(minutes=2)  # of an agent that is asked for background work


@dataclass(frozen=True)
class Summaries:
    """`ghosts` are the configured agents. Set `wake` after a task has ended.

    `noticed` is called after a notice, or the need to search for a pull request, is committed.
    """

    queries: Queries
    ghosts: Collection[str]
    time_zone: str
    noticed: Callable[[], None]
    wake: asyncio.Event = field(default_factory=asyncio.Event)
    _next_query_s: dict[str, float] = field(default_factory=dict)  # by a backlog's first task

    async def run(self, active: asyncio.Event) -> None:
        pace = self.queries.ledger.pace
        await periodic.repeat(self.tick, INTERVAL_S, active=active, wake=self.wake, pace=pace)

    async def tick(self) -> None:
        now_s = time.monotonic()
        for key in [key for key, due_s in self._next_query_s.items() if due_s <= now_s]:
            del self._next_query_s[key]
        async with self.queries.ledger.connection() as connection:
            backlogs = await list_backlogs(connection)
        await asyncio.gather(
            *(periodic.run_and_log_errors(partial(self._advance, one)) for one in backlogs)
        )

    async def _advance(self, backlog: Backlog) -> None:
        ledger = self.queries.ledger
        has_changed = backlog.idle_for is None if backlog.is_idle else backlog.is_marked
        if has_changed:
            async with unprompted.open_locked(ledger) as connection:
                await connection.execute(SQL["mark_idle"], backlog.task_ids, backlog.is_idle)
        if not backlog.is_idle or backlog.task_ids[0] in self._next_query_s:
            return
        idle_for = backlog.idle_for or timedelta()
        rows = await ledger.fetch(SQL["read_tasks"], backlog.task_ids)
        tasks = list(map(IssueTask.of, rows))
        may_wait = idle_for < summary_rules.WAIT_MAX and bool(_list_news(rows))
        may_go_on = backlog.has_job or any(map(summary_rules.may_go_on, tasks))
        if may_wait and may_go_on and idle_for < summary_rules.GRACE:
            return
        if may_wait and (backlog.has_report or await self._has_busy_pull(rows, idle_for)):
            return
        if await self._watch_background_work(tasks, idle_for):
            self._next_query_s[backlog.task_ids[0]] = time.monotonic() + WORK_POLL_S
            if may_wait:
                return
        async with unprompted.open_locked(ledger) as connection:
            await self._summarise(connection, backlog, tasks)
            crashpoint(crashpoints.SUMMARY_WRITTEN)
        crashpoint(crashpoints.SUMMARY_COMMITTED)
        self.noticed()

    async def _has_busy_pull(self, rows: Sequence[Any], idle_for: timedelta) -> bool:
        """The pull request of a task that still waits has no news until that goes on."""
        rows = [row for row in rows if row["pull_number"] and row["state"] == IssueTaskState.ENDED]
        async with self.queries.ledger.connection() as connection:
            facts = await forge_facts.read_facts(connection, [row["task_id"] for row in rows])
        busy_agents = {
            row["ghost"]
            for row in rows
            if summary_rules.is_pull_busy(
                facts.get(row["task_id"], NO_FACTS), idle_for, is_followed=row["is_followed"]
            )
        }
        for ghost in busy_agents.intersection(self.ghosts):
            card = await self.queries.cards.find(ghost)
            if card is None or card.follows_pulls:
                return True
        return False

    async def _watch_background_work(self, tasks: Sequence[IssueTask], idle_for: timedelta) -> bool:
        """Store which tasks have work that may yet open a pull request, and say whether to wait.

        Work that has just ended counts, because its report may be on its way.
        """
        asked = []
        for task in filter(summary_rules.needs_work_query, tasks):
            card = await self.queries.cards.find(task.ghost) if task.ghost in self.ghosts else None
            if task.has_background_work or (card and card.has_background_work):
                asked.append(task)
        if not asked:
            return False
        conversations = [
            Conversation(task.ghost, task.context_id, task.task_id)
            for task in asked
            if task.ghost in self.ghosts
        ]
        query = Query(Action.LIST)
        report = await self.queries.ask(new_uuid(), query, conversations, tasks[0].owner)
        if report.silent and idle_for < SILENCE_MAX:
            return True
        working = [work.conversation.key for work in report.work]
        task_ids = [task.task_id for task in asked]
        async with unprompted.open_locked(self.queries.ledger) as connection:
            await connection.execute(SQL["record_background_work"], task_ids, working)
        return bool(working) or any(task.has_background_work for task in asked)

    async def _summarise(
        self, connection: Connection, seen: Backlog, seen_tasks: Sequence[IssueTask]
    ) -> None:
        """Do nothing if the backlog has changed since it was `seen`. Needs the intake lock."""
        for ghost in {task.ghost for task in seen_tasks}:
            await pull_checks.mark_due(connection, ghost)
        backlogs = await list_backlogs(connection)
        backlog = next((one for one in backlogs if one.task_ids == seen.task_ids), None)
        if backlog is None or not backlog.is_idle or backlog.idle_for is None:
            return
        rows = await connection.fetch(SQL["read_tasks"], backlog.task_ids)
        tasks = list(map(IssueTask.of, rows))
        if _list_results(tasks) != _list_results(seen_tasks):
            return
        if backlog.has_report and not seen.has_report:
            return
        final = [task.task_id for task in tasks if summary_rules.is_final(task)]
        news = _list_news(rows)
        await connection.execute(SQL["close"], backlog.task_ids, final)
        if not news:
            return
        now = rows[0]["now"]
        facts = await overview.read_facts(connection, tasks)
        text = lists.format_summary(overview.group_issues(facts, now, self.time_zone), now)
        subject = f"summary {news[0]['task_id']} {news[0]['summaries']}"
        await add_notice(connection, list(map(_address_task, rows)), subject, text, rings=True)


def _list_news(rows: Sequence[Any]) -> list[Any]:
    return [row for row in rows if summary_rules.is_news(IssueTask.of(row), row["summaries"])]


def _list_results(tasks: Sequence[IssueTask]) -> list[tuple[str, int | None, bool]]:
    return [(task.state, task.pull_number, task.may_open_pull) for task in tasks]


def _address_task(row: Any) -> IssueTask:
    """Return the task with the agent and the chat to which it was handed over."""
    task = replace(IssueTask.of(row), ghost=row["moved_from"] or row["ghost"])
    if row["first_room_id"] is None:
        return task
    return replace(task, room_id=row["first_room_id"], thread_root=row["first_thread_root"])
