"""Convert GitLab's notes, approvals and reviewers' states to comments and reviews. No I/O."""

from datetime import datetime
from typing import Any, Final

from corral.runner.forge.api.base import format_place, format_time, read_time
from corral.runner.forge.facts import Comment, Edit, ReviewVerdict

REVIEW_SPAN_S: Final = 30
_SYSTEM_NOTES: Final = {
    ReviewVerdict.APPROVED: "approved this merge request",
    ReviewVerdict.CHANGES_REQUESTED: "requested changes",
}
_EDIT_NOTES: Final = {"title": "changed title from", "description": "changed the description"}


def is_shown(note: Any) -> bool:
    """Whether a note is an ordinary comment, and not a system, internal or confidential note."""
    return not (note["system"] or note.get("internal") or note.get("confidential"))


def parse_discussions(discussions: list[Any], head: str = "") -> list[Comment]:
    """Convert the discussions' ordinary notes to comments. Resolvable ones get a `thread`.

    `head` is the merge request's commit, by which outdated notes are recognised.
    """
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
                updated=read_time(note, "updated_at"),
            )
            comments.append(comment)
    return comments


def find_last_edit(discussions: list[Any], text: str) -> Edit | None:
    """Return the last edit that a system note records. `text` is `title` or `description`."""
    edits = [
        Edit(format_time(note["created_at"]), note["author"]["username"])
        for discussion in discussions
        for note in discussion["notes"]
        if note["system"] and note["body"].removeprefix("<p>").startswith(_EDIT_NOTES[text])
    ]
    return edits[-1] if edits else None


def group_reviews(comments: list[Comment]) -> list[Comment]:
    """Return the comments, plus a review for each batch of thread notes that one person sent.

    The API has no reviews, so a batch is the notes within `REVIEW_SPAN_S` of its first.
    """
    grouped = []
    latest: dict[str, Comment] = {}
    for comment in comments:
        if not comment.thread:
            grouped.append(comment)
            continue
        review = latest.get(comment.author)
        if review is None or _count_seconds(review, comment) > REVIEW_SPAN_S:
            review_id = f"review-{comment.id}"
            review = Comment(review_id, comment.time, comment.author, "", ReviewVerdict.COMMENTED)
            latest[comment.author] = review
            grouped.append(review)
        grouped.append(comment._replace(review=review.id))
    return grouped


def list_objectors(reviewers: list[Any], discussions: list[Any]) -> list[Any]:
    """Return the people whose request for changes stands, each in the form of a reviewer's JSON.

    An assigned reviewer has a state, which asking for another review resets. Anybody else's request
    is only a system note, and stands until they approve.
    """
    objectors = {
        item["user"]["username"]: item for item in reviewers if item["state"] == "requested_changes"
    }
    assigned = {item["user"]["username"]: item.get("created_at") for item in reviewers}
    approvals = _find_last_notes(discussions, ReviewVerdict.APPROVED)
    for login, note in _find_last_notes(discussions, ReviewVerdict.CHANGES_REQUESTED).items():
        has_approved_since = login in approvals and approvals[login]["id"] > note["id"]
        was_assigned = login in assigned and not _is_later(assigned[login], note["created_at"])
        if not (has_approved_since or was_assigned):
            objectors.setdefault(login, {"user": note["author"]})
    return list(objectors.values())


def parse_verdict(user: Any, verdict: ReviewVerdict, time: str, discussions: list[Any]) -> Comment:
    """Return a user's standing approval or request for changes as a review.

    Its id and time come from GitLab's system note about it, if the discussions have one. Only an
    assigned reviewer's request for changes withdraws their approval, so anybody else can have both.
    """
    login = user["username"]
    review_id = f"{verdict.name.lower()}-{login}"
    if note := _find_last_notes(discussions, verdict).get(login):
        review_id = f"note-{note['id']}"
        time = note["created_at"]
    is_approval = verdict is ReviewVerdict.APPROVED
    return Comment(review_id, format_time(time), login, "", verdict, is_lasting=is_approval)


def _find_last_notes(discussions: list[Any], verdict: ReviewVerdict) -> dict[str, Any]:
    """Return each person's newest system note about this verdict, by their login."""
    notes = [
        note
        for discussion in discussions
        for note in discussion["notes"]
        if note["system"] and note["body"].startswith(_SYSTEM_NOTES[verdict])
    ]
    return {note["author"]["username"]: note for note in sorted(notes, key=lambda note: note["id"])}


def _is_later(time: str | None, other: str) -> bool:
    return time is not None and datetime.fromisoformat(time) > datetime.fromisoformat(other)


def _count_seconds(first: Comment, second: Comment) -> float:
    """Return the seconds from the first comment to the second."""
    span = datetime.fromisoformat(second.time) - datetime.fromisoformat(first.time)
    return span.total_seconds()
