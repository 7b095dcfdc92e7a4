"""Read what `states.judge` needs for a set of tasks, and group them by their issue."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final

from corral.bridge.connection import Connection
from corral.bridge.ledger.issue_tasks import forge_facts, states
from corral.bridge.ledger.issue_tasks.forge_facts import NO_FACTS
from corral.bridge.ledger.issue_tasks.issues import Ending, IssueTask, IssueTaskState
from corral.bridge.ledger.issue_tasks.states import Cost, OpenJob, Status, TaskFacts
from corral.core.sqlfiles import load_sql
from corral.core.wire.issues import Obstacle, Outcome
from corral.core.wire.pulls import Lifecycle

SQL: Final = load_sql("corral.bridge", "sql/issue_lists.sql")
_NOTHING_TO_DO: Final = (Obstacle.HAS_PULL, Obstacle.CLOSED, Ending.TAKEN)


@dataclass(frozen=True, slots=True)
class Issue:
    """One issue's tasks. `current` speaks for it, and `others` are its further attempts."""

    current: TaskFacts
    status: Status
    others: Sequence[TaskFacts] = ()

    @property
    def cost(self) -> Cost | None:
        return states.add_costs(one.cost for one in (self.current, *self.others))


async def read_facts(connection: Connection, tasks: Sequence[IssueTask]) -> list[TaskFacts]:
    """Return each task's facts, in the same order. It takes four statements."""
    task_ids = [task.task_id for task in tasks]
    forge = await forge_facts.read_facts(connection, task_ids)
    rows = await connection.fetch(SQL["open_jobs"], task_ids)
    jobs = {row["issue"]: _parse_job(row) for row in rows}
    rows = await connection.fetch(SQL["costs"], task_ids)
    costs = {task_id: Cost(*cost) for task_id, *cost in rows}
    private = {row["task_id"] for row in await connection.fetch(SQL["before_guest"], task_ids)}
    return [
        TaskFacts(task, forge.get(key, NO_FACTS), jobs.get(key), costs.get(key), key in private)
        for key, task in zip(task_ids, tasks, strict=True)
    ]


def _parse_job(row: Mapping[str, Any]) -> OpenJob:
    return OpenJob(**{name: value for name, value in row.items() if name != "issue"})


def group_issues(facts: Iterable[TaskFacts], now: datetime, time_zone: str = "UTC") -> list[Issue]:
    """Return one entry for each issue, in the order of their first tasks."""
    attempts: dict[tuple[str, int], list[TaskFacts]] = {}
    for one in sorted(facts, key=lambda one: one.task.accepted_at):
        attempts.setdefault((one.task.repository, one.task.number), []).append(one)
    issues = []
    for tasks in attempts.values():
        current = _choose_attempt(tasks) if len(tasks) > 1 else tasks[0]
        others = [one for one in tasks if one is not current]
        issues.append(Issue(current, states.judge(current, now, time_zone), others))
    return issues


def _choose_attempt(attempts: Sequence[TaskFacts]) -> TaskFacts:
    """Return an open task, else the last if it asks, else one with an open pull request.

    The last is the latest that had something to do.
    """
    real = [a for a in attempts if a.task.pull_number or a.task.reason not in _NOTHING_TO_DO]
    last = (real or attempts)[-1]

    def rank(one: TaskFacts) -> tuple[bool, ...]:
        task, pull = one.task, one.forge.pull
        return (
            task.state != IssueTaskState.ENDED or one.job is not None,
            one is last and task.outcome == Outcome.ASKS,
            pull is not None and pull.lifecycle is Lifecycle.OPEN,
            one is last,
        )

    return max(reversed(attempts), key=rank)
