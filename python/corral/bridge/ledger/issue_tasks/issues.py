"""Accept and end issue tasks. Each is a row of `bridge_issues`; a job only carries it out.

    accept ─▶ waiting ─▶ running ─▶ ended
                │  ▲        │         │
                │  └────────┘         └─▶ running, by a person's `!retry`
                └─▶ ended: stopped, withdrawn or expired

`issues.scheduler` starts a task, and ends it once it has no open job. One whose start has done no
work waits again. So does one whose turn a budget has stopped: it is *paused*, and its next start
continues its conversation. An agent has at most one open task for an issue.

A change of state needs the intake lock (`unprompted.open_locked`), which orders stops and starts.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields
from datetime import datetime
from enum import StrEnum
from typing import Any, Final, NamedTuple

from corral.bridge import ids
from corral.bridge.connection import Connection
from corral.bridge.context_keys import Task, TaskKind, add_branch
from corral.core.ids import hex_id
from corral.core.sqlfiles import load_sql
from corral.core.text import storable
from corral.core.wire.issues import DEFAULT_MODEL, Model

SQL: Final = load_sql("corral.bridge", "sql/issues.sql")
WAITING_MAX: Final = 200  # for each agent
BLOCKER: Final = "blocker"  # an `own_wait`


class IssueTaskState(StrEnum):
    WAITING = "waiting"
    RUNNING = "running"
    ENDED = "ended"


class Ending(StrEnum):
    """A task's `reason`, besides an `Obstacle`, a failure's `Kind` and its job's `Reason`."""

    STOPPED = "stopped"
    WITHDRAWN = "withdrawn"  # its label was removed while it waited
    DROPPED = "dropped"  # `!drop` has deleted its clones since it ended
    EXPIRED = "expired"  # it has waited for a week
    TAKEN = "taken"  # another agent has begun its issue while it waited
    KEPT_FAILING = "kept_failing"  # its starts have failed while other tasks worked


ENDED_BY_PERSON: Final = (Ending.STOPPED, Ending.DROPPED, Ending.WITHDRAWN)


@dataclass(frozen=True, slots=True, kw_only=True)
class IssueTask:
    """A row of `bridge_issues`."""

    task_id: str
    accepted_at: datetime
    ghost: str
    project: str
    repository: str
    number: int
    title: str
    digest: str
    handed_over_s: int
    by_label: bool
    instructions: str | None
    model: str
    model_name: str
    moved_from: str | None
    mode_limit: str
    label: str
    owner: str
    room_id: str
    thread_root: str | None
    plain: bool
    context_key: str
    context_id: str
    continues: bool
    state: str
    wait_cause: str | None
    starts: int
    job_id: str | None
    started_at: datetime | None
    reason: str | None
    stopped_by: str | None
    pull_number: int | None
    pull_url: str | None
    reply_reason: str | None
    pull_check: str | None
    has_background_work: bool
    outcome: str | None
    outcome_line: str
    reply_start: str
    own_wait: str | None
    own_wait_until: datetime | None
    paused_at: datetime | None
    blockers: Sequence[str]
    is_in_cycle: bool
    anyway: bool
    last_cause: str | None
    strikes: int

    @classmethod
    def of(cls, row: Mapping[str, Any]) -> IssueTask:
        return cls(**{column.name: row[column.name] for column in fields(cls)})

    @property
    def agents(self) -> frozenset[str]:
        """Its agent, and the one from which it has moved."""
        return frozenset({self.ghost, self.moved_from or self.ghost})

    @property
    def heeds_others(self) -> bool:
        """Whether its start looks for blockers and others' work. A paused task has begun."""
        return not (self.anyway or self.paused_at)

    @property
    def may_open_pull(self) -> bool:
        """Whether it has ended without a pull request or an outcome, but its work goes on."""
        is_open = not (self.pull_number or self.outcome or self.reason in ENDED_BY_PERSON)
        return self.state == IssueTaskState.ENDED and self.has_background_work and is_open

    @property
    def is_blocked(self) -> bool:
        """Whether it waits for its `blockers` to close."""
        return self.state == IssueTaskState.WAITING and self.own_wait == BLOCKER

    @property
    def is_paused(self) -> bool:
        """Whether a budget has stopped its last start. Its job may still be posting that."""
        if self.own_wait in (None, BLOCKER) or not (self.paused_at and self.started_at):
            return False
        # An older bridge starts a task without clearing `own_wait`.
        return self.state != IssueTaskState.ENDED and self.paused_at >= self.started_at


@dataclass(frozen=True, slots=True, kw_only=True)
class IssueRequest:
    """An issue to accept. The caller has checked the owner's access."""

    source: str  # the command's event id, or the id of the label's event
    ghost: str
    project: str
    repository: str
    number: int
    owner: str
    room_id: str
    thread_root: str | None = None
    context_key: str | None = None  # of the chat; None: the room's conversation
    plain: bool = False  # answered as in a direct chat
    title: str = ""
    digest: str = ""
    handed_over_s: int = 0
    by_label: bool = False
    instructions: str = ""
    model: Model = DEFAULT_MODEL
    anyway: bool = False  # whatever blocks the issue, and whoever else does it
    has_comments: bool = False  # its project has `forge_comments`

    @property
    def task_id(self) -> str:
        return ids.issue_task(self.source, self.ghost, self.number)


class Acceptance(StrEnum):
    TAKEN = "taken"
    CONTINUED = "continued"  # taken, in the conversation and clone of a stopped task
    OPEN = "open"  # the issue has an open task, which may be another home's
    OTHER_AGENT = "other_agent"  # likewise, with another agent
    FULL = "full"  # `WAITING_MAX` tasks wait


class Accepted(NamedTuple):
    """`task` is the new task, or the open one. None if there is neither, or it has been purged."""

    verdict: Acceptance
    task: IssueTask | None = None


async def accept(connection: Connection, request: IssueRequest) -> Accepted:
    """Store a waiting task. A request that was taken before stores nothing, and is taken again."""
    seen_key = ids.mention_key(f"issue-task:{request.task_id}", request.ghost)
    if not await connection.fetchval(SQL["is_seen"], seen_key):
        issue = (request.ghost, request.repository, request.number)
        if row := await connection.fetchrow(SQL["read_open"], *issue):
            return Accepted(Acceptance.OPEN, IssueTask.of(row))
        if not request.anyway and (row := await connection.fetchrow(SQL["read_any"], *issue[1:])):
            return Accepted(Acceptance.OTHER_AGENT, IssueTask.of(row))
        if await connection.fetchval(SQL["count_waiting"], request.ghost) >= WAITING_MAX:
            return Accepted(Acceptance.FULL)
        await _insert_task(connection, request)
        if request.has_comments:
            key = hex_id("corral.bridge.comment-key/1", request.task_id)
            await connection.execute(SQL["add_to_comment"], request.task_id, key)
        await connection.execute(SQL["mark_seen"], seen_key)
    task = await read_task(connection, request.task_id)
    if task and task.continues:
        return Accepted(Acceptance.CONTINUED, task)
    return Accepted(Acceptance.TAKEN, task)


async def _insert_task(connection: Connection, request: IssueRequest) -> None:
    stopped = await _find_stopped(connection, request)
    context_id = stopped.context_id if stopped else ids.context(request.task_id)
    branch = str(Task(TaskKind.ISSUE, request.number, context_id))
    await connection.execute(
        SQL["insert"],
        request.task_id,
        request.ghost,
        request.project,
        request.repository,
        request.number,
        request.digest,
        request.by_label,
        storable(request.instructions),
        request.owner,
        request.room_id,
        request.thread_root,
        request.plain,
        add_branch(request.context_key or request.room_id, branch),
        context_id,
        stopped is not None,
        request.handed_over_s,
        storable(request.title),
        request.anyway,
        request.model.value,
        request.model.name,
    )


async def _find_stopped(connection: Connection, request: IssueRequest) -> IssueTask | None:
    """Return the task that a command continues. A label must not get a command's conversation."""
    if request.by_label:
        return None
    issue = (request.ghost, request.repository, request.number)
    row = await connection.fetchrow(SQL["read_last"], *issue, request.room_id, request.owner)
    if row is None or row["reason"] != Ending.STOPPED or row["project"] != request.project:
        return None
    if await connection.fetchval(SQL["is_being_dropped"], row["task_id"]):
        return None
    return IssueTask.of(row)


async def read_task(connection: Connection, task_id: str) -> IssueTask | None:
    row = await connection.fetchrow(SQL["read"], task_id)
    return IssueTask.of(row) if row else None


async def list_open(connection: Connection, room_id: str, owner: str) -> list[IssueTask]:
    return list(map(IssueTask.of, await connection.fetch(SQL["list_open"], room_id, owner)))


async def end_waiting(
    connection: Connection, task_ids: Sequence[str], ending: Ending
) -> list[IssueTask]:
    """End and return those of the tasks that wait. The caller tells their owners."""
    return list(map(IssueTask.of, await connection.fetch(SQL["end_waiting"], task_ids, ending)))


async def stop(connection: Connection, tasks: Sequence[IssueTask], by: str = "") -> None:
    """End the tasks that wait, and keep the others from waiting again. Cancel their jobs too."""
    task_ids = [task.task_id for task in tasks]
    await connection.execute(SQL["record_stops"], task_ids)
    await connection.execute(SQL["record_stopper"], task_ids, by)
    await end_waiting(connection, task_ids, Ending.STOPPED)
    await connection.execute(SQL["mark_stopped"], task_ids)


async def withdraw(
    connection: Connection, ghost: str, repository: str, number: int
) -> IssueTask | None:
    """End and return the issue's waiting task, if a label has started it."""
    row = await connection.fetchrow(SQL["read_open"], ghost, repository, number)
    if row is None or not row["by_label"]:
        return None
    ended = await end_waiting(connection, [row["task_id"]], Ending.WITHDRAWN)
    return ended[0] if ended else None
