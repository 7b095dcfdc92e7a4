"""A snapshot of a pull request: its status and reviews, as a poll has read them. No I/O.

Snapshots are stored, so a new field needs a default.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from enum import IntEnum
from typing import Any, Final

from corral.runner.forge.facts import Comment, ReviewVerdict
from corral.runner.forge.statuses.status import Facts, Status

# The order in which release 0.10 stores the fields.
_SNAPSHOT_OF_0_10: Final = "status reviews has_unverified_reviewer fails_on_base base_commit"
_REVIEW_OF_0_10: Final = "id author verdict time_ms comment_ids is_own"
_STATUS_OF_0_10: Final = """
    commit pull checks check_count failed cancelled running waiting caveat has_conflict approved_by
    may_be_approved changes_requested_by open_thread_count is_ours
"""
_PULL_OF_0_10: Final = """
    number url state head base is_draft branch title body author is_fork updated has_conflict
    merges_itself ended_by is_by_bot
"""


class ReadDepth(IntEnum):
    """How much of a pull request a poll reads. Each level includes the ones before it.

    A poll that finds the pull request changed reads `ALL`, whatever was asked for.
    """

    NOTHING = 0
    PULL = 1  # the pull request itself: its state, its head, and whether it conflicts
    CHECKS = 2
    ALL = 3  # also its branch and its reviews


@dataclass(frozen=True, slots=True)
class Review:
    """A review, without its text, by somebody who may write the repository.

    It has been neither dismissed nor replaced.
    """

    id: str
    author: str
    verdict: str
    time_ms: int
    comment_ids: Sequence[str]  # of the review itself and of its unresolved comments
    is_own: bool  # written by the token's account


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A pull request's state at one poll, with all that is needed to decide what to report.

    It is stored, so it holds the text of nobody's comments.
    """

    status: Status
    reviews: Sequence[Review] = ()
    has_unverified_reviewer: bool = False  # the forge does not say whether a reviewer may write
    fails_on_base: bool = False  # every failed check also fails on the base branch
    base_commit: str = ""  # the base branch's commit, if the poll has read it
    reviews_error: str = ""  # why the token cannot read the reviews; `reviews` are then older
    reread_ms: int = 0  # when a review that has not moved `Pull.updated` must be looked for, or 0
    has_postponed_checks: bool = False  # they are an earlier reading's, to save requests
    is_stacked: bool = False  # it was merged into a branch that is no main branch
    lacking_base: str = ""  # the branch that its merge was meant to reach, and has not


def name_fields_of_0_10(values: Sequence[Any]) -> dict[str, Any]:
    """Convert the array in which release 0.10 stores a snapshot to a JSON object.

    Raises `LookupError`, `TypeError` or `ValueError` if it is malformed.
    """
    snapshot = _name_fields(_SNAPSHOT_OF_0_10, values)
    status = _name_fields(_STATUS_OF_0_10, snapshot["status"])
    if status["pull"]:
        status["pull"] = _name_fields(_PULL_OF_0_10, status["pull"])
    reviews = [_name_fields(_REVIEW_OF_0_10, review) for review in snapshot["reviews"]]
    return snapshot | {"status": status, "reviews": reviews}


def _name_fields(names: str, values: Sequence[Any]) -> dict[str, Any]:
    return dict(zip(names.split(), values, strict=False))


def parse_time_ms(time: str) -> int:
    """Convert an ISO 8601 time to Unix milliseconds."""
    return round(datetime.fromisoformat(time).timestamp() * 1000)


def add_reviews(snapshot: Snapshot, facts: Facts, own_login: str) -> Snapshot:
    """Return the polled state with the reviews from `facts.comments` that are worth reporting.

    Those are the reviews that still stand, by people who may write the repository. Reviews by
    bots are left out. `own_login` is the token's account.
    """
    comments = sorted(facts.comments or (), key=lambda comment: comment.time)
    comments = [comment for comment in comments if not comment.has_corrals_mark]
    reviewers = {(review.id, review.author) for review in comments if review.verdict}
    comments = [_promote_request(comment, reviewers) for comment in comments]
    standing = _list_standing_reviews(comments)
    reviews = []
    for review in standing:
        comment_ids = _list_open_comment_ids(review, comments)
        is_by_writer = facts.writers.get(review.author) and not review.is_bot
        if is_by_writer and comment_ids:
            time_ms = parse_time_ms(review.time)
            is_own = review.author.lower() == own_login.lower()
            verdict = str(review.verdict)
            reviews.append(Review(review.id, review.author, verdict, time_ms, comment_ids, is_own))
    people = [review.author for review in standing if not review.is_bot]
    return replace(
        snapshot,
        reviews=reviews,
        has_unverified_reviewer=any(facts.writers.get(author) is None for author in people),
    )


def _promote_request(comment: Comment, reviewers: set[tuple[str, str]]) -> Comment:
    """Make a review of an open `/corral` comment, unless it is part of one by its author."""
    is_in_own_review = (comment.review, comment.author) in reviewers
    if not comment.addresses_corral or comment.is_resolved or is_in_own_review:
        return comment
    return comment._replace(verdict=ReviewVerdict.COMMENTED)


def _list_standing_reviews(comments: Sequence[Comment]) -> list[Comment]:
    """Return the reviews that were neither dismissed nor replaced. `comments` is oldest first.

    An approval replaces all earlier reviews by its author. A request for changes replaces only that
    author's approval.
    """
    standing: list[Comment] = []
    for review in comments:
        if review.verdict in (ReviewVerdict.APPROVED, ReviewVerdict.CHANGES_REQUESTED):
            standing = [earlier for earlier in standing if not _replaces(review, earlier)]
        if review.verdict not in (None, ReviewVerdict.DISMISSED):
            standing.append(review)
    return standing


def _replaces(review: Comment, earlier: Comment) -> bool:
    """Whether an approval or a request for changes makes an earlier review obsolete."""
    if review.author != earlier.author:
        return False
    return ReviewVerdict.APPROVED in (review.verdict, earlier.verdict)


def _list_open_comment_ids(review: Comment, comments: Sequence[Comment]) -> list[str]:
    """Return the ids of what a review asks the agent to read: itself and its unresolved comments.

    A review with neither a verdict nor a text of its own is left out, so the list can be empty.
    Only the reviewer's comments count, because on Gitea anybody's reply joins the review that it
    answers.
    """
    own = [one for one in comments if one.review == review.id and one.author == review.author]
    inline = [one.id for one in own if not one.is_resolved]
    if review.verdict is ReviewVerdict.COMMENTED and not review.text.strip():
        return inline
    return [review.id, *inline]
