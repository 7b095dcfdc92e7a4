"""Decide whether a pull request's state causes nothing, a notice or a follow-up turn. No I/O.

Each snapshot is turned into *conditions*, such as `failed:COMMIT` or `review:ID`. A condition that
has not been reported becomes due after a delay, and the due ones share one event. Because states
are compared and no feed is read, only what is still true matters after downtime.

| condition | is due | with `follow = "fix"` |
| --- | --- | --- |
| failed | once no check runs, or after 30 minutes | a turn |
| conflict | at once | a turn |
| review | after a minute, unless the agent has already read it | a turn |
| approved, ended | at once | a notice |
| cancelled | once no check runs, or after 30 minutes | a notice |
| missing | after two minutes, unless a conflict explains it | a notice |
| waiting, passed | once it has lasted 20 s, because checks appear one by one | a notice |
"""

from collections.abc import Sequence
from dataclasses import replace
from enum import StrEnum
from typing import Final, NamedTuple

from corral.core.ids import hex_id
from corral.runner.follow.records import ENDED, PullRecord
from corral.runner.follow.snapshots import Review, Snapshot
from corral.runner.forge.facts import ReviewVerdict
from corral.runner.forge.statuses.status import ChecksResult, Status
from corral.runner.protocol.names import is_corrals_branch

TURNS_MAX: Final = 5
FAILURE_WAIT_MS = 30 * 60_000
REVIEW_WAIT_MS = 60_000
SETTLE_MS = 20_000
MISSING_WAIT_MS = 120_000


class ConditionKind(StrEnum):
    """The kinds of news about a pull request, such as failed checks, a conflict or a review.

    A notice lists them in this order.
    """

    ENDED = "ended"
    CONFLICT = "conflict"
    FAILED = "failed"
    CANCELLED = "cancelled"
    WAITING = "waiting"
    MISSING = "missing"
    REVIEW = "review"
    APPROVED = "approved"
    PASSED = "passed"


class FixObstacle(StrEnum):
    """A reason why the chat is only told of a problem, and the agent is not asked to fix it."""

    NO_PERSON = "no_person"
    TURN_LIMIT = "turn_limit"
    REVIEWS_UNREAD = "reviews_unread"
    APPROVED = "approved"
    AUTO_MERGE = "auto_merge"
    MOVED_BACK = "moved_back"
    OTHERS_COMMIT = "others_commit"
    FAILS_ON_BASE = "fails_on_base"
    NOT_STARTED = "not_started"


class PendingEvent(NamedTuple):
    """News about a pull request that is ready to be sent, to its chat or for the agent to fix.

    `conditions` are the facts to report, such as `failed:COMMIT`. `obstacles` tell the reader of
    a notice why the agent gets no turn to fix them.
    """

    conditions: Sequence[str]
    starts_turn: bool = False
    obstacles: Sequence[FixObstacle] = ()


_FIXABLE: Final = (ConditionKind.CONFLICT, ConditionKind.FAILED, ConditionKind.REVIEW)
_KIND_BY_CHECKS: Final = {
    ChecksResult.FAILED: ConditionKind.FAILED,
    ChecksResult.CANCELLED: ConditionKind.CANCELLED,
    ChecksResult.WAITING: ConditionKind.WAITING,
}


def find_kind(condition: str) -> ConditionKind:
    """Return the kind of a fact such as `failed:COMMIT`, which is the part before its colon."""
    return ConditionKind(condition.partition(":")[0])


def name_passed_condition(status: Status) -> str:
    """Return `passed:COMMIT` if the checks have passed and there is no conflict, or else ""."""
    is_conflict_free = status.has_conflict is False  # None means unknown
    if status.is_open and status.checks is ChecksResult.PASSED and is_conflict_free:
        return f"{ConditionKind.PASSED}:{status.commit}"
    return ""


def name_review_condition(review: Review) -> str:
    """Return the key under which a review is reported: `approved:ID` or `review:ID`."""
    kind = (
        ConditionKind.APPROVED if review.verdict == ReviewVerdict.APPROVED else ConditionKind.REVIEW
    )
    return f"{kind}:{review.id}"


def list_conditions(snapshot: Snapshot) -> list[str]:
    """Return the pull request's reportable facts, such as `failed:COMMIT` or `review:ID`."""
    status = snapshot.status
    if not status.is_open:
        return [ENDED]
    conditions = []
    if status.has_conflict:
        conditions.append(f"{ConditionKind.CONFLICT}:{status.commit}")
    if status.has_only_unstarted_failures:  # so that a rerun's real failure is news
        conditions.append(f"{ConditionKind.FAILED}:unstarted:{status.commit}")
    elif status.checks in _KIND_BY_CHECKS:
        conditions.append(f"{_KIND_BY_CHECKS[status.checks]}:{status.commit}")
    if status.checks is ChecksResult.MISSING and not status.has_conflict:
        conditions.append(f"{ConditionKind.MISSING}:{status.commit}")
    conditions += map(name_review_condition, snapshot.reviews)
    if success := name_passed_condition(status):
        conditions.append(success)
    return conditions


def apply_snapshot(record: PullRecord, snapshot: Snapshot, now_ms: int) -> PullRecord:
    """Return the stored pull request, updated with the state just read from the forge.

    A fact such as a failed check no longer counts as reported once it has ended, so the chat is
    told again if it returns.
    """
    status = snapshot.status
    conditions = list_conditions(snapshot)
    if record.skips_past:
        reported = _list_existing_conditions(snapshot)
    else:
        reported = [
            condition
            for condition in record.reported
            if condition in conditions or _may_still_hold(condition, status)
        ]
    is_merged = status.pull is not None and status.pull.state == "merged"
    if record.is_closed and is_merged:  # it was reopened between two polls
        reported = []
    conflict_unknown_since_ms = 0
    if status.has_conflict is None:
        conflict_unknown_since_ms = record.conflict_unknown_since_ms or now_ms
    has_changed = record.snapshot is None or _fingerprint(record.snapshot) != _fingerprint(snapshot)
    return replace(
        record,
        snapshot=snapshot,
        conflict_unknown_since_ms=conflict_unknown_since_ms,
        reported=reported,
        skips_past=False,
        first_seen_ms={one: record.first_seen_ms.get(one, now_ms) for one in conditions},
        changed_ms=now_ms if has_changed else record.changed_ms,
    )


def list_unreported(record: PullRecord) -> dict[str, int]:
    """Return the facts that the chat has yet to hear, each with the Unix ms at which it is due.

    A review is left out if the agent has already read all of it and replied.
    """
    snapshot = record.snapshot
    if snapshot is None:
        return {}
    reviews = {name_review_condition(review): review for review in snapshot.reviews}
    due_ms = {}
    for condition, first_seen_ms in record.first_seen_ms.items():
        if condition in record.reported:
            continue
        kind = find_kind(condition)
        if kind is not ConditionKind.REVIEW:
            due_ms[condition] = first_seen_ms + _find_delay_ms(kind, snapshot.status)
        elif not record.has_shown(reviews[condition]):
            due_ms[condition] = min(first_seen_ms, reviews[condition].time_ms) + REVIEW_WAIT_MS
    return due_ms


def find_due_event(record: PullRecord, now_ms: int, *, may_fix: bool) -> PendingEvent | None:
    """Return the news to send about this pull request now, or None if it is not time yet.

    Facts that arrive together, such as a failed check and a review, should share one message. So
    a due fact waits for the first new review to be due, and for any other fact that is about to
    be. The message then takes all new reviews along. `may_fix` says whether the project lets the
    agent fix problems unasked, in a follow-up turn.
    """
    due_ms = list_unreported(record)
    reviews = [condition for condition in due_ms if find_kind(condition) is ConditionKind.REVIEW]
    others = [condition for condition in due_ms if condition not in reviews]
    if reviews and all(due_ms[review] > now_ms for review in reviews):
        return None
    is_another_due_soon = any(now_ms < due_ms[other] <= now_ms + SETTLE_MS for other in others)
    if is_another_due_soon:
        return None
    due = [condition for condition in due_ms if due_ms[condition] <= now_ms or condition in reviews]
    if not due:
        return None
    return choose_turn_or_notice(record, due, may_fix=may_fix)


def choose_turn_or_notice(
    record: PullRecord, conditions: Sequence[str], *, may_fix: bool
) -> PendingEvent:
    """Decide whether the agent gets a turn to fix a pull request, or the chat only a notice.

    `conditions` are the facts to report, such as `failed:COMMIT`. A turn takes those that the
    agent may fix, and leaves the others to a later notice. Only `passed` goes with it, because
    the turn's reply ends with the state of the checks anyway.
    """
    if not may_fix or record.snapshot is None:
        return PendingEvent(conditions)
    to_fix = []
    obstacles = []
    for condition in conditions:
        kind = find_kind(condition)
        if kind not in _FIXABLE:
            continue
        obstacle = _find_obstacle(record, record.snapshot, kind)
        if obstacle is None:
            to_fix.append(condition)
        elif obstacle not in obstacles:
            obstacles.append(obstacle)
    if not to_fix:
        return PendingEvent(conditions, obstacles=obstacles)
    passed = [one for one in conditions if find_kind(one) is ConditionKind.PASSED]
    return PendingEvent([*to_fix, *passed], starts_turn=True)


def needs_person(record: PullRecord, conditions: Sequence[str]) -> bool:
    """Whether this news about a pull request needs the person, and so may notify them.

    A merge or close does not, unless it strands the work. Nor does a review by the token's own
    account, which is usually that of the same person.
    """
    if record.snapshot and _is_stranded(record.snapshot):
        return True
    reviews = record.snapshot.reviews if record.snapshot else ()
    own_reviews = [name_review_condition(review) for review in reviews if review.is_own]
    others = [condition for condition in conditions if condition not in own_reviews]
    return any(find_kind(condition) is not ConditionKind.ENDED for condition in others)


def _is_stranded(snapshot: Snapshot) -> bool:
    """Whether a merge has left the work on one of Corral's branches, whose pull request has ended.

    Any other base may be long-lived, like `develop`, and be merged again at the next release.
    """
    pull = snapshot.status.pull
    return bool(snapshot.lacking_base and pull and is_corrals_branch(pull.base))


def digest_status(status: Status) -> str:
    """Return a hash of the commit, checks, conflict and verdicts of a status.

    After one notice has notified the person, the next is silent unless this hash has changed.
    """
    reviewers = (*status.approved_by, "", *status.changes_requested_by)
    conflict = str(bool(status.has_conflict))
    return hex_id("cowboy/pull-status/1", status.commit, status.checks, conflict, *reviewers)


def _find_obstacle(
    record: PullRecord, snapshot: Snapshot, kind: ConditionKind
) -> FixObstacle | None:
    """Return why the agent may not be asked to fix this kind of problem, or None if it may."""
    status = snapshot.status
    if kind is ConditionKind.FAILED and status.has_only_unstarted_failures:
        return FixObstacle.NOT_STARTED
    if not record.address.is_from_person:
        return FixObstacle.NO_PERSON
    if record.turn_count >= TURNS_MAX:
        return FixObstacle.TURN_LIMIT
    if snapshot.reviews_error:
        return FixObstacle.REVIEWS_UNREAD
    if status.may_be_approved:
        return FixObstacle.APPROVED
    if status.pull and status.pull.merges_itself:
        return FixObstacle.AUTO_MERGE
    if kind is not ConditionKind.REVIEW and not status.is_ours:
        return FixObstacle.MOVED_BACK if record.is_moved_back else FixObstacle.OTHERS_COMMIT
    if kind is ConditionKind.FAILED and snapshot.fails_on_base:
        return FixObstacle.FAILS_ON_BASE
    return None


def _find_delay_ms(kind: ConditionKind, status: Status) -> int:
    """Return how long a fact such as a failed check must last before it is reported.

    This does not apply to reviews.
    """
    if kind in (ConditionKind.FAILED, ConditionKind.CANCELLED) and status.running:
        return FAILURE_WAIT_MS
    if kind is ConditionKind.MISSING:
        return MISSING_WAIT_MS
    return SETTLE_MS if kind in (ConditionKind.WAITING, ConditionKind.PASSED) else 0


def _list_existing_conditions(snapshot: Snapshot) -> list[str]:
    """Return the facts, such as failed checks, that predate following and are not reported.

    A forge may look for a conflict only once it is asked. Its later answer is then no change, so
    both possible answers are included.
    """
    conditions = list_conditions(snapshot)
    status = snapshot.status
    if status.has_conflict is None:
        conditions.append(f"{ConditionKind.CONFLICT}:{status.commit}")
        if status.checks is ChecksResult.PASSED:
            conditions.append(f"{ConditionKind.PASSED}:{status.commit}")
    return conditions


def _may_still_hold(condition: str, status: Status) -> bool:
    """Whether a fact such as `failed:COMMIT` stays reported, though the new status lacks it.

    It does while the forge gives no answer on it for the same commit. A review always does, so that
    it is never reported twice.
    """
    kind = find_kind(condition)
    if kind in (ConditionKind.REVIEW, ConditionKind.APPROVED):
        return True
    if not condition.endswith(f":{status.commit}"):
        return False
    if kind is ConditionKind.CONFLICT:
        return status.has_conflict is None or not status.is_open
    if status.checks is ChecksResult.UNKNOWN:
        return True
    return (
        kind is ConditionKind.PASSED
        and status.checks is ChecksResult.PASSED
        and status.has_conflict is None
    )


def _fingerprint(snapshot: Snapshot) -> tuple[object, ...]:
    """Return the values of a snapshot that differ if the pull request has changed.

    An unknown conflict counts as none here: when the base moves, the forge compares again, and that
    is no change of the pull request.
    """
    status = snapshot.status
    updated = status.pull.updated if status.pull else ""
    return status.is_open, status.commit, updated, status.checks, bool(status.has_conflict)
