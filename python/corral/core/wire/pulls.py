"""What a runner says about the pull requests that it follows. No I/O.

An event is one of the facts of late output, which only the runner can set. That output's text is
the event's notice. A query is the text of a steering message, as in `work`.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Annotated, Any, Final

from corral.core import codec
from corral.core.wire.values import (
    FilledId,
    Flag,
    Id,
    OptionalText,
    PositiveNumber,
    format_text,
    require_id,
)

PULLS_URI: Final = "urn:corral:a2a:pulls:1"  # a card extension
QUERY: Final = "/corral-pulls"
ENTRIES_MAX: Final = 50
COMPARED_MAX: Final = 30  # of one home's pull requests on one base
AUDIENCE_MAX: Final = 256
NOTICE_MAX_CHARS: Final = 16_000
_Integer = Annotated[int, int]
_Text = Annotated[str, format_text]


class EventKind(StrEnum):
    PUSHED = "pushed"  # later events go to the chat of the request that this output follows
    NOTICE = "notice"
    TURN = "turn"  # a job whose chat has `pull` and `pull_event`; if that may not run, the notice
    ENDED = "ended"  # the last notice


@dataclass(frozen=True, slots=True, kw_only=True)
class PullEvent:
    """News of one pull request. A repeat has the same `id`."""

    id: FilledId
    kind: EventKind
    pull: FilledId  # the same in all events of that pull request
    number: PositiveNumber
    task: Id = ""  # the `Chat.task` of the request that last pushed it
    conversation: Id = ""  # the same for the turns that share a conversation
    rings: Flag = False  # its notice needs the person
    # If it belongs to one person's home: the `Chat.people` that its chat may have.
    audience: Annotated[tuple[str, ...], _read_audience] = ()


class Standing(StrEnum):
    """Whether a pull request is in the merge order, or why it is not."""

    ORDERED = "ordered"
    NOT_READY = "not_ready"  # a draft, or its own checks or a review stand in the way
    CONFLICTS_WITH_BASE = "conflicts_with_base"
    CONFLICTS = "conflicts"  # with those before it in the order
    BREAKS = "breaks"  # the check fails once it is merged with `breaks_with`
    AWAITS_PARENT = "awaits_parent"  # it is stacked on one that is not in the order
    UNTESTED = "untested"  # its current commit has not been compared with the others
    OVER_LIMIT = "over_limit"  # likewise, because it is not among the `COMPARED_MAX` oldest


class OrderResult(StrEnum):
    """What the project's check says about the result of all merges of an order."""

    NONE = "none"  # the project has no check, or the order is empty
    PENDING = "pending"
    PASSED = "passed"
    SEARCHING = "searching"  # it fails, and Corral looks for the cause
    FAILED = "failed"  # and Corral has not found every cause
    FAILS_ON_BASE = "fails_on_base"
    NOT_RUN = "not_run"


@dataclass(frozen=True, slots=True, kw_only=True)
class Place:
    """A pull request's place among its home's others on the same base, for their current commits.

    All with the same `group` have the same `project`, `base`, `order`, `result` and `reason`.
    """

    group: Id
    project: _Text
    base: _Text  # the forge's text; for a stacked one, the base of its stack
    standing: Standing = Standing.UNTESTED
    order: tuple[int, ...] = ()  # the numbers of the ready ones that merge cleanly
    result: OrderResult = OrderResult.NONE
    reason: str = ""  # Corral's clause on why the check was not run, or nothing was compared
    parent: int = 0  # on which it is stacked
    conflicts_with: tuple[int, ...] = ()
    breaks_with: tuple[int, ...] = ()  # empty if the base is enough; they may be merged by now


class Lifecycle(StrEnum):
    OPEN = "open"
    MERGED = "merged"
    CLOSED = "closed"  # without a merge


class Checks(StrEnum):
    """The result of all checks of a pull request's latest commit, with Corral's own."""

    PASSED = "passed"
    FAILED = "failed"
    PENDING = "pending"
    NOT_RUN = "not_run"  # one was cancelled, is missing, or waits for a person
    NONE = "none"  # nothing has checked it
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True, kw_only=True)
class PullFacts:
    """What the last poll has read about a pull request. No default is proof that it is ready."""

    pull: Id = ""  # as in its events
    url: _Text = ""  # the forge's text
    lifecycle: Lifecycle = Lifecycle.OPEN
    is_draft: bool = False
    checks: Checks = Checks.UNKNOWN
    has_conflict: bool | None = None  # with its base; None while that is unknown
    has_requested_changes: bool | None = None  # by a writer; None if its reviews cannot be read
    additions: int | None = None  # lines; None if the forge does not say
    deletions: int | None = None
    place: Place | None = None  # None if it is the only one on its base
    is_turn_due: bool = False  # a follow-up turn is about to be sent
    is_in_use: bool = False  # a request works on it, or waits for a retry to do so
    is_settled: bool = False  # no check, comparison, notice or turn is still to come


@dataclass(frozen=True, slots=True)
class Entry:
    """One open pull request in a report. `title` and `url` are the forge's text."""

    pull: _Text
    number: _Integer
    url: _Text
    title: _Text
    status: _Text  # Corral's own sentences, in Markdown
    needs_person: Flag
    # Of these facts; None if the forge has not been asked yet.
    age_s: Annotated[int | None, lambda value: None if value is None else int(value)]
    place: Place | None = None  # None if it is the only one on its base
    facts: PullFacts | None = None  # without their `place`; release 0.11 sends none
    remarks: OptionalText = ""  # those sentences of `status` that add to `facts`


@dataclass(frozen=True, slots=True)
class Report:
    """The reply to a query. Those that need the person come first."""

    pulls: Annotated[Sequence[Entry], lambda value: list(value[:ENTRIES_MAX])]
    left_out: _Integer = 0


def is_audience(audience: Sequence[str], people: Sequence[str]) -> bool:
    """Whether a chat with these `Chat.people` still has the home that an event belongs to."""
    return not audience or (bool(people) and set(people) <= set(audience))


def encode_report(entries: Sequence[Entry]) -> str:
    """Beyond the limit, keep those that need the person, and then those with a merge order."""
    kept = {entry.pull for entry in sorted(entries, key=_rank_entry)[:ENTRIES_MAX]}
    shown = [entry for entry in entries if entry.pull in kept][:ENTRIES_MAX]
    return codec.encode(Report(shown, left_out=len(entries) - len(shown)))


def decode_report(text: str) -> Report | None:
    """Return None unless all of the text is a report."""
    return codec.convert_or_none(codec.parse(text), Report)


def _rank_entry(entry: Entry) -> tuple[bool, bool]:
    is_over_limit = entry.place is not None and entry.place.standing is Standing.OVER_LIMIT
    return not entry.needs_person, is_over_limit


def _read_audience(value: Any) -> tuple[str, ...]:
    if len(value) > AUDIENCE_MAX:
        raise ValueError("too many people")
    return tuple(map(require_id, value))
