"""What the forge has last said about issue tasks' pull requests and issues.

`issues.forge_watch` keeps these facts current, so reading them asks no agent and no forge.
"""

import functools
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any, Final

from corral.bridge.connection import Connection
from corral.core import codec
from corral.core.sqlfiles import load_sql
from corral.core.wire.pulls import Lifecycle, PullFacts

SQL: Final = load_sql("corral.bridge", "sql/forge_facts.sql")
CONFIRMED_FOR: Final = timedelta(minutes=15)
SILENT: Final = "the agent has not responded"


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


async def read_facts(connection: Connection, task_ids: Sequence[str]) -> dict[str, ForgeFacts]:
    """Return the facts by task. A task that is missing has `NO_FACTS`."""
    rows = await connection.fetch(SQL["read"], task_ids, CONFIRMED_FOR)
    return {row["task_id"]: _parse_row(row) for row in rows}


def _parse_row(row: Mapping[str, Any]) -> ForgeFacts:
    pull = _parse_pull(row["pull_facts"])
    follow_up = FollowUp.NONE
    if row["asks"] is not None:
        follow_up = FollowUp.ASKS if row["asks"] else FollowUp.OPEN
    elif pull and pull.is_turn_due and not row["is_stopped"]:
        follow_up = FollowUp.DUE
    is_final = pull is not None and pull.lifecycle is Lifecycle.MERGED
    return ForgeFacts(
        pull=pull,
        read_at=row["pull_read_at"] if pull else None,
        follow_up=follow_up,
        is_issue_closed=row["is_issue_closed"],
        staleness="" if is_final else row["staleness"] or (SILENT if row["is_overdue"] else ""),
    )


@functools.lru_cache(maxsize=2048)  # a long list is mostly unchanged
def _parse_pull(text: str | None) -> PullFacts | None:
    return codec.convert_or_none(codec.parse(text), PullFacts)
