"""Decide from a pull request's record whether it causes nothing, a notice or a turn. No I/O.

States are compared, and no feed is read, so after downtime only what still holds matters.

| condition | is news | with `fix` |
| --- | --- | --- |
| failed | once no check runs, or after 30 minutes | a turn |
| conflict | at once | a turn |
| review | after a minute, unless a turn has shown it | a turn |
| approved, ended | at once | a notice |
| cancelled | once no check runs, or after 30 minutes | a notice |
| waiting, passed | once it has lasted, because checks appear one by one | a notice |
"""

from collections.abc import Sequence
from enum import StrEnum
from typing import Final, NamedTuple

from corral.core.ids import hex_id
from corral.runner.follow.records import Followed
from corral.runner.follow.views import Review, View
from corral.runner.forge.facts import Verdict
from corral.runner.forge.status import Checks, Status

TURNS_MAX: Final = 5
FAILURE_WAIT_MS = 30 * 60_000
REVIEW_WAIT_MS = 60_000
SETTLE_MS = 20_000


class Kind(StrEnum):
    """A condition's kind, in the order in which a notice tells them."""

    ENDED = "ended"
    CONFLICT = "conflict"
    FAILED = "failed"
    CANCELLED = "cancelled"
    WAITING = "waiting"
    REVIEW = "review"
    APPROVED = "approved"
    PASSED = "passed"


class Obstacle(StrEnum):
    """Why something that would start a turn gets only a notice."""

    NO_PERSON = "no_person"
    TURN_LIMIT = "turn_limit"
    APPROVED = "approved"
    AUTO_MERGE = "auto_merge"
    OTHERS_COMMIT = "others_commit"
    FAILS_ON_BASE = "fails_on_base"


class News(NamedTuple):
    """The conditions that share one turn or notice."""

    conditions: Sequence[str]
    starts_turn: bool = False
    obstacles: Sequence[Obstacle] = ()


_FIXABLE: Final = (Kind.CONFLICT, Kind.FAILED, Kind.REVIEW)
_OF_CHECKS: Final = {
    Checks.FAILED: Kind.FAILED,
    Checks.CANCELLED: Kind.CANCELLED,
    Checks.WAITING: Kind.WAITING,
}


def find_kind(condition: str) -> Kind:
    return Kind(condition.partition(":")[0])


def name_success(status: Status) -> str:
    """Return the condition of passed checks without a conflict, or nothing."""
    is_good = status.is_open and status.checks is Checks.PASSED and status.has_conflict is False
    return f"{Kind.PASSED}:{status.commit}" if is_good else ""


def name_review(review: Review) -> str:
    kind = Kind.APPROVED if review.verdict == Verdict.APPROVED else Kind.REVIEW
    return f"{kind}:{review.id}"


def list_conditions(view: View) -> list[str]:
    status = view.status
    if not status.is_open:
        return [f"{Kind.ENDED}:"]
    conditions = []
    if status.has_conflict:
        conditions.append(f"{Kind.CONFLICT}:{status.commit}")
    if status.checks in _OF_CHECKS:
        conditions.append(f"{_OF_CHECKS[status.checks]}:{status.commit}")
    conditions += map(name_review, view.reviews)
    if success := name_success(status):
        conditions.append(success)
    return conditions


def observe(record: Followed, view: View, now_ms: int) -> Followed:
    """Return the record with a new view. A condition that has ended is news again if it returns."""
    conditions = list_conditions(view)
    reported = [one for one in record.reported if one in conditions or _may_hold(one, view.status)]
    since_ms = {condition: record.since_ms.get(condition, now_ms) for condition in conditions}
    has_changed = record.view is None or _summarise(record.view) != _summarise(view)
    is_comparing = view.status.has_conflict is None
    return record._replace(
        view=view,
        comparing_ms=(record.comparing_ms or now_ms) if is_comparing else 0,
        reported=_list_past(view) if record.skips_past else reported,
        skips_past=False,
        since_ms=since_ms,
        changed_ms=now_ms if has_changed else record.changed_ms,
    )


def list_unreported(record: Followed) -> dict[str, int]:
    """Return the conditions that nothing has dealt with, each with the time when it is news."""
    view = record.view
    if view is None:
        return {}
    reviews = {name_review(review): review for review in view.reviews}
    due_ms = {}
    for condition, since_ms in record.since_ms.items():
        if condition in record.reported:
            continue
        kind = find_kind(condition)
        if kind is not Kind.REVIEW:
            due_ms[condition] = since_ms + _find_delay_ms(kind, view.status)
        elif not set(reviews[condition].parts) <= set(record.shown):
            due_ms[condition] = min(since_ms, reviews[condition].time_ms) + REVIEW_WAIT_MS
    return due_ms


def find_news(record: Followed, now_ms: int, *, may_fix: bool) -> News | None:
    """What is due waits for the reviews and the checks that came with it, to share their news."""
    due_ms = list_unreported(record)
    reviews = [condition for condition in due_ms if find_kind(condition) is Kind.REVIEW]
    if reviews and min(due_ms[review] for review in reviews) > now_ms:
        return None
    if any(now_ms < due_ms[one] <= now_ms + SETTLE_MS for one in due_ms if one not in reviews):
        return None
    due = [one for one in due_ms if due_ms[one] <= now_ms or one in reviews]
    return judge_conditions(record, due, may_fix=may_fix) if due else None


def judge_conditions(record: Followed, conditions: Sequence[str], *, may_fix: bool) -> News:
    """Return a turn for those that allow one, or else a notice for all."""
    fixable = [one for one in conditions if find_kind(one) in _FIXABLE]
    if not may_fix or record.view is None:
        return News(conditions)
    obstacles = {one: _find_obstacle(record, record.view, find_kind(one)) for one in fixable}
    if free := [one for one in fixable if obstacles[one] is None]:
        # The turn's own line has the checks.
        passed = [one for one in conditions if find_kind(one) is Kind.PASSED]
        return News([*free, *passed], starts_turn=True)
    return News(conditions, obstacles=list(dict.fromkeys(filter(None, obstacles.values()))))


def needs_person(record: Followed, conditions: Sequence[str]) -> bool:
    """An end needs nobody, and people know what they have done through the token's account."""
    own = [name_review(one) for one in record.view.reviews if one.is_own] if record.view else []
    return any(find_kind(one) is not Kind.ENDED and one not in own for one in conditions)


def digest_status(status: Status) -> str:
    """Return what must change before a further notice rings."""
    reviewers = (*status.approved_by, "", *status.changes_requested_by)
    conflict = str(bool(status.has_conflict))
    return hex_id("cowboy/pull-status/1", status.commit, status.checks, conflict, *reviewers)


def _find_obstacle(record: Followed, view: View, kind: Kind) -> Obstacle | None:
    status = view.status
    if not record.address.is_persons:
        return Obstacle.NO_PERSON
    if record.turn_count >= TURNS_MAX:
        return Obstacle.TURN_LIMIT
    if status.may_be_approved:
        return Obstacle.APPROVED
    if status.pull and status.pull.merges_itself:
        return Obstacle.AUTO_MERGE
    if kind is not Kind.REVIEW and not status.is_ours:
        return Obstacle.OTHERS_COMMIT
    if kind is Kind.FAILED and view.fails_on_base:
        return Obstacle.FAILS_ON_BASE
    return None


def _find_delay_ms(kind: Kind, status: Status) -> int:
    if kind in (Kind.FAILED, Kind.CANCELLED) and status.running:
        return FAILURE_WAIT_MS
    return SETTLE_MS if kind in (Kind.WAITING, Kind.PASSED) else 0


def _list_past(view: View) -> list[str]:
    """A forge may compare only when it is asked. Either result is then as old as the commit."""
    conditions = list_conditions(view)
    status = view.status
    if status.has_conflict is None:
        conditions.append(f"{Kind.CONFLICT}:{status.commit}")
        if status.checks is Checks.PASSED:
            conditions.append(f"{Kind.PASSED}:{status.commit}")
    return conditions


def _may_hold(condition: str, status: Status) -> bool:
    """Whether the forge has left it open. A review is never news twice."""
    kind = find_kind(condition)
    if kind in (Kind.REVIEW, Kind.APPROVED):
        return True
    if not condition.endswith(f":{status.commit}"):
        return False
    if kind is Kind.CONFLICT:
        return status.has_conflict is None
    if status.checks is Checks.UNKNOWN:
        return True
    return kind is Kind.PASSED and status.checks is Checks.PASSED and status.has_conflict is None


def _summarise(view: View) -> tuple[object, ...]:
    """A moving base, and the comparison that follows it, are no change of the pull request."""
    status = view.status
    updated = status.pull.updated if status.pull else ""
    return status.commit, updated, status.checks, bool(status.has_conflict)
