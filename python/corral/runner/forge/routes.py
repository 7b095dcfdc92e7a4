"""Helpers for a `ForgeRoute`: which branches it may push, and how its token is sent and hidden.

A route is a conversation's access to its project's repository.
"""

import base64
import re
from collections.abc import Collection
from typing import Final

from corral.runner.protocol.forge_route import URL_VARIABLE, ForgeRoute
from corral.runner.protocol.names import find_stem

__all__ = ["URL_VARIABLE", "ForgeRoute", "find_stem"]

BRANCH_MAX_CHARS: Final = 200
_INVALID_IN_BRANCH: Final = re.compile(r"[ ~^:?*\[\\]|\.\.|@\{|/[./]|[./]\Z")


def is_branch_name(name: str) -> bool:
    """Whether this is a valid name for a branch, given without `refs/heads/`."""
    if not 0 < len(name) <= BRANCH_MAX_CHARS:
        return False
    return name.isprintable() and not _INVALID_IN_BRANCH.search(name)


def owns_branch(stems: Collection[str], name: str) -> bool:
    """Whether the name is a valid branch that may be pushed, by its prefix `corral/ID`.

    `stems` are the allowed prefixes.
    """
    return is_branch_name(name) and find_stem(name) in filter(None, stems)


def can_read(route: ForgeRoute, repository: str) -> bool:
    """Whether the proxy reads this repository: the project's own, or an upstream of it."""
    return repository == route["repository"] or repository in route.get("upstream_urls", {})


def is_unattended(route: ForgeRoute) -> bool:
    """Whether the forge has started this conversation: for follow-up turns, or by a label.

    It reads only writers' text, and only adds commits to one branch.
    """
    return "follow_up" in route or route.get("is_by_label", False)


def is_followed_up(route: ForgeRoute, number: int) -> bool:
    """Whether this is the conversation in which the agent fixes this pull request unasked."""
    return "follow_up" in route and route["follow_up"]["number"] == number


def format_git_authorization(route: ForgeRoute) -> str:
    """Return the `Authorization` header that carries the token in git's requests to the forge.

    For git, GitHub and GitLab accept only Basic authentication.
    """
    user = "x-access-token" if route["kind"] == "github" else "oauth2"
    return "Basic " + base64.b64encode(f"{user}:{route['token']}".encode()).decode()


def list_token_forms(route: ForgeRoute) -> list[bytes]:
    """Return the byte strings that would reveal the token: itself, and its base64 encodings.

    There are three of those, because it can start at any of three offsets in an encoded text.
    """
    token = route["token"].encode()
    forms = [token]
    for offset in range(3):
        whole_groups = token[offset : len(token) - (len(token) - offset) % 3]
        forms.append(base64.b64encode(whole_groups))
    return [form for form in forms if form]


def hide_token(route: ForgeRoute, data: bytes) -> bytes:
    """Replace the token in the data with asterisks. The length stays, as git's framing needs."""
    for form in list_token_forms(route):
        data = data.replace(form, b"*" * len(form))
    return data
