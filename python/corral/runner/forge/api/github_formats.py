"""Parse the JSON objects that GitHub and Gitea have in common. No I/O."""

from typing import Any, Final

from corral.runner.forge.api.base import DELETED_USER, format_time, is_about_label, read_time
from corral.runner.forge.facts import Check, CheckState, Comment, Issue, Labelling, Pull, Subject

_STATUS_STATES: Final = {
    "pending": CheckState.RUNNING,
    "success": CheckState.PASSED,
    "skipped": CheckState.SKIPPED,
}


def parse_login(user: Any) -> str:
    """Return the login from a user's JSON, or a placeholder for a deleted account."""
    return str(user["login"]) if user else DELETED_USER


def parse_pull(item: Any) -> Pull:
    repository = item["head"]["repo"] or {}  # a deleted fork has none
    return Pull(
        number=int(item["number"]),
        url=item["html_url"],
        state="merged" if item.get("merged_at") else item["state"],
        head=item["head"]["sha"],
        base=item["base"]["ref"],
        is_draft=bool(item.get("draft")),
        branch=item["head"]["ref"],
        title=item["title"],
        body=item["body"] or "",
        author=parse_login(item["user"]),
        is_fork=repository.get("id") != item["base"]["repo"]["id"],
        updated=format_time(item["updated_at"]),
        merged=format_time(item["merged_at"]) if item.get("merged_at") else "",
        is_by_bot=_is_bot(item["user"]),
        additions=_parse_count(item.get("additions")),
        deletions=_parse_count(item.get("deletions")),
    )


def _parse_count(value: object) -> int | None:
    """Return a number of lines, or None if the forge has left it out."""
    return value if isinstance(value, int) and value >= 0 else None


def parse_subject(item: Any) -> Subject:
    """Convert an item of the list of issues, which has the pull requests too."""
    pull = item.get("pull_request")
    if pull and pull.get("merged_at"):
        return Subject(int(item["number"]), is_pull=True, state="merged")
    return Subject(int(item["number"]), bool(pull), "open" if item["state"] == "open" else "closed")


def parse_issue(item: Any) -> Issue:
    assets = sorted(item.get("assets") or (), key=lambda asset: asset["id"])
    return Issue(
        number=int(item["number"]),
        url=item["html_url"],
        state=item["state"],
        title=item["title"],
        body=item.get("body") or "",
        author=parse_login(item["user"]),
        is_by_bot=_is_bot(item["user"]),
        labels=tuple(str(label["name"]) for label in item.get("labels") or ()),
        assignees=tuple(map(parse_login, item.get("assignees") or ())),
        open_blockers=int((item.get("issue_dependencies_summary") or {}).get("blocked_by") or 0),
        updated=format_time(item["updated_at"]) if item.get("updated_at") else "",
        attachments=tuple((asset["uuid"], asset["name"]) for asset in assets),
    )


def parse_labelled_issues(items: list[Any], label: str) -> list[Issue]:
    """Return the issues with this label. Gitea lists all of them if it does not know the label."""
    issues = [parse_issue(item) for item in items if not item.get("pull_request")]
    return [issue for issue in issues if issue.has_label(label)]


def find_labelling(additions: list[Any], label: str, user_key: str) -> Labelling | None:
    """Return the latest of the events that add this label. `user_key` names an event's author."""
    matching = [event for event in additions if is_about_label(event, label)]
    if not matching:
        return None
    event = max(matching, key=lambda event: event["id"])
    user = event[user_key]
    time = format_time(event["created_at"])
    return Labelling(str(event["id"]), time, parse_login(user), _is_bot(user))


def parse_status(item: Any, status: str) -> Check:
    """Convert a commit status to a check. `status` is its state, whose key differs by forge."""
    detail = " ".join(filter(None, (item.get("description"), item.get("target_url"))))
    state = _STATUS_STATES.get(status, CheckState.FAILED)
    reason = item.get("description") or ""
    return Check(item["context"], state, status, detail=detail, reason=reason)


def parse_comment(item: Any, kind: str) -> Comment:
    """Convert a comment or review to a `Comment`.

    `kind` becomes part of its id, because the forge numbers each kind separately.
    """
    return Comment(
        id=f"{kind}-{item['id']}",
        time=format_time(item.get("submitted_at") or item["created_at"]),
        author=parse_login(item["user"]),
        text=item.get("body") or "",
        is_bot=_is_bot(item["user"]),
        updated=read_time(item, "updated_at"),
    )


def _is_bot(user: Any) -> bool:
    if not user:
        return False
    is_system = user.get("id", 0) < -1  # Gitea's Actions; -1 is a deleted user
    return bool(user.get("type") == "Bot" or is_system)
