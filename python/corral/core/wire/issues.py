"""What the bridge and a runner say to each other about issue tasks. No I/O.

The runner knows the forge, and the bridge knows people. A query is the text of a steering
message, and its reply is a `Report`. A task's messages have an `Assignment` in their chat, and
their results a `Result` among their facts. A `LabelEvent` is a fact of late output, which only the
runner can set.

A task's *hand-over* is its `!issue` or its label. Its time is in Unix seconds of the forge's clock,
because the runner compares it with the times of comments. It is 0 if it is unknown.
"""

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from enum import StrEnum
from typing import Any, Final

from corral.core.text import storable

ISSUES_URI: Final = "urn:corral:a2a:issues:1"  # a card extension
PROCESSES_PARAMETER: Final = "processesMax"
QUERY: Final = "/corral-issues"
NUMBERS_MAX: Final = 50
NUMBER_MAX: Final = 2**31 - 1
TEXT_MAX_CHARS: Final = 400
TIME_MAX_S: Final = 2**35
_ID: Final = re.compile("[a-z0-9_]{0,64}")
_INVALID: Final = (ValueError, LookupError, TypeError, OverflowError, RecursionError)


class IssueState(StrEnum):
    OPEN = "open"
    CLOSED = "closed"
    MISSING = "missing"
    PULL_REQUEST = "pull_request"  # the number is a pull request's
    UNKNOWN = "unknown"  # the forge did not say


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """One issue in a report. `title` is the forge's text."""

    number: int
    state: IssueState
    title: str = ""
    digest: str = ""  # of its title and description; empty if its author is a writer
    open_pull: int = 0  # the number of an open pull request from one of its tasks
    is_other_home: bool = False  # that pull request is another home's, so no chat here may name it


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """The reply to a query, about the project of the chat's `place`."""

    project: str = ""
    repository: str = ""  # the runner's id of it, which is the same in every project and home
    url: str = ""  # of the repository's web page, with which links to its issues begin
    entries: Sequence[Entry] = ()
    refusal: str = ""  # Corral's sentence on why no issue can be taken, such as a missing token
    forge_time_s: int = 0  # when the issues were read, by the forge's clock

    def encode(self) -> str:
        return _encode(self)


@dataclass(frozen=True, slots=True, kw_only=True)
class Assignment:
    """The issue that a conversation is for. Every message of that conversation has it."""

    project: str
    repository: str
    number: int
    digest: str = ""  # if set, the task starts only while the issue still has it
    by_label: bool = False  # it has a follow-up turn's rights, and starts only with its label
    starts: bool = False  # this message begins the task, and is neither a retry nor a reply
    continues: bool = False  # it begins again, in the conversation of a stopped or paused task
    handed_over_s: int = 0


class Obstacle(StrEnum):
    """Why a task did not start. The model was not called."""

    CLOSED = "closed"  # or gone
    CHANGED = "changed"  # its digest
    UNLABELLED = "unlabelled"
    HAS_PULL = "has_pull"  # an earlier task's pull request is open
    NO_PROJECT = "no_project"  # or that no longer has this repository or a token
    NO_CLONE = "no_clone"  # the bridge sends it again later
    NO_FORGE = "no_forge"  # the forge did not respond; likewise


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """What a turn in a task's conversation came to. With an obstacle, the bridge words it."""

    obstacle: Obstacle | None = None
    pull_number: int = 0  # of the pull request that the conversation has opened
    pull_url: str = ""

    def encode(self) -> str:
        return _encode(self)


class LabelKind(StrEnum):
    ADDED = "added"  # a writer has labelled a writer's issue
    REMOVED = "removed"  # a waiting task is withdrawn
    NOTICE = "notice"  # the late output's text is for the owner, and nothing starts


@dataclass(frozen=True, slots=True, kw_only=True)
class LabelEvent:
    """News of a project's `issue_label`. A repeat has the same `id`."""

    id: str  # derived from the forge's event
    kind: LabelKind
    project: str
    repository: str
    number: int = 0  # 0 in a notice about several issues
    owner: str = ""  # the project's `issue_owner`, if that is set
    handed_over_s: int = 0

    def encode(self) -> str:
        return _encode(self)


def encode_query(numbers: Sequence[int]) -> str:
    return " ".join([QUERY, *map(str, numbers)])


def decode_query(text: str) -> list[int] | None:
    """Return the numbers, or None unless all of the text is a query."""
    command, *words = text.split(" ")
    if command != QUERY or len(words) > NUMBERS_MAX:
        return None
    try:
        return [_read_number(int(word), least=1) for word in words]
    except ValueError:
        return None


def decode_report(text: str) -> Report | None:
    """Return None unless all of the text is a report."""
    try:
        value = json.loads(text)
        return Report(
            project=_read_text(value["project"]),
            repository=_read_id(value["repository"]),
            url=_read_text(value["url"]),
            entries=tuple(map(_read_entry, value["entries"][:NUMBERS_MAX])),
            refusal=_read_text(value["refusal"]),
            forge_time_s=read_time(value, "forge_time_s"),
        )
    except _INVALID:
        return None


def _read_entry(value: Any) -> Entry:
    return Entry(
        number=_read_number(value["number"], least=1),
        state=IssueState(value["state"]),
        title=_read_text(value["title"]),
        digest=_read_id(value["digest"]),
        open_pull=_read_number(value["open_pull"]),
        is_other_home=value["is_other_home"] is True,
    )


def read_assignment(value: Any) -> Assignment | None:
    """Read a parsed object. Return None unless all of it is valid."""
    try:
        return Assignment(
            project=_read_text(value["project"]),
            repository=_read_id(value["repository"]),
            number=_read_number(value["number"], least=1),
            digest=_read_id(value["digest"]),
            by_label=value["by_label"] is True,
            starts=value["starts"] is True,
            continues=value["continues"] is True,
            handed_over_s=read_time(value, "handed_over_s"),
        )
    except _INVALID:
        return None


def read_result(value: Any) -> Result | None:
    """Read a parsed object. Return None unless all of it is valid."""
    try:
        obstacle = value["obstacle"]
        return Result(
            obstacle=Obstacle(obstacle) if obstacle else None,
            pull_number=_read_number(value["pull_number"]),
            pull_url=_read_text(value["pull_url"]),
        )
    except _INVALID:
        return None


def read_label_event(value: Any) -> LabelEvent | None:
    """Read a parsed object. Return None unless all of it is valid."""
    try:
        event = LabelEvent(
            id=_read_id(value["id"]),
            kind=LabelKind(value["kind"]),
            project=_read_text(value["project"]),
            repository=_read_id(value["repository"]),
            number=_read_number(value["number"]),
            owner=_read_text(value["owner"]),
            handed_over_s=read_time(value, "handed_over_s"),
        )
    except _INVALID:
        return None
    names_issue = event.number > 0 or event.kind is LabelKind.NOTICE
    return event if event.id and names_issue else None


def decode_result(text: str) -> Result | None:
    return read_result(_parse(text))


def decode_label_event(text: str) -> LabelEvent | None:
    return read_label_event(_parse(text))


def read_time(fields: Mapping[str, Any], key: str) -> int:
    """Return a time in Unix seconds. A missing or invalid one is 0, which grants the least."""
    time_s = fields.get(key)
    if isinstance(time_s, int | float) and 0 < time_s < TIME_MAX_S:
        return int(time_s)
    return 0


def _parse(text: str) -> object:
    try:
        return json.loads(text)
    except _INVALID:
        return None


def _encode(record: Report | Result | LabelEvent) -> str:
    return json.dumps(asdict(record), separators=(",", ":"))


def _read_number(value: Any, least: int = 0) -> int:
    number = int(value)  # protobuf's JSON writes every number as a float
    if not least <= number <= NUMBER_MAX:
        raise ValueError("number out of range")
    return number


def _read_id(value: Any) -> str:
    if not _ID.fullmatch(value):
        raise ValueError("invalid id")
    return str(value)


def _read_text(value: object) -> str:
    if not isinstance(value, str):
        raise TypeError("not a string")
    return storable(value[:TEXT_MAX_CHARS])
