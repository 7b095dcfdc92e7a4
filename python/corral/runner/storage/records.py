"""The name, type and lifetime of each record that a conversation has on disk.

A record is the file `<uuid>.<name>`. One that is declared as a plain name has a format of its own,
or a type that its module declares. The others are JSON objects, whose types are checked on reading
because an agent without a sandbox can change the files.
"""

from typing import Any, Final, NotRequired, Self, TypedDict

from corral.runner.protocol.forge_route import FollowUp

NO_HOME: Final = "conversation-0"  # the name of a home that never exists


class Record[Content](str):
    """The name of a JSON record, with the type of its content.

    With a `key`, the content is that one field of the object. `if_damaged` stands in for content
    that cannot be read, where the absence of content would grant more.
    """

    kind: type[Content]
    key: str
    if_damaged: Content | None

    def __new__(
        cls, name: str, kind: type[Content], key: str = "", if_damaged: Content | None = None
    ) -> Self:
        record = super().__new__(cls, name)
        record.kind = kind
        record.key = key
        record.if_damaged = if_damaged
        return record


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


class Project(TypedDict, total=False):
    """The project in which a conversation works; see `projects.projects.Location`."""

    name: str
    shared: str


class Issue(TypedDict):
    """The issue whose task a conversation serves."""

    number: int
    by_label: bool
    task: NotRequired[str]  # the one that has started it
    handed_over_s: NotRequired[int | float]  # this and `digest`: see `hand_overs`
    digest: NotRequired[str]


class IssueOutcome(TypedDict, total=False):
    """What an issue task's agent has stated in its current `task`; see `forge.records.outcomes`."""

    task: str
    outcome: str
    line: str
    journal_end: int  # the offset in the conversation's journal at that time


Claims = dict[str, tuple[int, int]]  # offsets in the push log, by turn

SESSION: Final = "session"
CHOICES: Final = Record("choices", dict[str, str])  # the model, mode and so on, by category
USAGE: Final = Record("usage", dict[str, Any])  # tokens and costs
FILES: Final = Record("files", Files)
START: Final = Record("start", Start)
WORK: Final = Record("work", Work)
WORK_NOTES: Final = Record("work-notes", list[str], "notes")  # for the next prompt
UNANSWERED: Final = Record("unanswered", str, "reason")
INTERRUPTED: Final = "interrupted"  # see `acp.work.interruptions`
UNFINISHED: Final = Record("unfinished", str, "task")  # that of the latest prompt
OWN_PROGRESS: Final = "own-progress"  # an `unfinished_tasks.Progress`
RETRY_NOTES: Final = Record("retry-notes", dict[str, list[str]])  # `notes` or `unseen`
API_ERRORS: Final = "retry-after"  # see `network.api_errors`
REFUSAL: Final = Record("refusal", dict[str, str])  # `session` and `error`
HOSTS: Final = Record("hosts", list[str], "hosts")  # those that a person has granted
REFUSED_HOSTS: Final = "refused-hosts"  # see `network.refusals`
MOVED: Final = Record("moved", dict[str, None])  # to another home, until a prompt is sent there
WITHHELD: Final = Record("withheld", list[str], "names")  # variables that a script cannot change
WARNINGS: Final = Record("warnings", list[str], "digests")  # of those already shown
# These end with the session, whose id goes first.
OF_SESSION: Final = (
    *(SESSION, CHOICES, USAGE, FILES, START, WORK, UNANSWERED, INTERRUPTED, UNFINISHED),
    *(RETRY_NOTES, API_ERRORS, REFUSAL, HOSTS, REFUSED_HOSTS, MOVED, WORK_NOTES, WITHHELD),
    *(OWN_PROGRESS, WARNINGS),
)

PROJECT: Final = Record("project", Project)
LINEAGE: Final = Record("lineage", str, "session")  # the first one that this replaces
CLONE_DESCRIPTION: Final = Record("clone-description", dict[str, str])  # until a reply has it
SHORT_CLONE: Final = Record("short-clone", str, "name")  # a project whose clone has a short path
LOCKS: Final = Record("locks", dict[str, str])  # a mode, by the person who has locked it
UPLOADS: Final = "uploads"  # see `storage.uploads`
SCHEDULES: Final = "schedules"  # the tool's requests, as JSON lines
SCHEDULE_CONTEXT: Final = "schedule-context"  # see `core.wire.schedule_requests`
CHAT: Final = "chat"  # a `handoff.switches.ChatRecord`
HANDOFF: Final = "handoff"  # see `handoff.switches`
LENT: Final = Record("lent", str, "session")  # to a terminal
HOME: Final = Record("home", str, "name", if_damaged=NO_HOME)
FORGE_JOURNAL: Final = "forge-journal"  # see `forge.records.journal`
FORGE_CLAIMS: Final = Record("forge-claims", Claims)  # see `forge.push_reports`
SERVES_CHAT: Final = Record("serves-chat", dict[str, None])  # see `forge.records.home_branches`
FORGE_REQUEST: Final = "forge-request"  # see `follow.tracker`
FORGE_SIGHTINGS: Final = "forge-sightings"  # see `forge.records.sightings`
FOLLOW_UP: Final = Record("follow-up", FollowUp)
REPLYING_TURN: Final = Record("replying-turn", str, "event")  # see `forge.comments.pull_replies`
PULL_REPLY: Final = Record("pull-reply", dict[str, bool])  # likewise: whether it is posted, by key
ISSUE: Final = Record("issue", Issue)
ISSUE_OUTCOME: Final = Record("issue-outcome", IssueOutcome)
REFUSED_CHOICES: Final = Record("refused-choices", list[str], "tasks")  # see `acp.workplace`
# These last until a one-off conversation expires.
OF_CONVERSATION: Final = (
    *(PROJECT, LINEAGE, CLONE_DESCRIPTION, LOCKS, UPLOADS, SCHEDULES, SCHEDULE_CONTEXT),
    *(CHAT, HANDOFF, LENT, HOME, FORGE_JOURNAL, FORGE_CLAIMS, SHORT_CLONE, SERVES_CHAT),
    *(FORGE_REQUEST, FORGE_SIGHTINGS, FOLLOW_UP, ISSUE, ISSUE_OUTCOME, REFUSED_CHOICES),
    *(REPLYING_TURN, PULL_REPLY),
)

STEERING: Final = Record("steering", str, "turn")  # the last one with a correction
OFFER: Final = "offer"  # a person's `handoff.switches.Offer`
SOLE_USER: Final = "sole-user"  # a copy of that offer
ISSUE_SESSIONS: Final = Record("issue-sessions", list[str], "sessions")  # see `issues.tasks`
CHECK_HINT: Final = Record("check-hint", list[int], "issues")  # see `issues.check_hints`
# A lineage's first conversation has the rest.
GROUP_HOME: Final = Record("group-home", str, "name")
LATEST_PROJECT: Final = Record("latest", Project)

# These limit what a request may do, so it is refused while one of them is damaged. `CHOICES` marks
# a terminal's mode as untrusted, and `WORK` turns timers off.
LIMITS_OF_SESSION: Final[tuple[Record[Any], ...]] = (CHOICES, WORK)
LIMITS: Final[tuple[Record[Any], ...]] = (HOME, GROUP_HOME, ISSUE, FOLLOW_UP, LOCKS)


def name_holding(project: str) -> str:
    """Return the record of a clone's `projects.lineage.Holding`."""
    return f"holding-{project}"


def name_merge(project: str) -> str:
    """Return the record of what became of a clone's pushed branch; see `projects.merges.watch`."""
    return f"merge-{project}"
