"""Issue tasks as the operator sees them: one row for each, in the state that `!issues` reports.

A task's title and its agent's lines are content, so no row has them.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final

from corral.bridge.domain import Reason
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.issue_tasks import issue_texts, overview, pause_texts, states
from corral.bridge.ledger.issue_tasks.issues import Ending, IssueTask, IssueTaskState
from corral.bridge.ledger.issue_tasks.states import Section, Status, TaskFacts
from corral.core.diagnosis.listing import IssueStatus, Query, State
from corral.core.sqlfiles import load_sql
from corral.core.wire.issues import Obstacle

SQL: Final = load_sql("corral.bridge", "sql/listing.sql")
# The fields in which a search looks for its text.
_NAMES: Final = ("agent", "sender", "room", "room_name", "state", "reason")
# A row's `state` is in the words of every request. These stand in for that of the task's job.
_REQUEST_STATES: Final[Mapping[str | None, State]] = {
    Reason.ANSWERED: State.ANSWERED,
    **dict.fromkeys(Obstacle, State.SKIPPED),
    **dict.fromkeys((Ending.WITHDRAWN, Ending.EXPIRED, Ending.TAKEN), State.SKIPPED),
    **dict.fromkeys((Ending.STOPPED, Ending.DROPPED), State.CANCELLED),
}

Row = dict[str, Any]


@dataclass(frozen=True, slots=True)
class JudgedTask:
    """`record` is its row of `bridge_issues`. If it is not current, another attempt is."""

    record: Mapping[str, Any]
    facts: TaskFacts
    status: Status
    is_current: bool


async def judge_tasks(ledger: Ledger, time_zone: str = "UTC") -> list[JudgedTask]:
    """Return every task that the ledger keeps, newest first."""
    async with ledger.connection() as connection:
        records = await connection.fetch(SQL["tasks"])
        if not records:
            return []
        facts = await overview.read_facts(connection, list(map(IssueTask.of, records)))
    now = datetime.now(UTC)
    rooms = defaultdict(list)
    for one in facts:
        rooms[one.task.room_id].append(one)
    current = {
        issue.current.task.task_id
        for of_room in rooms.values()
        for issue in overview.group_issues(of_room, now)
    }
    return [
        JudgedTask(record, one, states.judge(one, now, time_zone), one.task.task_id in current)
        for record, one in zip(records, facts, strict=True)
    ]


def describe_status(judged: JudgedTask) -> IssueStatus:
    task, forge = judged.facts.task, judged.facts.forge
    state, text = judged.status
    if task.stopped_by and task.reason == Ending.STOPPED:
        by = f"stopped by {task.stopped_by}"
        text = by if state is states.State.STOPPED else f"{text}; it was {by}"
    if forge.staleness:
        text = f"{text}; that may be outdated, because {forge.staleness}"
    label = state if state.section is Section.FINISHED else state.section
    url = (forge.pull and forge.pull.url) or task.pull_url or ""
    return IssueStatus(
        task_id=task.task_id,
        number=task.number,
        state=state,
        section=state.section,
        label=label.replace("_", " ") if judged.is_current else "earlier attempt",
        text=text,
        remedy=pause_texts.REMEDIES.get(task.wait_cause or "")
        if state is states.State.HELD
        else None,
        is_current=judged.is_current,
        pull_number=task.pull_number,
        pull_url=url if issue_texts.URL.fullmatch(url) else None,
    )


def build_row(judged: JudgedTask, job: Row | None, query: Query) -> Row:
    """`job` is the row of the task's latest start, if the ledger still has one."""
    task, cost, record = judged.facts.task, judged.facts.cost, judged.record
    issue = describe_status(judged)
    row: Row = {
        "id": task.task_id,
        "state": State.QUEUED if record["ended_ms"] is None else State.FAILED,
        "reason": task.reason or task.own_wait or task.wait_cause or task.state,
        **dict.fromkeys(("event_id", "task_id", "expires_ms", "cause", "unresolved")),
    }
    if job and (job["unresolved"] or task.state != IssueTaskState.WAITING):
        row |= job
    if task.state == IssueTaskState.ENDED and not row["unresolved"]:
        row["state"] = _REQUEST_STATES.get(task.reason, row["state"])
    needs_operator = row["unresolved"] or (
        row["state"] in (State.STUCK, State.HELD) and row["attention"]
    )
    needs_owner = judged.is_current and issue["section"] == Section.NEEDS_YOU
    is_dismissed = f"{task.task_id} {issue['state']}" in query.dismissed
    return row | {
        **{name: record[name] for name in ("at_ms", "ended_ms", "room_name")},
        "cost": cost and round(cost.amount, 6),
        "has_unpriced": cost and cost.has_unpriced,
        "is_guess": cost and cost.is_guess,
        "position": record["seq"],
        "origin": "issue",
        "origin_name": str(task.number),
        "sender": task.owner,
        "room": task.room_id,
        "agent": task.ghost,
        "attention": bool(needs_operator or (needs_owner and not is_dismissed)),
        "issue": issue,
    }


def is_match(row: Row, query: Query) -> bool:
    """Apply the filters as the statement `matching` does for jobs."""
    return all(_test_filters(row, query))


def _test_filters(row: Row, query: Query) -> Iterator[bool]:
    yield query.since_ms <= row["at_ms"] <= query.until_ms
    yield row["attention"] or not query.attention
    yield query.state in (None, row["state"]) and query.sender in (None, row["sender"])
    if query.room is not None:
        yield query.room == row["room"] or query.room.lower() == (row["room_name"] or "").lower()
    if query.agent is not None:
        yield row["agent"] in (query.agent, query.agent.lstrip("@").partition(":")[0].lower())
    issue = row["issue"]
    if query.search in (None, row["id"], row["task_id"], issue["task_id"]):
        return
    if query.number is not None:
        yield query.number in (issue["number"], issue["pull_number"])
    else:
        names = ("issue", issue["label"], issue["text"], *(row[name] or "" for name in _NAMES))
        yield any((query.search or "").lower() in name.lower() for name in names)
