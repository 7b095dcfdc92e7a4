"""Reduce a followed pull request's record to the facts that the bridge lists. No I/O."""

from dataclasses import replace
from typing import Final

from corral.core.wire.pulls import Checks, Lifecycle, OrderResult, Place, PullFacts, Standing
from corral.runner.follow import event_rules
from corral.runner.follow.records import PullRecord
from corral.runner.forge.statuses.status import ChecksResult

NOTICE_TRANSIT_MS: Final = 2000  # so that a report does not overtake a notice
TURN_TRANSIT_MS: Final = 60_000  # by then, the bridge has a sent turn as a job, or has refused it
_CHECKS: Final = {
    ChecksResult.PASSED: Checks.PASSED,
    ChecksResult.FAILED: Checks.FAILED,
    ChecksResult.RUNNING: Checks.PENDING,
    ChecksResult.CANCELLED: Checks.NOT_RUN,
    ChecksResult.WAITING: Checks.NOT_RUN,
    ChecksResult.MISSING: Checks.NOT_RUN,
    ChecksResult.NONE: Checks.NONE,
    ChecksResult.UNKNOWN: Checks.UNKNOWN,
}


def make_facts(
    record: PullRecord,
    now_ms: int,
    place: Place | None = None,
    *,
    may_fix: bool = False,
    is_in_use: bool = False,
) -> PullFacts | None:
    """Return None if no poll has read it. `may_fix`: its project starts follow-up turns."""
    snapshot = record.snapshot
    if snapshot is None or snapshot.status.pull is None:
        return None
    status = snapshot.status
    pull = snapshot.status.pull
    facts = PullFacts(
        pull=record.key,
        url=record.url,
        lifecycle=Lifecycle(pull.state),
        additions=pull.additions,
        deletions=pull.deletions,
    )
    if not status.is_open:
        return replace(facts, is_settled=True)
    facts = replace(
        facts,
        place=place,
        is_draft=pull.is_draft,
        checks=Checks.PENDING,
        has_requested_changes=None if snapshot.reviews_error else bool(status.changes_requested_by),
        is_in_use=is_in_use,
    )
    if _may_be_outdated(record):
        return facts
    awaits_first_check = status.checks is ChecksResult.NONE and not record.is_settled
    facts = replace(
        facts,
        checks=Checks.PENDING if awaits_first_check else _CHECKS[status.checks],
        has_conflict=status.has_conflict,
        is_turn_due=may_fix and _is_turn_due(record, now_ms),
    )
    has_unsent_news = (
        bool(_list_unreported(record)) or now_ms - record.last_event_ms < NOTICE_TRANSIT_MS
    )
    is_busy = is_in_use or facts.is_turn_due or facts.checks is Checks.PENDING
    return replace(facts, is_settled=not (is_busy or has_unsent_news or _is_being_compared(place)))


def _list_unreported(record: PullRecord) -> list[str]:
    return list(event_rules.list_unreported(record)) if record.address.channel else []


def _is_being_compared(place: Place | None) -> bool:
    """Whether its merge order is still to come. A `reason` says why it will not."""
    if place is None:
        return False
    is_untested = place.standing is Standing.UNTESTED and not place.reason
    return is_untested or place.result in (OrderResult.PENDING, OrderResult.SEARCHING)


def _may_be_outdated(record: PullRecord) -> bool:
    """Whether Corral has pushed it, or its own check has changed, since the last poll."""
    was_seen_by_poll = record.changed_ms in record.first_seen_ms.values()
    return not (record.is_read_since_change or was_seen_by_poll)


def _is_turn_due(record: PullRecord, now_ms: int) -> bool:
    """Whether a follow-up turn will be sent, or is on its way to the bridge."""
    unstarted = record.turn_events.keys() - set(record.started_events)
    if unstarted and now_ms - record.last_event_ms < TURN_TRANSIT_MS:
        return True
    unreported = _list_unreported(record)
    return event_rules.choose_turn_or_notice(record, unreported, may_fix=True).starts_turn
