"""A backlog: the tasks of one owner, agent and room that still need a summary.

A task that has moved to a fallback stays in the backlog of its first agent and room.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Final

from corral.bridge.connection import Connection
from corral.core.sqlfiles import load_sql
from corral.core.wire.issues import PauseCause

SQL: Final = load_sql("corral.bridge", "sql/backlogs.sql")
LONG_WAIT: Final = timedelta(hours=1)
_NEED_PERSON: Final = [cause for cause in PauseCause if cause.needs_person]


@dataclass(frozen=True, slots=True, kw_only=True)
class Backlog:
    """It is *idle* while each task has ended, or waits for a person, a blocker or for long."""

    ghost: str
    room_id: str
    owner: str
    task_ids: Sequence[str]
    is_idle: bool
    is_marked: bool  # a task has an `idle_since`
    idle_for: timedelta | None  # None until all have one
    has_job: bool  # a task has an open job, which may be a reply's
    has_report: bool  # late output, or a pull request's notice or follow-up turn, is on its way


async def list_backlogs(connection: Connection) -> list[Backlog]:
    """Return those with a task that has ended, or that no summary has listed."""
    return [Backlog(**row) for row in await connection.fetch(SQL["list"], LONG_WAIT, _NEED_PERSON)]
