"""What the forge has last said about issue tasks' pull requests and issues.

`issues.forge_watch` keeps these facts current, so reading them asks no agent and no forge.
"""

import functools
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any, Final, NamedTuple

from corral.bridge.connection import Connection
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.issue_tasks.issues import Ending, IssueTask
from corral.core import codec
from corral.core.sqlfiles import load_sql
from corral.core.wire.forge_facts import NUMBERS_MAX, Query, Report
from corral.core.wire.issues import Obstacle
from corral.core.wire.pulls import Lifecycle, PullFacts

SQL: Final = load_sql("corral.bridge", "sql/forge_facts.sql")
CONFIRMED_FOR: Final = timedelta(minutes=10)  # two of the bridge's queries
SILENT: Final = "the agent has not responded"
# After these, a task without a pull request is finished, whatever becomes of its issue.
_NEEDS_NOBODY: Final = (
    Ending.STOPPED,
    Ending.DROPPED,
    Ending.WITHDRAWN,
    Obstacle.UNLABELLED,
    Obstacle.CLOSED,
    Obstacle.HAS_PULL,
)


class FollowUp(StrEnum):
    """The state of a pull request's follow-up turn."""

    NONE = "none"
    DUE = "due"  # the runner is about to send one
    OPEN = "open"  # it runs, or waits to
    ASKS = "asks"  # it waits for a person's answer or approval


@dataclass(frozen=True, slots=True, kw_only=True)
class ForgeFacts:
    """The facts of one task."""

    pull: PullFacts | None = None  # None if the task has none, or that has not been read
    read_at: datetime | None = None  # of `pull`
    follow_up: FollowUp = FollowUp.NONE
    is_issue_closed: bool = False
    staleness: str = ""  # Corral's clause on why they may be outdated, to follow "because"


NO_FACTS: Final = ForgeFacts()


class WatchedTask(NamedTuple):
    task_id: str
    issue: int | None  # None if that issue's state does not matter for it
    pull_number: int | None
    ended_at: datetime | None  # so that a task that ends again is asked about again


class Watched(NamedTuple):
    """An agent's tasks in one project and repository whose facts can change."""

    query: Query
    tasks: Sequence[WatchedTask]
    owner: str  # of the newest


async def list_watched(ledger: Ledger, ghost: str) -> list[Watched]:
    """Beyond a query's limit, the oldest tasks are left out, and their facts become stale."""
    groups = defaultdict(list)
    for row in await ledger.fetch(SQL["list_watched"], ghost, _NEEDS_NOBODY):
        groups[row["project"], row["repository"]].append(row)
    return [_group_tasks(rows[:NUMBERS_MAX]) for rows in groups.values()]


def _group_tasks(rows: Sequence[Mapping[str, Any]]) -> Watched:
    tasks = [
        WatchedTask(
            task_id=row["task_id"],
            issue=row["number"] if row["watches_issue"] else None,
            pull_number=row["pull_number"],
            ended_at=row["ended_at"],
        )
        for row in rows
    ]
    query = Query(
        project=rows[0]["project"],
        repository=rows[0]["repository"],
        pulls=tuple(sorted({task.pull_number for task in tasks if task.pull_number})),
        issues=tuple(sorted({task.issue for task in tasks if task.issue})),
    )
    return Watched(query, tasks, rows[0]["owner"])


async def record(ledger: Ledger, watched: Watched, report: Report) -> None:
    """Store a report. What it has not read stays as it is, and so does a merge."""
    entries = {entry.number: entry for entry in report.pulls}
    is_closed = dict.fromkeys(report.open_issues, False) | dict.fromkeys(report.closed_issues, True)
    rows = []
    for task in watched.tasks:
        entry = entries.get(task.pull_number or 0)
        pull: tuple[object, ...] = (None, None, None, None)
        if entry and (facts := entry.facts):
            pull = (facts.pull or None, facts.lifecycle.value, codec.encode(facts), entry.age_s)
        staleness = entry.staleness if entry else report.issue_staleness
        rows.append(
            (task.task_id, task.pull_number, *pull, is_closed.get(task.issue or 0), staleness)
        )
    async with ledger.connection() as connection:
        await connection.executemany(SQL["record"], rows)


async def mark_silent(ledger: Ledger, watched: Watched) -> None:
    """Mark the facts as stale, because their agent gives no report."""
    await ledger.execute(SQL["mark_silent"], [task.task_id for task in watched.tasks], SILENT)


async def read_facts(connection: Connection, task_ids: Sequence[str]) -> dict[str, ForgeFacts]:
    """Return the facts by task. A task that is missing has `NO_FACTS`."""
    rows = await connection.fetch(SQL["read"], task_ids, CONFIRMED_FOR, _NEEDS_NOBODY)
    return {row["task_id"]: _parse_row(row) for row in rows}


async def find_tasks(
    connection: Connection, ghost: str, pulls: Sequence[str]
) -> dict[str, IssueTask]:
    """Return the task of each of an agent's pull requests that has one, by `PullFacts.pull`."""
    rows = await connection.fetch(SQL["find_tasks"], ghost, pulls)
    return {row["pull"]: IssueTask.of(row) for row in rows}


def _parse_row(row: Mapping[str, Any]) -> ForgeFacts:
    pull = _parse_pull(row["pull_facts"])
    follow_up = FollowUp.NONE
    if row["asks"] is not None:
        follow_up = FollowUp.ASKS if row["asks"] else FollowUp.OPEN
    elif pull and pull.is_turn_due and not row["is_stopped"]:
        follow_up = FollowUp.DUE
    is_merged = pull is not None and pull.lifecycle is Lifecycle.MERGED
    staleness = row["staleness"] or (SILENT if row["is_overdue"] else "")
    return ForgeFacts(
        pull=pull,
        read_at=row["pull_read_at"] if pull else None,
        follow_up=follow_up,
        is_issue_closed=row["is_issue_closed"],
        staleness=staleness if row["is_watched"] and not is_merged else "",
    )


@functools.lru_cache(maxsize=2048)  # a long list is mostly unchanged
def _parse_pull(text: str | None) -> PullFacts | None:
    return codec.convert_or_none(codec.parse(text), PullFacts)
