"""Decide which of a person's requests a `!retry` means. No I/O.

docs/reference/chat-rules.md describes the same rules for users.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Final

from corral.bridge.domain import Reason
from corral.core.wire.released_texts import find_reset_ms

NO_REQUESTS: Final = (
    Reason.ANSWER_NOT_DELIVERED,
    Reason.ANSWER_UNCLEAR,
    Reason.MERGED,
    Reason.NOT_THE_ASKER,
    Reason.NOTHING_TO_RETRY,
    Reason.REDACTED,
    Reason.SENDER_NOT_ALLOWED,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class PastJob:
    """A recent job of the command's sender."""

    job_id: str
    conversation: Sequence[str | None]
    reason: str | None
    cause: str | None
    created_at: datetime
    ended_at: datetime | None
    can_retry: bool
    is_command: bool
    separate: bool
    failed_early: bool
    withdrawn_by: str | None
    is_replied_to: bool  # the command replies to one of its messages or notices
    is_in_view: bool  # it is in the command's thread, if that has one
    resets_at_ms: int | None = None  # None: an older release stored only `cause`
    has_commands: bool = False
    was_dependent: bool = False  # so it is older than `created_at` says

    @property
    def is_request(self) -> bool:
        return not self.is_command and self.reason not in (*NO_REQUESTS, Reason.NOT_APPROVED)

    @property
    def failure(self) -> tuple[object, ...]:
        """Equal for jobs that failed for the same cause."""
        reset_ms = self.resets_at_ms
        if reset_ms is None:
            reset_ms = find_reset_ms(self.cause or "")
        return (self.reason, reset_ms or self.cause)


Group = list[PastJob]  # a request, and the follow-ups that go with it


def find_candidates(jobs: Sequence[PastJob], *, is_reply: bool) -> list[Group]:
    """Return everything that the command could mean. `jobs` are in the order of admission."""
    if is_reply:
        selections = [_select_replied(group) for group in _group_jobs(jobs)]
        return [selection for selection in selections if selection]
    jobs = [job for job in jobs if job.is_in_view]
    current = [
        group
        for group in _group_jobs(jobs)
        if not group[0].withdrawn_by and not _has_moved_on(group[-1], jobs)
    ]
    failures = {group[0].failure for group in current if group[0].is_request}
    if failures:
        return [group for group in current if not _gives_way(group[0], failures)]
    return current


def _group_jobs(jobs: Sequence[PastJob]) -> list[Group]:
    """Any other request in a conversation ends its series of follow-ups."""
    groups: list[Group] = []
    latest: dict[tuple[str | None, ...], Group] = {}
    for job in jobs:
        if job.reason == Reason.MERGED:
            continue
        # Jobs that one stop has withdrawn form one series, whatever their conversations.
        key = (job.withdrawn_by,) if job.withdrawn_by else tuple(job.conversation)
        # A request takes the open series out of `latest`. It is put back if it can go on.
        group = latest.pop(key, None) if job.is_request else None
        if not job.can_retry:
            if group and job.withdrawn_by:
                latest[key] = group
            continue
        if group is None or not _goes_with(group[0], job):
            group = []
            groups.append(group)
        group.append(job)
        if job.is_request:
            latest[key] = group
    return groups


def _goes_with(head: PastJob, job: PastJob) -> bool:
    """Whether `job` was withdrawn with `head`, or failed for its cause before doing any work."""
    if job.withdrawn_by:
        return True
    if job.has_commands:  # it may be meant for another conversation or project
        return False
    return job.failed_early and job.failure == head.failure and not (head.separate or job.separate)


def _select_replied(group: Group) -> Group:
    """Return the job that the command replies to, and its follow-ups.

    Of withdrawn jobs, return only those that it replies to.
    """
    replied = [job for job in group if job.is_replied_to]
    if not replied or group[0].withdrawn_by:
        return replied
    return group[group.index(replied[0]) :]


def _has_moved_on(failed: PastJob, jobs: Sequence[PastJob]) -> bool:
    """A message that already waited when the job failed does not count."""
    ended_at = failed.ended_at or failed.created_at
    requests = [job for job in jobs if job.is_request and not job.was_dependent]
    return any(job.created_at > ended_at for job in requests)


def _gives_way(job: PastJob, failures: set[tuple[object, ...]]) -> bool:
    """A command that failed for a cause of its own could be meant as well as the request."""
    return job.reason == Reason.NOT_APPROVED or (job.is_command and job.failure in failures)
