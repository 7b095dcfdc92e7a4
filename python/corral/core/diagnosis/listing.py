"""The query and the rows with which every service lists its requests. No row holds content.

A service defines the SQL relation `requests`, with the columns of `Row` except `attention`. The
statements that filter, page and count it are in sql/listing.sql, for SQLite.
"""

import contextlib
import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING, Any, Final, NotRequired, Self, TypedDict, cast

from corral.core.errors import UsageError
from corral.core.sqlfiles import load_sql

if TYPE_CHECKING:
    from corral.core.sqlite import SqliteReader

SQL: Final = load_sql("corral.core", "sql/listing.sql")
PAGE_MAX: Final = 100
NAME_MAX_CHARS: Final = 255
ROW_MAX: Final = 2**63 - 1
FAILURE_SHOWN_MS: Final = 24 * 3_600_000  # for a failure that no command resolves
STALLED_MS: Final = 60_000  # without progress in a step that takes a moment
OVERDUE_MS: Final = 65 * 60_000  # without activity. Also in the alerts
_NUMBER: Final = re.compile(r"(?i)(?:issue|pull request|pull|pr)?[ :]*#?([0-9]{1,9})")


class State(StrEnum):
    """A request's state, in words that are the same for every service."""

    QUEUED = "queued"
    RUNNING = "running"
    QUESTION = "question"
    STUCK = "stuck"
    HELD = "held"
    ANSWERED = "answered"
    FAILED = "failed"
    UNKNOWN = "unknown"
    REFUSED = "refused"
    CANCELLED = "cancelled"
    SKIPPED = "skipped"


OPEN: Final = frozenset({State.QUEUED, State.RUNNING, State.QUESTION, State.STUCK, State.HELD})


class IssueStatus(TypedDict):
    """An issue task's state, as `!issues` reports it."""

    task_id: str
    number: int
    state: str
    section: str
    label: str  # the two in a word or two, for people
    text: str
    remedy: str | None  # for the operator
    is_current: bool  # false: another attempt speaks for the issue
    pull_number: int | None
    pull_url: str | None


def format_issue_status(issue: IssueStatus) -> str:
    label, text = issue["label"], issue["text"]
    return text if text.startswith(label) else f"{label} ({text})"


class Row(TypedDict):
    """One request. `position` is its row number, and `reason` the service's own state or code."""

    position: int
    id: str
    at_ms: int
    ended_ms: int | None
    expires_ms: int | None  # of an open question
    origin: str
    origin_name: NotRequired[str | None]  # of a schedule or webhook, or an issue's number
    room_name: NotRequired[str | None]
    cause: NotRequired[str | None]  # of a failure, in a service's own words
    answerer: NotRequired[str | None]  # of an open question, if that is not the sender
    cost: NotRequired[float | None]  # of its whole task so far; None: nothing was reported
    has_unpriced: NotRequired[bool | None]  # that leaves out calls whose price is unknown
    is_guess: NotRequired[bool | None]  # some calls count at a price that is not their own
    issue: NotRequired[IssueStatus]  # if the row is an issue task
    sender: str | None
    room: str | None
    agent: str
    state: str
    reason: str
    attention: bool
    event_id: str | None
    task_id: str | None


@dataclass(frozen=True)
class Query:
    """Filters, which must all match, and what to return.

    With `bucket_ms` the response has `buckets`: counts by interval and state. Otherwise it has
    `rows`, newest first, and for `attention` also their `total`.
    """

    now_ms: int
    state: str | None = None
    origin: str | None = None
    sender: str | None = None
    room: str | None = None
    agent: str | None = None
    attention: bool = False
    since_ms: int = 0
    until_ms: int = ROW_MAX
    limit: int = PAGE_MAX
    before: Mapping[str, int] = field(default_factory=dict)  # positions, by ledger
    floor_ms: int = 0  # older rows would not fit on the page; `total` still counts them
    bucket_ms: int = 0
    held: Sequence[str] = ()  # tasks whose turn is held
    # Requests that an earlier service lists: a gateway's clients, or cowboy's AGENT.SOURCE.
    skip: Sequence[str] = ()
    skip_clients_of: Sequence[str] = ()  # task ids
    without: Sequence[str] = ()  # ledgers that are not to be asked
    # Open requests that a later service cannot work on: tasks, or cowboy's AGENT or AGENT.SOURCE.
    blocked: Sequence[str] = ()
    # Requests that need no attention: "ID STATE" while it has that state, or the id of its task.
    dismissed: Sequence[str] = ()
    search: str | None = None  # an id, a part of a name, or the number of an issue or pull request

    @classmethod
    def parse(cls, fields: object) -> Self:
        """Raises `UsageError`."""
        with contextlib.suppress(TypeError, ValueError):
            query = cls(**cast(Mapping[str, Any], fields))
            numbers = (
                query.now_ms,
                query.since_ms,
                query.until_ms,
                query.floor_ms,
                query.bucket_ms,
                *dict(query.before).values(),
            )
            in_range = all(0 <= number <= ROW_MAX for number in numbers)
            if in_range and 0 < query.limit <= PAGE_MAX + 1:
                return query
        raise UsageError("the query is invalid", hint="run the same release of every program")

    def as_dict(self) -> dict[str, Any]:
        """Leave out what is None, because an older daemon refuses a field that it does not know."""
        return {name: value for name, value in asdict(self).items() if value is not None}

    @property
    def number(self) -> int | None:
        """The number of an issue or a pull request, if `search` is one."""
        match = _NUMBER.fullmatch(self.search or "")
        return int(match[1]) if match else None

    @property
    def only_open(self) -> bool:
        return self.state in OPEN


async def read_requests(
    reader: SqliteReader, sql: Mapping[str, str], query: Query, ledger: str, **more: object
) -> dict[str, Any]:
    """Answer `query` from a service's statements `requests`, `extent` and `time_of_row`.

    `ledger` names the database in `query.before`, and `more` has the service's own parameters.
    """
    ((last, first_open),) = await reader.fetch(sql["extent"])
    first = await _find_row(reader, sql, query.since_ms, last)
    if query.only_open or query.attention:
        failed_ms = ROW_MAX if query.only_open else query.now_ms - FAILURE_SHOWN_MS
        first_failed = await _find_row(reader, sql, failed_ms, last)
        # Start at the oldest row that is open, or that is recent enough to show as a failure.
        first_relevant = min(first_open, first_failed) if first_open else first_failed
        first = max(first, first_relevant)
    values: dict[str, object] = {
        **asdict(query),
        "first": first,
        "number": query.number,
        "before": ROW_MAX,
        "held": json.dumps(query.held),
        "skip": json.dumps(query.skip),
        "skip_clients_of": json.dumps(query.skip_clients_of),
        "dismissed": json.dumps(query.dismissed),
        "blocked": json.dumps(query.blocked),
        "failed_since_ms": query.now_ms - FAILURE_SHOWN_MS,
        "stalled_ms": STALLED_MS,
        "overdue_ms": OVERDUE_MS,
        "queued": "[]",
        "active": "[]",
        **more,
    }

    async def fetch(name: str) -> list[dict[str, Any]]:
        statement = "\n".join((sql["requests"], SQL["matching"], SQL[name]))
        return [dict(row) for row in await reader.fetch(statement, values)]

    if query.bucket_ms:
        return {"buckets": await fetch("buckets")}
    total: dict[str, Any] = {}
    if query.attention:
        total = (await fetch("total"))[0]
    # The total counts the rows of all pages, so the page's limits apply only from here on.
    values["first"] = max(first, await _find_row(reader, sql, query.floor_ms, last))
    values["before"] = query.before.get(ledger, ROW_MAX)
    return {"rows": [_to_json(row) for row in await fetch("page")], **total}


async def _find_row(reader: SqliteReader, sql: Mapping[str, str], at_ms: int, last: int) -> int:
    """Find the first row from `at_ms` on, by bisection: an index on time would slow every write."""
    if not at_ms:
        return 0
    low = 0
    high = last + 1
    while low < high:
        middle = (low + high) // 2
        times = await reader.fetch(sql["time_of_row"], (middle,))
        if times and times[0][0] < at_ms:
            low = middle + 1
        else:
            high = middle
    return low


def _to_json(row: Mapping[str, Any]) -> dict[str, Any]:
    fields = {key: _convert_value(key, value) for key, value in row.items()}
    fields["attention"] = bool(row["attention"])
    return fields


def _convert_value(key: str, value: object) -> object:
    if isinstance(value, bytes):
        value = value.decode(errors="replace")
    if isinstance(value, str) and key != "cause":
        return value[:NAME_MAX_CHARS]
    return value
