"""Read the number or link by which a command names an issue or pull request. No I/O."""

import re
from typing import Final, Literal, NamedTuple
from urllib.parse import unquote, urlsplit

from corral.core.errors import UsageError
from corral.runner.forge.routes import ForgeRoute

ReferenceKind = Literal["issue", "pull"]

_NUMBER: Final = re.compile(r"([#!]?)([1-9][0-9]{0,8})")
_PAGE: Final = re.compile(r"(?:-/)?(\w+)/([1-9][0-9]{0,8})(?:/.*)?")
_KINDS: Final[dict[str, ReferenceKind]] = {
    "issues": "issue",
    "work_items": "issue",
    "pull": "pull",
    "pulls": "pull",
    "merge_requests": "pull",
}


class Reference(NamedTuple):
    """An issue or pull request of the project's repository, by its number."""

    kind: ReferenceKind
    number: int


def parse_reference(route: ForgeRoute, text: str, kind: ReferenceKind) -> Reference:
    """Parse `7`, `#7`, `!7` or a link into this repository. Raises `UsageError` for anything else.

    `kind` applies where the text does not say which it is.
    """
    if number := _NUMBER.fullmatch(text.strip()):
        return Reference("pull" if number[1] == "!" else kind, int(number[2]))
    root = _normalise_link(f"{route['url']}/{route['repository']}/")
    link = _normalise_link(text.strip())
    page = _PAGE.fullmatch(link.removeprefix(root))
    is_in_repository = link.startswith(root)
    if not is_in_repository or page is None or page[1] not in _KINDS:
        raise UsageError(
            "that is no number, and no link to an issue or pull request of this project",
            hint=f"only those of {route['url']}/{route['repository']} can be read",
        )
    return Reference(_KINDS[page[1]], int(page[2]))


def _normalise_link(link: str) -> str:
    """Return a link's host and path in lower case and without `www.`, for comparison."""
    try:
        parts = urlsplit(link if "://" in link else f"//{link}")
    except ValueError:
        return ""
    return (parts.netloc + unquote(parts.path)).lower().removeprefix("www.")
