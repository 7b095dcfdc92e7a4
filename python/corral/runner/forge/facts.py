"""What a forge says about pull requests and issues, in the same terms for each forge. No I/O."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, Literal, NamedTuple

from corral.core.issue_labels import is_same_label
from corral.runner.forge.comment_marks import read_mark

ADDRESS: Final = "/corral"  # a comment that begins with it is meant for the agent
TIME_FORMAT: Final = "%Y-%m-%dT%H:%M:%SZ"  # in UTC, so that times sort as text


@dataclass(frozen=True, slots=True)
class Pull:
    """A pull request, without its checks and comments.

    `head` is its latest commit, and stays the same once it is closed or merged. Only
    `Forge.read_pull` fills in `has_conflict`, `merges_itself`, `ended_by` and `is_by_bot`. It is
    stored, so a new field needs a default.
    """

    number: int
    url: str
    state: Literal["open", "closed", "merged"]
    head: str
    base: str = ""
    is_draft: bool = False
    branch: str = ""
    title: str = ""
    body: str = ""
    author: str = ""
    is_fork: bool = False  # its branch is in another repository
    updated: str = ""  # the forge's time of its last change
    has_conflict: bool | None = None  # None until the forge has compared it with its base
    merges_itself: bool = False  # by auto-merge or a merge queue
    ended_by: str = ""  # who merged or closed it, if the forge says
    is_by_bot: bool = False
    merged: str = ""  # the forge's time of its merge, if it says
    additions: int | None = None  # lines; None unless `read_pull` or `add_size` has found them
    deletions: int | None = None


class Subject(NamedTuple):
    """An issue or a pull request, of which only the state is known."""

    number: int
    is_pull: bool
    state: Literal["open", "closed", "merged"] = "open"


class Issue(NamedTuple):
    """An issue, without its comments."""

    number: int
    url: str
    state: Literal["open", "closed"]
    title: str
    body: str
    author: str
    is_by_bot: bool = False
    labels: tuple[str, ...] = ()
    updated: str = ""  # the forge's time of its last change
    attachments: tuple[tuple[str, str], ...] = ()  # on Gitea: each `Upload`'s key and name, by age
    assignees: tuple[str, ...] = ()
    open_blockers: int = 0  # their number, which only GitHub states here

    def has_label(self, name: str) -> bool:
        return any(is_same_label(name, label) for label in self.labels)


class Renderer(StrEnum):
    """The program that turns a forge's Markdown into its pages. They differ in what they hide."""

    GITHUB = "github"
    GITLAB = "gitlab"
    GITEA = "gitea"
    FORGEJO = "forgejo"  # also Gitea before 1.25, or of an unknown version


class Identity(NamedTuple):
    """The name and address that a forge recognises as an account's in commits."""

    name: str
    email: str


class Edit(NamedTuple):
    """A change of a text."""

    time: str  # as that of a `Comment`; empty if it is unknown
    editor: str = ""  # empty if the forge does not say


class History(NamedTuple):
    """What the forge says about the last edits of a title and a description."""

    edits: Sequence[Edit] = ()
    created: str = ""  # empty unless the forge reports the edits of both texts


class Labelling(NamedTuple):
    """The forge's record that somebody has added a label to an issue."""

    id: str
    time: str  # as that of a `Comment`
    author: str
    is_by_bot: bool


class CheckState(StrEnum):
    """The state of one CI check, in the same terms for each forge. The most urgent comes first."""

    FAILED = "failed"
    CANCELLED = "cancelled"
    RUNNING = "running"  # or queued, or held by a timer
    WAITING = "waiting"  # for a person: a manual job that blocks, or an approval
    MISSING = "missing"  # required by the base, and it has not reported
    SUPERSEDED = "superseded"  # cancelled, and its twin on the same commit runs or has a result
    TOLERATED = "tolerated"  # a failure that is allowed
    PASSED = "passed"
    SKIPPED = "skipped"  # or a manual job that blocks nothing


class Check(NamedTuple):
    """The latest run of one CI check on a commit, such as a job, a workflow or a commit status."""

    name: str
    state: CheckState
    status: str  # the forge's own word for that state
    job: str = ""  # identifies its log for `Forge.read_log`; empty if it has none
    detail: str = ""  # the forge's summary of the result
    is_group: bool = False  # a workflow or pipeline whose jobs are listed too
    reason: str = ""  # why it has failed or was cancelled, if no log says that
    has_started: bool = True  # False if it has failed without running, as when minutes are used up
    origin: str = ""  # what runs it, such as a workflow, in terms that all branches share
    base_name: str = ""  # its name on a base branch, if that can differ
    app: int | None = None  # the GitHub app that reports it, if the forge says
    is_corrals: bool = False  # Corral's own check, for which `CANCELLED` means "not run"
    remark: str = ""  # Corral's sentence on that check, such as why it was not run
    fails_on_base: bool = False  # known only of that check


class ReviewVerdict(StrEnum):
    """What a review says about a pull request as a whole."""

    APPROVED = "approved"
    CHANGES_REQUESTED = "changes requested"
    COMMENTED = "commented"
    DISMISSED = "dismissed"


class DiscussionPart(StrEnum):
    """A part of a pull request's discussion, which a token may be unable to read on its own."""

    COMMENTS = "comments"
    REVIEWS = "reviews"
    THREADS = "comments on the code"


class Comment(NamedTuple):
    """Something that a person or bot has written on a pull request or issue.

    It is a review if it has a `verdict`, a comment on the code if it has a `place`, and otherwise a
    plain comment. `id` is unique within its pull request or issue, and `time` is in UTC, as
    2026-01-31T23:59:59Z.
    """

    id: str
    time: str
    author: str
    text: str
    verdict: ReviewVerdict | None = None
    place: str = ""  # FILE or FILE:LINE
    review: str = ""  # the id of the review that it is part of
    thread: str = ""  # the same for a comment and its replies
    is_resolved: bool | None = False  # None if the forge does not say
    is_outdated: bool = False  # the code that it is about has changed
    is_bot: bool = False
    is_lasting: bool = False  # an approval that the forge counts even after its author's objection
    updated: str = ""  # others have seen this text since then, at the latest; empty if unknown
    edit: Edit | None = None  # the last one, if the forge names its editor

    @property
    def has_corrals_mark(self) -> bool:
        """Whether Corral may have posted it, with an agent's words. It is then no writer's text."""
        return read_mark(self.text) is not None

    @property
    def addresses_corral(self) -> bool:
        """Whether it is no review, and begins with the word `/corral`."""
        return not self.verdict and begins_with_address(self.text)


class Upload(NamedTuple):
    """A file that somebody has uploaded to the forge, for a description or a comment."""

    key: str  # identifies it, and is part of every link to it
    name: str = ""  # empty if only its download says
    link: str = ""  # as the text has it; empty if the file is only attached
    url: str = ""  # for its download
    needs_token: bool = False  # then `url` is one that Corral has built for the forge's own host
    time: str = ""  # of its upload, if it is attached; as that of a `Comment`
    refusal: str = ""  # why it is not downloaded


def begins_with_address(text: str) -> bool:
    return bool(re.match(rf"\s*{ADDRESS}(?![\w/-])", text, re.IGNORECASE))
