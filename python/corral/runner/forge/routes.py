"""A conversation's way to its project's repository, and the branches that it may push there."""

import base64
import re
from collections.abc import Collection
from typing import Final

from corral.runner.protocol.forge_route import URL_VARIABLE, ForgeRoute

__all__ = ["URL_VARIABLE", "ForgeRoute"]

BRANCH_MAX_CHARS: Final = 200
_INVALID_IN_BRANCH: Final = re.compile(r"[ ~^:?*\[\\]|\.\.|@\{|/[./]|[./]\Z")


def is_branch_name(name: str) -> bool:
    """Whether this is a valid name, without `refs/heads/`."""
    if not 0 < len(name) <= BRANCH_MAX_CHARS:
        return False
    return name.isprintable() and not _INVALID_IN_BRANCH.search(name)


def find_stem(branch: str) -> str:
    """Return `corral/ID` for that branch and for `corral/ID-…`."""
    return branch.partition("-")[0]


def owns_branch(stems: Collection[str], name: str) -> bool:
    return is_branch_name(name) and find_stem(name) in filter(None, stems)


def is_followed_up(route: ForgeRoute, number: int) -> bool:
    """Whether the conversation serves this pull request's follow-up turns."""
    return "follow_up" in route and route["follow_up"]["number"] == number


def format_git_authorization(route: ForgeRoute) -> str:
    """Return the header's value. For git, GitHub and GitLab accept only Basic authentication."""
    user = "x-access-token" if route["kind"] == "github" else "oauth2"
    return "Basic " + base64.b64encode(f"{user}:{route['token']}".encode()).decode()


def list_token_forms(route: ForgeRoute) -> list[bytes]:
    """Return the token, and what it becomes at each of the three offsets in a base64 text."""
    token = route["token"].encode()
    forms = [token]
    for offset in range(3):
        whole_groups = token[offset : len(token) - (len(token) - offset) % 3]
        forms.append(base64.b64encode(whole_groups))
    return [form for form in forms if form]


def hide_token(route: ForgeRoute, data: bytes) -> bytes:
    """Overwrite the token in a server's response. The length stays, as git's framing needs."""
    for form in list_token_forms(route):
        data = data.replace(form, b"*" * len(form))
    return data
