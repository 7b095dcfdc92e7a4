"""Reduce the forge's facts about a pull request to one status. No I/O.

`cowboy pr wait`, `cowboy pr show`, a reply's last line and following all read this status, so they
cannot disagree.
"""

import textwrap
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple

from corral.runner.forge.facts import Check, CheckState, Comment, Pull, ReviewVerdict

REASON_MAX_CHARS: Final = 300


class ChecksResult(StrEnum):
    """The result of all checks of a commit."""

    PASSED = "passed"
    FAILED = "failed"
    CANCELLED = "cancelled"  # and none has failed
    RUNNING = "running"
    WAITING = "waiting"  # for a person, and none runs
    MISSING = "missing"  # a required one has not reported, and the others have passed
    NONE = "none"
    UNKNOWN = "unknown"


class Facts(NamedTuple):
    """What has been read from the forge about one commit of a branch, and its pull request.

    `checks` and `comments` are None until they are read. `make_status` summarises the facts.
    """

    commit: str
    pull: Pull | None = None
    checks: Sequence[Check] | None = None
    caveat: str = ""  # about checks that the token cannot see
    comments: Sequence[Comment] | None = None
    writers: Mapping[str, bool | None] = {}  # whether each author may write the repository
    pushed: Sequence[str] = ()  # the commits that Corral has pushed to the branch


@dataclass(frozen=True, slots=True)
class Status:
    """A summary of a commit and its pull request: the checks, any conflict, and the reviews.

    The tuples hold the names of checks, or the logins of reviewers who may write the repository. It
    is stored, so a new field needs a default.
    """

    commit: str
    pull: Pull | None = None
    checks: ChecksResult = ChecksResult.UNKNOWN
    check_count: int = 0
    failed: tuple[str, ...] = ()
    cancelled: tuple[str, ...] = ()
    running: tuple[str, ...] = ()
    waiting: tuple[str, ...] = ()
    caveat: str = ""
    has_conflict: bool | None = False  # None while that is unknown
    approved_by: tuple[str, ...] = ()
    may_be_approved: bool = False  # by a writer, or by somebody whose rights are unknown
    changes_requested_by: tuple[str, ...] = ()
    open_thread_count: int = 0
    is_ours: bool | None = None  # whether Corral pushed the commit; None if it never pushed there
    missing: tuple[str, ...] = ()
    unstarted: tuple[str, ...] = ()  # those of `failed` that the forge did not start
    reason: str = ""  # the forge's text on the first failure whose cause is in no log
    remark: str = ""  # on Corral's own check. If that was not run, it is not among `cancelled`.

    @property
    def has_only_unstarted_failures(self) -> bool:
        """Whether checks have failed, but none of them has run, so no push can fix them."""
        return bool(self.failed) and self.failed == self.unstarted

    @property
    def is_open(self) -> bool:
        return self.pull is not None and self.pull.state == "open"

    @property
    def has_ended(self) -> bool:
        """Whether the branch was deleted, or its pull request was merged."""
        is_merged = self.pull is not None and self.pull.state == "merged"
        return is_merged or not self.commit


def make_status(facts: Facts) -> Status:
    """Summarise the facts. Checks that were not read are unknown, and never count as passed."""
    checks = facts.checks or ()
    failures = _select_checks(checks, CheckState.FAILED)
    of_forge = [check for check in checks if not check.is_corrals]
    verdicts = _find_verdicts(facts.comments or ())
    approvers = [author for author in verdicts if verdicts[author] is ReviewVerdict.APPROVED]
    objectors = [
        author for author in verdicts if verdicts[author] is ReviewVerdict.CHANGES_REQUESTED
    ]
    approvers += [
        comment.author
        for comment in facts.comments or ()
        if comment.is_lasting and comment.author not in approvers
    ]
    return Status(
        commit=facts.commit,
        pull=facts.pull,
        checks=_combine_checks(facts.checks),
        check_count=sum(not check.is_group for check in checks),
        failed=_list_check_names(checks, CheckState.FAILED),
        cancelled=_list_check_names(of_forge, CheckState.CANCELLED),
        running=_list_check_names(checks, CheckState.RUNNING),
        waiting=_list_check_names(checks, CheckState.WAITING),
        missing=_list_check_names(checks, CheckState.MISSING),
        unstarted=tuple(check.name for check in failures if not check.has_started),
        reason=_find_reason(failures),
        remark=" ".join(check.remark for check in checks if check.remark),
        caveat=facts.caveat,
        has_conflict=_find_conflict(facts),
        approved_by=tuple(filter(facts.writers.get, approvers)),
        may_be_approved=any(facts.writers.get(author) is not False for author in approvers),
        changes_requested_by=tuple(filter(facts.writers.get, objectors)),
        open_thread_count=_count_open_threads(facts.comments or ()),
        is_ours=facts.commit in facts.pushed if facts.pushed else None,
    )


def identify_failures(checks: Sequence[Check]) -> set[tuple[str, str]]:
    """Return the checks that ran and failed, in a form that is the same on every branch."""
    failures = _select_checks(checks, CheckState.FAILED)
    return {(one.origin, one.base_name or one.name) for one in failures if one.has_started}


def _combine_checks(checks: Sequence[Check] | None) -> ChecksResult:
    """Return the overall result of a commit's checks, which is that of the most urgent one."""
    if checks is None:
        return ChecksResult.UNKNOWN
    states = {check.state for check in checks}
    if CheckState.FAILED in states:
        return ChecksResult.FAILED
    if CheckState.CANCELLED in states:
        return ChecksResult.CANCELLED
    if CheckState.RUNNING in states:
        return ChecksResult.RUNNING
    if CheckState.WAITING in states:
        return ChecksResult.WAITING
    if CheckState.MISSING in states:
        return ChecksResult.MISSING
    # A workflow also succeeds if it skips every job.
    job_states = {check.state for check in checks if not check.is_group}
    if job_states & {CheckState.PASSED, CheckState.TOLERATED}:
        return ChecksResult.PASSED
    return ChecksResult.NONE


def _select_checks(checks: Sequence[Check], state: CheckState) -> list[Check]:
    """Return the checks in this state. Workflows count only if none of the forge's jobs is."""
    matching = [check for check in checks if check.state is state]
    jobs = [check for check in matching if not check.is_group]
    return jobs if any(not job.is_corrals for job in jobs) else matching


def _list_check_names(checks: Sequence[Check], state: CheckState) -> tuple[str, ...]:
    return tuple(check.name for check in _select_checks(checks, state))


def _find_reason(failures: Sequence[Check]) -> str:
    """Return the start of the first reason that the forge gives for these failures, or ""."""
    reasons = [check.reason for check in failures if check.reason]
    return textwrap.shorten(reasons[0], REASON_MAX_CHARS, placeholder="…") if reasons else ""


def _find_conflict(facts: Facts) -> bool | None:
    """Whether an open pull request conflicts with its base at this commit; None if unknown."""
    pull = facts.pull
    if pull is None or pull.state != "open":
        return False
    if pull.head != facts.commit:  # the forge has not caught up with a push
        return None
    return pull.has_conflict


def _find_verdicts(comments: Sequence[Comment]) -> dict[str, ReviewVerdict]:
    """Return each reviewer's standing verdict. A review that only comments changes none."""
    verdicts: dict[str, ReviewVerdict] = {}
    for review in sorted(comments, key=lambda comment: comment.time):
        if review.verdict is not None and review.verdict is not ReviewVerdict.COMMENTED:
            verdicts[review.author] = review.verdict
    return verdicts


def _count_open_threads(comments: Sequence[Comment]) -> int:
    """Return the number of unresolved threads of comments on the code."""
    unresolved = [comment for comment in comments if comment.place and not comment.is_resolved]
    return len({comment.thread or comment.id for comment in unresolved})
