"""What a poll has last seen of a pull request. No I/O."""

from collections.abc import Sequence
from datetime import datetime
from enum import IntEnum
from typing import Any, NamedTuple

from corral.runner.forge.facts import Comment, Verdict
from corral.runner.forge.status import Facts, Status, parse_status


class Depth(IntEnum):
    """How much a poll reads. Each includes the one before, and any change makes it `ALL`."""

    NOTHING = 0
    PULL = 1
    CHECKS = 2
    ALL = 3


class Review(NamedTuple):
    """A writer's review that still stands. `parts` are the ids of it and of its open comments."""

    id: str
    author: str
    verdict: str
    time_ms: int
    parts: Sequence[str]
    is_own: bool  # by the token's account


class View(NamedTuple):
    """A pull request's status, and what else decides its events. It has nobody's comments."""

    status: Status
    reviews: Sequence[Review] = ()
    has_unproved_reviewer: bool = False
    fails_on_base: bool = False  # each failed check does
    base_commit: str = ""


def parse_view(values: Sequence[Any]) -> View:
    """Read a view back from its JSON. Raises `TypeError` and `ValueError`."""
    status, reviews, *others = values
    return View(parse_status(status), [Review(*review) for review in reviews], *others)


def parse_time_ms(time: str) -> int:
    return round(datetime.fromisoformat(time).timestamp() * 1000)


def add_reviews(view: View, facts: Facts, own_login: str) -> View:
    """`facts` has the comments."""
    comments = sorted(facts.comments or (), key=lambda comment: comment.time)
    standing = _list_standing(comments)
    reviews = []
    for review in standing:
        parts = _list_open_parts(review, comments)
        if parts and facts.writers.get(review.author) and not review.is_bot:
            time_ms = parse_time_ms(review.time)
            is_own = review.author.lower() == own_login.lower()
            verdict = str(review.verdict)
            reviews.append(Review(review.id, review.author, verdict, time_ms, parts, is_own))
    people = [review.author for review in standing if not review.is_bot]
    return view._replace(
        reviews=reviews,
        has_unproved_reviewer=any(facts.writers.get(author) is None for author in people),
    )


def _list_standing(comments: Sequence[Comment]) -> list[Comment]:
    """An approval ends its author's earlier reviews, and a request for changes their approval."""
    standing: list[Comment] = []
    for review in comments:
        if review.verdict in (Verdict.APPROVED, Verdict.CHANGES_REQUESTED):
            standing = [earlier for earlier in standing if not _replaces(review, earlier)]
        if review.verdict not in (None, Verdict.DISMISSED):
            standing.append(review)
    return standing


def _replaces(review: Comment, earlier: Comment) -> bool:
    return review.author == earlier.author and Verdict.APPROVED in (review.verdict, earlier.verdict)


def _list_open_parts(review: Comment, comments: Sequence[Comment]) -> list[str]:
    """Return nothing for a review that only comments, and has no comment left.

    On Gitea, anybody's reply joins the review that it answers.
    """
    own = [one for one in comments if one.review == review.id and one.author == review.author]
    inline = [one.id for one in own if not one.is_resolved]
    if review.verdict is Verdict.COMMENTED and not review.text.strip():
        return inline
    return [review.id, *inline]
