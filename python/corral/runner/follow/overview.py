"""Describe a followed pull request for `!pulls`. No I/O."""

from corral.core.wire.pulls import Entry
from corral.core.wire.values import TEXT_MAX_CHARS
from corral.runner.follow import event_rules
from corral.runner.follow.event_rules import ConditionKind
from corral.runner.follow.pull_facts import make_facts
from corral.runner.follow.records import PullRecord
from corral.runner.follow.snapshots import Snapshot
from corral.runner.forge.statuses.status import ChecksResult
from corral.runner.forge.statuses.status_texts import describe_others_push, describe_status
from corral.runner.spending.texts import format_estimate


def describe_record(
    record: PullRecord, now_ms: int, *, is_in_use: bool, staleness: str = "", may_fix: bool = False
) -> Entry:
    """Return a pull request's entry for the chat command `!pulls`, as of the last poll.

    `is_in_use` says whether the agent is working on it now, and `staleness` why polls do not
    update it, if they do not. `may_fix` says whether its project starts follow-up turns.
    """
    snapshot = record.snapshot
    cost = _describe_cost(record)
    if snapshot is None or snapshot.status.pull is None:
        status = f"Its state is unknown, because {staleness}." if staleness else ""
        status = f"{status} {cost}".strip()
        return Entry(
            record.key, record.number, record.url, "", status, needs_person=False, age_s=None
        )
    sentences = [describe_status(snapshot.status), _describe_reviews(snapshot)]
    if snapshot.status.pull.is_draft:
        sentences.insert(0, "It is a draft.")
    remarks = _list_remarks(snapshot)
    if staleness:  # first, because a long status is cut
        sentences.insert(0, f"These facts are stale, because {staleness}.")
        remarks.insert(0, sentences[0])
    if is_in_use:
        sentences.append("The agent is working on it.")
    return Entry(
        pull=record.key,
        number=record.number,
        url=record.url,
        title=snapshot.status.pull.title,
        status=_end_with(" ".join(filter(None, sentences)), cost),
        needs_person=not is_in_use and _waits_for_person(record, snapshot),
        age_s=max(now_ms - record.read_ms, 0) // 1000,
        facts=make_facts(record, now_ms, may_fix=may_fix, is_in_use=is_in_use),
        remarks=_end_with(" ".join(filter(None, remarks)), cost),
    )


def _list_remarks(snapshot: Snapshot) -> list[str]:
    """Return the sentences that its state in the bridge's words does not replace."""
    status = snapshot.status
    remarks = [status.remark]
    if status.caveat and status.checks is ChecksResult.PASSED:
        remarks.append("The token may not see all checks.")
    if status.waiting:
        remarks.append("A check waits for a person.")
    if status.is_ours is False:
        remarks.append(describe_others_push(status))
    if not status.changes_requested_by:
        remarks.append(_describe_reviews(snapshot))
    return remarks


def _describe_cost(record: PullRecord) -> str:
    """Return one sentence on what the work on a pull request has cost, or "" if none is known."""
    if not record.task_costs:
        return ""
    amount = sum(record.task_costs.values()) / 1_000_000
    estimate = format_estimate(
        amount, has_unpriced=record.has_unpriced_cost, is_guess=record.has_guessed_cost
    )
    return f"Cost so far: {estimate}."


def _end_with(status: str, last: str) -> str:
    """Add a sentence to the status, which is cut so that the bridge cuts nothing of it."""
    if not last:
        return status
    return f"{status[: TEXT_MAX_CHARS - len(last) - 1]} {last}".strip()


def _describe_reviews(snapshot: Snapshot) -> str:
    """Return one sentence on the reviews' verdict, or "" if there is no review."""
    if snapshot.status.changes_requested_by:
        return "A writer has requested changes."
    if snapshot.status.approved_by:
        return "A writer has approved it."
    return "It has a review." if snapshot.reviews else ""


def _waits_for_person(record: PullRecord, snapshot: Snapshot) -> bool:
    """Whether a person must act next, as no checks run and no news is about to be sent."""
    unreported = [event_rules.find_kind(one) for one in event_rules.list_unreported(record)]
    if any(kind is not ConditionKind.PASSED for kind in unreported):
        return False
    if snapshot.status.has_conflict or snapshot.status.failed:
        return True
    has_unread_review = not all(map(record.has_shown, snapshot.reviews))
    return has_unread_review or not snapshot.status.running
