"""GitLab's notes, approvals and reviewers' states, as comments and reviews. No I/O."""

from datetime import datetime
from typing import Any, Final

from corral.runner.forge.api.base import format_place, format_time
from corral.runner.forge.facts import Comment, Verdict

REVIEW_SPAN_S: Final = 30
_SYSTEM_NOTES: Final = {
    Verdict.APPROVED: "approved this merge request",
    Verdict.CHANGES_REQUESTED: "requested changes",
}


def is_shown(note: Any) -> bool:
    return not (note["system"] or note.get("internal") or note.get("confidential"))


def parse_discussions(discussions: list[Any], head: str = "") -> list[Comment]:
    """Return the shown notes. Those that can be resolved have a `thread`."""
    comments = []
    for discussion in discussions:
        for note in filter(is_shown, discussion["notes"]):
            position = note.get("position") or {}
            line = position.get("new_line") or position.get("old_line")
            comment = Comment(
                id=f"note-{note['id']}",
                time=format_time(note["created_at"]),
                author=note["author"]["username"],
                text=note["body"],
                place=format_place(position.get("new_path") or "", line),
                thread=discussion["id"] if note.get("resolvable") else "",
                is_resolved=bool(note.get("resolved")),
                # A push moves a position to the new head, unless its line has changed.
                is_outdated=position.get("head_sha", head) != head,
            )
            comments.append(comment)
    return comments


def group_reviews(comments: list[Comment]) -> list[Comment]:
    """Add a review for the thread notes that one person sent together. The API names none."""
    grouped = []
    latest: dict[str, Comment] = {}
    for comment in comments:
        if not comment.thread:
            grouped.append(comment)
            continue
        review = latest.get(comment.author)
        if review is None or _count_seconds(review, comment) > REVIEW_SPAN_S:
            review_id = f"review-{comment.id}"
            review = Comment(review_id, comment.time, comment.author, "", Verdict.COMMENTED)
            latest[comment.author] = review
            grouped.append(review)
        grouped.append(comment._replace(review=review.id))
    return grouped


def parse_verdict(user: Any, verdict: Verdict, time: str, discussions: list[Any]) -> Comment:
    """Return a verdict that stands. Its system note, if there is one, gives its id and time."""
    login = user["username"]
    notes = [
        note
        for discussion in discussions
        for note in discussion["notes"]
        if note["system"]
        and note["author"]["username"] == login
        and note["body"].startswith(_SYSTEM_NOTES[verdict])
    ]
    if not notes:
        return Comment(f"{verdict.name.lower()}-{login}", format_time(time), login, "", verdict)
    note = max(notes, key=lambda note: note["id"])
    return Comment(f"note-{note['id']}", format_time(note["created_at"]), login, "", verdict)


def _count_seconds(first: Comment, second: Comment) -> float:
    span = datetime.fromisoformat(second.time) - datetime.fromisoformat(first.time)
    return span.total_seconds()
