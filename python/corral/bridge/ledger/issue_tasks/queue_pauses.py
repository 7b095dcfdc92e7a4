"""The pauses of the issue queue: each is a fault that an agent's or a project's tasks share.

This module only stores and reads them. `issues.pause_rules` decides, and `pause_texts` words them.
"""

from dataclasses import dataclass, fields
from datetime import UTC, datetime
from typing import Any, Final

from corral.bridge.connection import Connection
from corral.bridge.ledger.issue_tasks.issues import IssueTask
from corral.core.sqlfiles import load_sql
from corral.core.wire.issues import Holder, PauseCause

SQL: Final = load_sql("corral.bridge", "sql/queue_pauses.sql")


@dataclass(frozen=True, slots=True, kw_only=True)
class Setback:
    """Why a task's start has done no work. Its row holds this until the scheduler has read it."""

    cause: PauseCause
    detail: str = ""
    resets_at_ms: int = 0
    holders: tuple[Holder, ...] = ()

    @property
    def resets_at(self) -> datetime | None:
        return datetime.fromtimestamp(self.resets_at_ms / 1000, UTC) if self.resets_at_ms else None


@dataclass(frozen=True, slots=True, kw_only=True)
class QueuePause:
    """A row of `bridge_queue_pauses`. It ends when a task works, or when none is left to wait."""

    pause_id: str
    ghost: str
    project: str | None  # None: all of the agent's
    cause: PauseCause
    detail: str  # the runner's sentence, in Markdown; may be empty
    holders: list[str]  # the ids of the tasks whose clones cannot make room
    since: datetime
    resets_at: datetime | None
    due_at: datetime  # when one task tries again
    tries: int
    told: list[str]

    @classmethod
    def of(cls, row: Any) -> QueuePause:
        values = {column.name: row[column.name] for column in fields(cls)}
        values["cause"] = read_cause(row["cause"])
        return cls(**values)


def read_cause(value: str) -> PauseCause:
    """A cause that only a later release knows counts as the agent's."""
    return PauseCause(value) if value in PauseCause else PauseCause.AGENT


async def list_pauses(connection: Connection, ghost: str | None = None) -> list[QueuePause]:
    """Return the pauses of one agent or of all. A project's come before its agent's."""
    return list(map(QueuePause.of, await connection.fetch(SQL["list"], ghost)))


async def list_holders(connection: Connection, pause: QueuePause) -> list[IssueTask]:
    return list(map(IssueTask.of, await connection.fetch(SQL["list_holders"], pause.holders)))
