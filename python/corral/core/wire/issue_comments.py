"""The query with which the bridge has a runner write issues' comments. No I/O.

It is the text of a steering message, whose chat has the tasks' `conversations`. The bridge keeps
each comment's record and words its task's state. The runner adds what depends on the forge.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from corral.core import codec
from corral.core.wire import issues
from corral.core.wire.values import (
    FilledId,
    Id,
    Number,
    OptionalFlag,
    PositiveNumber,
    Text,
    decode_command,
)

QUERY: Final = f"{issues.QUERY}-comments"
ORDERS_MAX: Final = 10


class NextStep(StrEnum):
    """What a reader of the issue can do to go on."""

    NONE = "none"
    ANSWER = "answer"  # and hand it over again
    HAND_OVER = "hand_over"


@dataclass(frozen=True, slots=True, kw_only=True)
class Content:
    """What a comment says."""

    state: Text  # Corral's own sentence
    pull_number: Number = 0
    line: Text = ""  # the agent's
    next_step: NextStep = NextStep.NONE
    takes_label: OptionalFlag = False  # a label could hand the issue over, as it is a writer's


@dataclass(frozen=True, slots=True, kw_only=True)
class Order:
    """Asks for one issue's comment to be posted or edited. A repeat posts no second one."""

    number: PositiveNumber
    key: FilledId  # goes into the comment's mark
    version: issues.Time  # an order never replaces the text of a later one
    content: Content
    comment_id: Id = ""  # this and `author`: of an earlier `Receipt`
    author: Text = ""
    may_exist: OptionalFlag = False  # the result of an earlier order is unknown


@dataclass(frozen=True, slots=True, kw_only=True)
class CommentQuery:
    """`project` and `repository` are as in an `issues.Assignment`. It may have no orders."""

    project: Text
    repository: Id
    orders: tuple[Order, ...] = ()

    def encode(self) -> str:
        return f"{QUERY} {codec.encode(self)}"


class Verdict(StrEnum):
    WRITTEN = "written"
    DELETED = "deleted"  # the comment, or its issue
    REFUSED = "refused"  # the token may not write it
    LATER = "later"  # the forge did not say


@dataclass(frozen=True, slots=True, kw_only=True)
class Receipt:
    """What has become of an order."""

    verdict: Verdict = Verdict.LATER
    comment_id: Id = ""
    author: Text = ""
    error: Text = ""  # why it was refused, and the remedy
    wait_s: Number = 0  # as the forge has asked


@dataclass(frozen=True, slots=True, kw_only=True)
class CommentReport:
    """The reply to a query. If the project has `forge_comments`, it has each order's receipt."""

    is_enabled: bool
    receipts: tuple[Receipt, ...] = ()

    def encode(self) -> str:
        return codec.encode(self)


def decode_query(text: str) -> CommentQuery | None:
    """Return None unless all of the text is a query."""
    query = decode_command(text, QUERY, CommentQuery)
    return query if query and len(query.orders) <= ORDERS_MAX else None


def decode_report(text: str) -> CommentReport | None:
    """Return None unless all of the text is a report."""
    return codec.convert_or_none(codec.parse(text), CommentReport)
