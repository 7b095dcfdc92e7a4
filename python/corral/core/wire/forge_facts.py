"""What the forge says now about issue tasks' pull requests and issues. No I/O.

A `Query` is the text of a steering message, and its reply is a `Report`. A query is also a
subscription to one signal: once its reply would differ, the runner sends late output that follows
the query, and the bridge asks again.
"""

from dataclasses import dataclass
from typing import Annotated, Final

from corral.core import codec
from corral.core.wire import issues
from corral.core.wire.pulls import PullFacts
from corral.core.wire.values import (
    Id,
    Number,
    OptionalText,
    PositiveNumber,
    Text,
    decode_command,
    require_number,
)

QUERY: Final = f"{issues.QUERY}-facts"
NUMBERS_MAX: Final = 1000  # of each kind, in a query

_Numbers = Annotated[
    tuple[int, ...], lambda value: [require_number(one, least=1) for one in value[:NUMBERS_MAX]]
]


@dataclass(frozen=True, slots=True, kw_only=True)
class Query:
    """Pull requests and issues of one project and repository, as in an `issues.Assignment`."""

    project: Text
    repository: Id
    pulls: _Numbers = ()
    issues: _Numbers = ()

    def encode(self) -> str:
        return f"{QUERY} {codec.encode(self)}"


@dataclass(frozen=True, slots=True, kw_only=True)
class PullEntry:
    number: PositiveNumber
    facts: PullFacts | None = None  # None if it has not been read
    age_s: Number = 0  # of those facts
    staleness: OptionalText = ""  # Corral's clause on why polls do not update them


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """The reply to a query. An issue that has not been read is in neither list."""

    pulls: tuple[PullEntry, ...] = ()
    open_issues: tuple[int, ...] = ()
    closed_issues: tuple[int, ...] = ()  # or gone
    issue_staleness: OptionalText = ""

    def encode(self) -> str:
        return codec.encode(self)


def decode_query(text: str) -> Query | None:
    """Return None unless all of the text is a query."""
    return decode_command(text, QUERY, Query)


def decode_report(text: str) -> Report | None:
    """Return None unless all of the text is a report."""
    return codec.convert_or_none(codec.parse(text), Report)
