"""What the bridge and a runner say to each other about issue tasks. No I/O.

The runner knows the forge, and the bridge knows people. A query is the text of a steering
message, and its reply is a `Report`. A task's messages have an `Assignment` in their chat, and
their results a `Result` among their facts. A `LabelEvent` is a fact of late output, which only the
runner can set.

A task's *hand-over* is its `!issue` or its label. Its time is in Unix seconds of the forge's clock,
because the runner compares it with the times of comments. It is 0 if it is unknown.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Annotated, Final

from corral.core import codec
from corral.core.text import fit_code_span
from corral.core.wire.values import (
    FilledId,
    Flag,
    Id,
    Number,
    OptionalFlag,
    OptionalText,
    PositiveNumber,
    Text,
    format_text,
    require_number,
)

ISSUES_URI: Final = "urn:corral:a2a:issues:1"  # a card extension
PROCESSES_PARAMETER: Final = "processesMax"
QUERY: Final = "/corral-issues"
_PROJECT_MARK: Final = "in:"
NUMBERS_MAX: Final = 50
OUTCOME_LINE_MAX_CHARS: Final = 300
NAMES_MAX: Final = 20  # of an issue's blockers, and of its assignees
TIME_MAX_S: Final = 2**35


def read_time(value: object) -> int:
    """Return a time in Unix seconds. A missing or invalid one is 0, which grants the least."""
    return int(value) if isinstance(value, int | float) and 0 < value < TIME_MAX_S else 0


Time = Annotated[int, read_time]


class IssueState(StrEnum):
    OPEN = "open"
    CLOSED = "closed"
    MISSING = "missing"
    PULL_REQUEST = "pull_request"  # the number is a pull request's
    UNKNOWN = "unknown"  # the forge did not say


@dataclass(frozen=True, slots=True)
class PullLink:
    """An open pull request that does an issue. It may be anybody's, in any repository."""

    number: PositiveNumber
    url: Text


def _read_names(value: object) -> list[str]:
    return list(map(format_text, value[:NAMES_MAX])) if isinstance(value, list) else []


Names = Annotated[tuple[str, ...], _read_names]


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """One issue in a report. `title` is the forge's text."""

    number: PositiveNumber
    state: IssueState
    title: Text = ""
    digest: Id = ""  # of its title and description; empty if its author is a writer
    open_pull: Number = 0  # the number of an open pull request from one of its tasks
    is_other_home: Flag = False  # that pull request is another home's, so no chat here may name it
    changed_s: Time = 0  # a non-writer's issue's last change, if the forge dates no edits
    closing_pull: PullLink | None = None  # this home's `open_pull`, or else anybody's
    assignees: Names = ()  # their logins, without the token's own
    blockers: Names = ()  # the open ones: "14", "owner/name#14", or "" if it is unreadable
    is_in_cycle: OptionalFlag = False  # those lead to a cycle of blockers


@dataclass(frozen=True, slots=True)
class Model:
    """A chat's model. The agent's default has no `value`, and may have no `name`."""

    value: Text = ""  # as the agent's selector takes it
    name: Text = ""


DEFAULT_MODEL: Final = Model()


@dataclass(frozen=True, slots=True, kw_only=True)
class OtherProject:
    """A further project with a token, which a query may name. `url` is as that of a `Report`."""

    name: Text
    url: Text


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """The reply to a query, about the project that it names, or else that of the chat's `place`."""

    project: Text = ""
    repository: Id = ""  # the runner's id of it, which is the same in every project and home
    url: Text = ""  # of the repository's web page, with which links to its issues begin
    entries: Annotated[tuple[Entry, ...], lambda value: list(value[:NUMBERS_MAX])] = ()
    refusal: Text = ""  # Corral's sentence on why no issue can be taken, such as a missing token
    forge_time_s: Time = 0  # when the issues were read, by the forge's clock
    model: Model = DEFAULT_MODEL  # the chat's
    suggests_check: OptionalFlag = False  # the project has no check, and no reply has said so yet
    has_comments: OptionalFlag = False  # the project has `forge_comments`
    others: tuple[OtherProject, ...] = ()
    # The chat's latest tasks whose `!project` or `!model` chose nothing. Release 0.11 does not say.
    refused_choices: tuple[Text, ...] | None = None

    def encode(self) -> str:
        return codec.encode(self)


@dataclass(frozen=True, slots=True, kw_only=True)
class Assignment:
    """The issue that a conversation is for. Every message of that conversation has it."""

    project: Text
    repository: Id
    number: PositiveNumber
    digest: Id = ""  # if set, the task starts only while the issue still has it
    by_label: Flag = False  # it has a follow-up turn's rights, and starts only with its label
    starts: Flag = False  # this message begins the task, and is neither a retry nor a reply
    continues: Flag = False  # it begins again, in the conversation of a stopped or paused task
    handed_over_s: Time = 0
    model: OptionalText = ""  # the `value` of its chat's `Model` at the hand-over
    # Of a task that has moved here from another agent, as that one's `issue_terms.Terms` had them:
    mode_limit: OptionalText = ""  # it runs in no mode that allows more
    label: OptionalText = ""  # in place of this project's `issue_label`
    # What else keeps it from starting:
    heeds_links: OptionalFlag = False  # a blocker, or anybody's pull request that closes the issue
    other_pulls: tuple[int, ...] = ()  # one of these, which other agents' tasks have opened
    anyway: OptionalFlag = False  # not even the pull request of this agent's earlier task


class Obstacle(StrEnum):
    """Why a task did not start. The model was not called."""

    CLOSED = "closed"  # or gone
    CHANGED = "changed"  # its digest
    UNLABELLED = "unlabelled"
    HAS_PULL = "has_pull"  # an earlier task's pull request is open, or a `closing_pull`
    BLOCKED = "blocked"  # only with `heeds_links`; the task waits
    NO_PROJECT = "no_project"  # or that no longer has this repository or a token
    NO_CLONE = "no_clone"  # the bridge sends it again later
    NO_FORGE = "no_forge"  # the forge did not respond; likewise


class PauseCause(StrEnum):
    """A fault that waiting tasks share, in the order in which a start would meet them."""

    NO_FORGE = "no_forge"  # it is down, or fails
    TOKEN = "token"  # noqa: S105  the forge refuses it
    NO_CLONE = "no_clone"  # one will be free when its task ends
    CLONES_HELD = "clones_held"  # none will be free by itself
    DISK = "disk"
    CLONE_FAILED = "clone_failed"  # or its fetch
    KILLED = "killed"  # the runner or the agent, again and again
    AGENT = "agent"  # any other failure before the first work
    PROVIDER_DOWN = "provider_down"
    LIMIT = "limit"  # of rate or usage; it passes by itself
    CREDIT = "credit"  # or a quota or a spend limit
    KEY = "key"  # or the login

    @property
    def is_providers(self) -> bool:
        """Whether the model's provider refuses or fails."""
        return self in (self.PROVIDER_DOWN, self.LIMIT, self.CREDIT, self.KEY)

    @property
    def needs_person(self) -> bool:
        """Whether it will not pass by itself."""
        return self not in (self.NO_FORGE, self.NO_CLONE, self.PROVIDER_DOWN, self.LIMIT)

    @property
    def is_projects(self) -> bool:
        """Whether the agent's other projects can go on."""
        return self in (self.NO_FORGE, self.TOKEN, self.CLONE_FAILED)


@dataclass(frozen=True, slots=True, kw_only=True)
class Holder:
    """An issue whose task's clone has work, and so cannot make room."""

    project: Text
    number: PositiveNumber


class Outcome(StrEnum):
    """Why a turn has left an issue unresolved, as its agent states with `cowboy issue result`."""

    ASKS = "asks"
    NO_CHANGE = "no_change"
    FAILED = "failed"


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """What a turn in a task's conversation came to. With an obstacle, the bridge words it."""

    obstacle: Annotated[Obstacle | None, lambda value: Obstacle(value) if value else None] = None
    pull_number: Number = 0  # of the pull request that the conversation has opened
    pull_url: Text = ""
    cause: OptionalText = ""  # a `PauseCause`, if that has kept the model from being called
    detail: OptionalText = ""  # Corral's sentence on that cause, in Markdown
    holders: tuple[Holder, ...] = ()  # if no clone is free
    # As those of an `Entry`, if they are the obstacle:
    closing_pull: PullLink | None = None
    blockers: Names = ()
    is_in_cycle: OptionalFlag = False
    outcome: OptionalText = ""  # an `Outcome`, if the agent has stated one in this turn
    outcome_line: OptionalText = ""  # the agent's text, redacted


class LabelKind(StrEnum):
    ADDED = "added"  # a writer has labelled a writer's issue
    REMOVED = "removed"  # a waiting task is withdrawn
    NOTICE = "notice"  # the late output's text is for the owner, and nothing starts


@dataclass(frozen=True, slots=True, kw_only=True)
class LabelEvent:
    """News of a project's `issue_label`. A repeat has the same `id`."""

    id: FilledId  # derived from the forge's event
    kind: LabelKind
    project: Text
    repository: Id
    number: Number = 0  # 0 in a notice about several issues
    owner: Text = ""  # the project's `issue_owner`, if that is set
    handed_over_s: Time = 0
    # A renamed label can go and return with the same `id`. This differs each time that it is seen.
    sighting: OptionalText = ""
    has_comments: OptionalFlag = False  # the project has `forge_comments`
    title: OptionalText = ""  # the forge's text, of an issue that is handed over


def describe_assignees(logins: Sequence[str]) -> str:
    """Return Markdown such as "assigned to `ann`, `bob`"."""
    names = (f"`{fit_code_span(login)}`" for login in logins[:NAMES_MAX])
    return f"assigned to {', '.join(names)}"


def encode_query(numbers: Sequence[int], project: str = "") -> str:
    """Name only a `project` that a report has listed, because release 0.11 knows no such query."""
    named = [_PROJECT_MARK + project] if project else []
    return " ".join([QUERY, *map(str, numbers), *named])


def decode_project(query: str) -> str:
    """Return the project that a query names, or nothing."""
    return query.partition(f" {_PROJECT_MARK}")[2]


def decode_query(text: str) -> list[int] | None:
    """Return the numbers, or None unless all of the text is a query."""
    command, *words = text.partition(f" {_PROJECT_MARK}")[0].split(" ")
    if command != QUERY or len(words) > NUMBERS_MAX:
        return None
    try:
        return [require_number(word, least=1) for word in words]
    except ValueError:
        return None


def decode_report(text: str) -> Report | None:
    """Return None unless all of the text is a report."""
    return codec.convert_or_none(codec.parse(text), Report)


def read_label_event(value: object) -> LabelEvent | None:
    """Read a parsed object. Return None unless all of it is valid."""
    event = codec.convert_or_none(value, LabelEvent)
    return event if event and (event.number > 0 or event.kind is LabelKind.NOTICE) else None
