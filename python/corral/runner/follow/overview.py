"""Describe a followed pull request for `!pulls`. No I/O."""

from corral.core.wire.pulls import Entry
from corral.runner.follow import news
from corral.runner.follow.news import Kind
from corral.runner.follow.records import Followed
from corral.runner.follow.views import View
from corral.runner.forge.status_texts import describe_status


def describe_record(record: Followed, now_ms: int, *, is_worked_on: bool) -> Entry:
    view = record.view
    if view is None or view.status.pull is None:
        return Entry(
            record.key, record.number, record.url, "", status="", needs_person=False, age_s=None
        )
    sentences = [describe_status(view.status), _describe_reviews(view)]
    if view.status.pull.is_draft:
        sentences.insert(0, "It is a draft.")
    if is_worked_on:
        sentences.append("The agent is working on it.")
    return Entry(
        pull=record.key,
        number=record.number,
        url=record.url,
        title=view.status.pull.title,
        status=" ".join(filter(None, sentences)),
        needs_person=not is_worked_on and _waits_for_person(record, view),
        age_s=max(now_ms - record.read_ms, 0) // 1000,
    )


def _describe_reviews(view: View) -> str:
    if view.status.changes_requested_by:
        return "A writer has requested changes."
    if view.status.approved_by:
        return "A writer has approved it."
    return "It has a review." if view.reviews else ""


def _waits_for_person(record: Followed, view: View) -> bool:
    """Otherwise it waits for its checks, or for an event that is about to come."""
    unreported = [news.find_kind(one) for one in news.list_unreported(record)]
    if any(kind is not Kind.PASSED for kind in unreported):
        return False
    if view.status.has_conflict or view.status.failed:
        return True
    has_unread_review = any(not set(one.parts) <= set(record.shown) for one in view.reviews)
    return has_unread_review or not view.status.running
