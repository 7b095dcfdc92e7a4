"""The name, type and lifetime of each record that a conversation has on disk.

A record is the file `<uuid>.<name>`, and a JSON object unless its type is `str`. The type says what
is written. Readers check each value, because an agent without a sandbox can change the files.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final, TypedDict

from corral.runner.protocol.forge_route import FollowUp


class Record[Fields](str):
    """The name of a record whose content has the type `Fields`."""

    __slots__ = ()


class Files(TypedDict, total=False):
    """Which files are the conversation's own; see `projects.attachments.provenance`."""

    versions: dict[str, int]
    periods: list[list[int]]
    inherited_ns: int
    unreadable: list[str]
    deleted: list[str]
    deleted_by_others: list[str]


class Start(TypedDict, total=False):
    """The commit at which a session began, or those of the repositories `below` its directory."""

    commit: str
    below: dict[str, str | None]


class Work(TypedDict, total=False):
    """The background work that the next process must report as lost, and whether timers are off."""

    lost: str
    timers: bool


Name = dict[str, str]  # `name`
SessionId = Mapping[str, str | None]  # `session`
Project = dict[str, str]  # `name` and `shared`
Claims = dict[str, tuple[int, int]]  # offsets in the journal, by turn

SESSION: Final = Record[str]("session")
CHOICES: Final = Record[dict[str, str]]("choices")  # the model, mode and so on, by category
USAGE: Final = Record[dict[str, float | str | dict[str, float]]]("usage")  # tokens and costs
FILES: Final = Record[Files]("files")
START: Final = Record[Start]("start")
WORK: Final = Record[Work]("work")
WORK_NOTES: Final = Record[dict[str, list[str]]]("work-notes")  # `notes` for the next prompt
UNANSWERED: Final = Record[dict[str, str]]("unanswered")  # `reason`
INTERRUPTED: Final = Record[Mapping[str, Sequence[tuple[int, str]]]]("interrupted")  # `lists`
UNFINISHED: Final = Record[dict[str, str]]("unfinished")  # `task`: that of the latest prompt
OWN_PROGRESS: Final = Record[Mapping[str, object]]("own-progress")  # `calls` and `replied`
RETRY_NOTES: Final = Record[dict[str, list[str]]]("retry-notes")  # `notes` or `unseen`
API_ERRORS: Final = Record[str]("retry-after")  # see `network.api_errors`
REFUSAL: Final = Record[dict[str, str]]("refusal")  # `session` and `error`
HOSTS: Final = Record[dict[str, list[str]]]("hosts")  # `hosts` that a person has granted
REFUSED_HOSTS: Final = Record[str]("refused-hosts")  # see `network.refusals`
MOVED: Final = Record[dict[str, None]]("moved")  # to another home, until a prompt is sent there
WITHHELD: Final = Record[dict[str, list[str]]]("withheld")  # `names` that a script cannot change
WARNINGS: Final = Record[dict[str, list[str]]]("warnings")  # `digests` of those already shown
# These end with the session, whose id goes first.
OF_SESSION: Final = (
    *(SESSION, CHOICES, USAGE, FILES, START, WORK, UNANSWERED, INTERRUPTED, UNFINISHED),
    *(RETRY_NOTES, API_ERRORS, REFUSAL, HOSTS, REFUSED_HOSTS, MOVED, WORK_NOTES, WITHHELD),
    *(OWN_PROGRESS, WARNINGS),
)

PROJECT: Final = Record[Project]("project")
LINEAGE: Final = Record[SessionId]("lineage")  # the first conversation that this one replaces
CLONE_DESCRIPTION: Final = Record[dict[str, str]]("clone-description")  # until a reply has it
SHORT_CLONE: Final = Record[Name]("short-clone")  # the project, if its clone has a short path
LOCKS: Final = Record[dict[str, str]]("locks")  # a mode, by the person who has locked it
UPLOADS: Final = Record[Mapping[str, tuple[int, int, str]]]("uploads")  # time, size and digest
SCHEDULES: Final = Record[str]("schedules")  # the tool's requests, as JSON lines
SCHEDULE_CONTEXT: Final = Record[str]("schedule-context")  # see `core.wire.schedule_requests`
CHAT: Final = Record[dict[str, str | bool]]("chat")  # a `handoff.switches.ChatRecord`
HANDOFF: Final = Record[dict[str, Any]]("handoff")  # bookmarks: a `target`, and `earlier` ones
LENT: Final = Record[SessionId]("lent")  # to a terminal
HOME: Final = Record[Name]("home")
FORGE_JOURNAL: Final = Record[str]("forge-journal")  # see `forge.records.journal`
FORGE_CLAIMS: Final = Record[Claims]("forge-claims")  # see `forge.push_reports`
SERVES_CHAT: Final = Record[dict[str, None]]("serves-chat")  # see `forge.records.home_branches`
FORGE_REQUEST: Final = Record[Mapping[str, object]]("forge-request")  # see `follow.tracker`
FORGE_SIGHTINGS: Final = Record[str]("forge-sightings")  # see `forge.records.sightings`
FOLLOW_UP: Final = Record[FollowUp]("follow-up")
# `number`, `by_label`, the start's `task`, and the fields of `forge.records.hand_overs`.
ISSUE: Final = Record[Mapping[str, object]]("issue")
# These last until a one-off conversation expires.
OF_CONVERSATION: Final = (
    *(PROJECT, LINEAGE, CLONE_DESCRIPTION, LOCKS, UPLOADS, SCHEDULES, SCHEDULE_CONTEXT),
    *(CHAT, HANDOFF, LENT, HOME, FORGE_JOURNAL, FORGE_CLAIMS, SHORT_CLONE, SERVES_CHAT),
    *(FORGE_REQUEST, FORGE_SIGHTINGS, FOLLOW_UP, ISSUE),
)

STEERING: Final = Record[dict[str, str]]("steering")  # `turn`: the last one with a correction
OFFER: Final = Record[dict[str, str | int]]("offer")  # a person's `handoff.switches.Offer`
SOLE_USER: Final = Record[dict[str, str | int]]("sole-user")  # a copy of that offer
ISSUE_SESSIONS: Final = Record[dict[str, list[str]]]("issue-sessions")  # see `issues.tasks`
# A lineage's first conversation has the rest.
GROUP_HOME: Final = Record[Name]("group-home")
LATEST_PROJECT: Final = Record[Project]("latest")


def name_holding(project: str) -> Record[dict[str, str]]:
    """Return the record of a clone's `projects.lineage.Holding`."""
    return Record(f"holding-{project}")


def name_merge(project: str) -> Record[dict[str, Any]]:
    """Return the record of what became of a clone's pushed branch; see `projects.merges.watch`."""
    return Record(f"merge-{project}")
