"""Make a pull request's one status from the forge's facts. No I/O.

`cowboy pr wait`, `cowboy pr show` and the chat's line all read this status.
"""

from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Any, NamedTuple

from corral.runner.forge.facts import Check, CheckState, Comment, Pull, Verdict


class Checks(StrEnum):
    """The result of all checks of a commit."""

    PASSED = "passed"
    FAILED = "failed"
    CANCELLED = "cancelled"  # and none has failed
    RUNNING = "running"
    WAITING = "waiting"  # for a person, and none runs
    NONE = "none"
    UNKNOWN = "unknown"


class Facts(NamedTuple):
    """What is known about one commit of a branch. A part that was not read is None."""

    commit: str
    pull: Pull | None = None
    checks: Sequence[Check] | None = None
    caveat: str = ""  # about checks that the token cannot see
    comments: Sequence[Comment] | None = None
    writers: Mapping[str, bool | None] = {}  # whether each author may write the repository
    pushed: Sequence[str] = ()  # the commits that Corral has pushed to the branch


class Status(NamedTuple):
    """The state of a commit and its pull request. The tuples name checks and people."""

    commit: str
    pull: Pull | None = None
    checks: Checks = Checks.UNKNOWN
    check_count: int = 0
    failed: tuple[str, ...] = ()
    cancelled: tuple[str, ...] = ()
    running: tuple[str, ...] = ()
    waiting: tuple[str, ...] = ()
    caveat: str = ""
    has_conflict: bool | None = False  # None while that is unknown
    approved_by: tuple[str, ...] = ()
    may_be_approved: bool = False  # also by somebody about whom the forge does not say
    changes_requested_by: tuple[str, ...] = ()
    open_thread_count: int = 0
    is_ours: bool | None = None  # whether Corral pushed the commit; None if it never pushed there

    @property
    def is_open(self) -> bool:
        return self.pull is not None and self.pull.state == "open"


def make_status(facts: Facts) -> Status:
    checks = facts.checks or ()
    verdicts = _find_verdicts(facts.comments or ())
    approvers = [author for author in verdicts if verdicts[author] is Verdict.APPROVED]
    objectors = [author for author in verdicts if verdicts[author] is Verdict.CHANGES_REQUESTED]
    return Status(
        commit=facts.commit,
        pull=facts.pull,
        checks=_judge_checks(facts.checks),
        check_count=sum(not check.is_group for check in checks),
        failed=_name_checks(checks, CheckState.FAILED),
        cancelled=_name_checks(checks, CheckState.CANCELLED),
        running=_name_checks(checks, CheckState.RUNNING),
        waiting=_name_checks(checks, CheckState.WAITING),
        caveat=facts.caveat,
        has_conflict=_judge_conflict(facts),
        approved_by=tuple(filter(facts.writers.get, approvers)),
        may_be_approved=any(facts.writers.get(author) is not False for author in approvers),
        changes_requested_by=tuple(filter(facts.writers.get, objectors)),
        open_thread_count=_count_open_threads(facts.comments or ()),
        is_ours=facts.commit in facts.pushed if facts.pushed else None,
    )


def parse_status(values: Sequence[Any]) -> Status:
    """Read a status back from its JSON. Raises `TypeError` and `ValueError`."""
    fields: list[Any] = [tuple(value) if isinstance(value, list) else value for value in values]
    status = Status(*fields)
    pull = Pull(*status.pull) if status.pull else None
    return status._replace(pull=pull, checks=Checks(status.checks))


def _judge_checks(checks: Sequence[Check] | None) -> Checks:
    if checks is None:
        return Checks.UNKNOWN
    states = {check.state for check in checks}
    if CheckState.FAILED in states:
        return Checks.FAILED
    if CheckState.CANCELLED in states:
        return Checks.CANCELLED
    if CheckState.RUNNING in states:
        return Checks.RUNNING
    if CheckState.WAITING in states:
        return Checks.WAITING
    # A workflow also succeeds if it skips every job.
    job_states = {check.state for check in checks if not check.is_group}
    if job_states & {CheckState.PASSED, CheckState.TOLERATED}:
        return Checks.PASSED
    return Checks.NONE


def _name_checks(checks: Sequence[Check], state: CheckState) -> tuple[str, ...]:
    """Name a workflow only if no job has that state."""
    matching = [check for check in checks if check.state is state]
    jobs = [check for check in matching if not check.is_group]
    return tuple(check.name for check in jobs or matching)


def _judge_conflict(facts: Facts) -> bool | None:
    pull = facts.pull
    if pull is None or pull.state != "open":
        return False
    if pull.head != facts.commit:  # the forge has not caught up with a push
        return None
    return pull.has_conflict


def _find_verdicts(comments: Sequence[Comment]) -> dict[str, Verdict]:
    """Return each reviewer's standing verdict. A review that only comments changes none."""
    verdicts: dict[str, Verdict] = {}
    for review in sorted(comments, key=lambda comment: comment.time):
        if review.verdict is not None and review.verdict is not Verdict.COMMENTED:
            verdicts[review.author] = review.verdict
    return verdicts


def _count_open_threads(comments: Sequence[Comment]) -> int:
    unresolved = [comment for comment in comments if comment.place and not comment.is_resolved]
    return len({comment.thread or comment.id for comment in unresolved})
