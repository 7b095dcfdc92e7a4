"""The JSON formats that GitHub and Gitea share. No I/O."""

from typing import Any, Final

from corral.runner.forge.api.base import DELETED_USER, format_time
from corral.runner.forge.facts import Check, CheckState, Comment, Issue, Pull

_STATUS_STATES: Final = {
    "pending": CheckState.RUNNING,
    "success": CheckState.PASSED,
    "skipped": CheckState.SKIPPED,
}


def parse_login(user: Any) -> str:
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
        is_by_bot=_is_bot(item["user"]),
    )


def parse_issue(item: Any) -> Issue:
    return Issue(
        number=int(item["number"]),
        url=item["html_url"],
        state=item["state"],
        title=item["title"],
        body=item.get("body") or "",
        author=parse_login(item["user"]),
        is_by_bot=_is_bot(item["user"]),
    )


def parse_status(item: Any, status: str) -> Check:
    detail = " ".join(filter(None, (item.get("description"), item.get("target_url"))))
    state = _STATUS_STATES.get(status, CheckState.FAILED)
    return Check(item["context"], state, status, detail=detail)


def parse_comment(item: Any, kind: str) -> Comment:
    """Each `kind` of comment is numbered separately."""
    return Comment(
        id=f"{kind}-{item['id']}",
        time=format_time(item.get("submitted_at") or item["created_at"]),
        author=parse_login(item["user"]),
        text=item.get("body") or "",
        is_bot=_is_bot(item["user"]),
    )


def _is_bot(user: Any) -> bool:
    if not user:
        return False
    is_system = user.get("id", 0) < -1  # Gitea's Actions; -1 is a deleted user
    return bool(user.get("type") == "Bot" or is_system)
