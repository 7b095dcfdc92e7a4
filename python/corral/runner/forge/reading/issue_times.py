"""Keep Corral's comment from counting as a change of its issue.

Gitea and Forgejo date no edit of a description. There, the issue's last change of any kind stands
in for it, and a comment is such a change. So Corral's comment has in its mark when the issue had
last changed before, and a hash of its text. The hash exposes an edit that the comment has covered.
"""

from datetime import UTC, datetime
from typing import Final

from corral.runner.forge.api.base import Forge
from corral.runner.forge.api.comment_lists import CommentList
from corral.runner.forge.comment_marks import Mark, read_mark
from corral.runner.forge.facts import TIME_FORMAT, Comment, Issue
from corral.runner.forge.records.hand_overs import digest_issue

LAG_MAX_S: Final = 1  # between a comment's time and the one that it gives its issue


async def add_last_change(forge: Forge, number: int, mark: Mark, own: Comment | None) -> Mark:
    """Return the mark for Corral's next write. `own` is its comment, if that exists."""
    issue = await forge.read_issue(number) if forge.route["kind"] == "gitea" else None
    if issue is None or not issue.updated:
        return mark
    changed_s = (own and _find_earlier_change(issue, own)) or _parse_time_s(issue.updated)
    return mark._replace(changed_s=changed_s, digest=digest_issue(issue))


async def read_last_change(forge: Forge, issue: Issue) -> str:
    """Return the issue's `updated`, as it would be without Corral's comment."""
    route = forge.route
    if route["kind"] != "gitea" or not route.get("has_comments") or not issue.updated:
        return issue.updated
    for comment in await CommentList(forge, issue.number).list_all():
        changed_s = _find_earlier_change(issue, comment)
        if changed_s and comment.author.lower() == (await forge.read_own_login()).lower():
            return datetime.fromtimestamp(changed_s, UTC).strftime(TIME_FORMAT)
    return issue.updated


def _find_earlier_change(issue: Issue, comment: Comment) -> int:
    """Return the time in the comment's mark, or 0 if the issue has changed since that comment."""
    mark = read_mark(comment.text)
    if mark is None or mark.digest != digest_issue(issue):
        return 0
    updated_s = _parse_time_s(issue.updated)
    if updated_s > _parse_time_s(comment.updated or comment.time) + LAG_MAX_S:
        return 0
    return min(mark.changed_s, updated_s)


def _parse_time_s(time: str) -> int:
    return int(datetime.fromisoformat(time).timestamp())
