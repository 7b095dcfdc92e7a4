"""What a forge says about pull requests and issues, in the same terms for each forge. No I/O."""

from enum import StrEnum
from typing import Literal, NamedTuple


class Pull(NamedTuple):
    """A pull request. Once it is closed or merged, `head` stays the last commit that it had.

    Only `Forge.read_pull` fills in `has_conflict`, `merges_itself`, `ended_by` and `is_by_bot`.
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


class Issue(NamedTuple):
    """An issue, without its comments."""

    number: int
    url: str
    state: Literal["open", "closed"]
    title: str
    body: str
    author: str
    is_by_bot: bool = False


class CheckState(StrEnum):
    FAILED = "failed"
    CANCELLED = "cancelled"
    RUNNING = "running"  # or queued, or held by a timer
    WAITING = "waiting"  # for a person: a manual job that blocks, or an approval
    SUPERSEDED = "superseded"  # cancelled, and its twin on the same commit runs or has a result
    TOLERATED = "tolerated"  # a failure that is allowed
    PASSED = "passed"
    SKIPPED = "skipped"  # or a manual job that blocks nothing


class Check(NamedTuple):
    """The latest run of a check. `status` is the forge's word, and `job` identifies its log."""

    name: str
    state: CheckState
    status: str
    job: str = ""
    detail: str = ""
    is_group: bool = False  # a workflow or pipeline whose jobs are listed too


class Verdict(StrEnum):
    APPROVED = "approved"
    CHANGES_REQUESTED = "changes requested"
    COMMENTED = "commented"
    DISMISSED = "dismissed"


class Comment(NamedTuple):
    """A review, which has a `verdict`; a comment on a `place` in the code; or another comment.

    `id` is unique within its pull request or issue, and `time` is in UTC, as 2026-01-31T23:59:59Z.
    """

    id: str
    time: str
    author: str
    text: str
    verdict: Verdict | None = None
    place: str = ""  # FILE or FILE:LINE
    review: str = ""  # the id of the review that it is part of
    thread: str = ""  # the same for a comment and its replies
    is_resolved: bool | None = False  # None if the forge does not say
    is_outdated: bool = False  # the code that it is about has changed
    is_bot: bool = False
