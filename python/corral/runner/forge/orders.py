"""Read the request of a `cowboy pr` or `cowboy issue` command. No I/O."""

import json
from collections.abc import Sequence
from typing import Any, NamedTuple

from corral.core.errors import UsageError
from corral.core.text import storable
from corral.runner.forge.quoting import redact
from corral.runner.forge.routes import ForgeRoute, is_branch_name, owns_branch


class Order(NamedTuple):
    """A command's request. `unpushed` is the clone's commit, unless git knows it to be pushed."""

    branch: str  # the clone's current one, as the server knows it
    may_push: bool
    unpushed: str
    reference: str  # a number or link, in place of the branch
    page: int
    title: str
    body: str | None
    base: str
    is_draft: bool


def parse_order(route: ForgeRoute, stems: Sequence[str], data: bytes) -> Order:
    """`stems` are those of the branches that the conversation may push. Raises `UsageError`."""
    try:
        fields = json.loads(data)
        branch = _choose_branch(stems, fields)
        is_pushed = branch in fields.get("pushed_to", ())
        body = fields.get("body")
        return Order(
            branch=branch,
            may_push=owns_branch(stems, branch),
            unpushed="" if is_pushed else storable(fields.get("commit", "")),
            reference=storable(fields.get("reference") or ""),
            page=max(int(fields.get("page", 1)), 1),
            title=" ".join(redact(route, fields.get("title", "")).split()),
            body=None if body is None else redact(route, body),
            base=storable(fields.get("base") or ""),
            is_draft=bool(fields.get("draft")),
        )
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError, OverflowError):
        raise UsageError("the request is malformed", hint="use `cowboy pr`") from None


def _choose_branch(stems: Sequence[str], fields: dict[str, Any]) -> str:
    """Prefer a branch that the conversation may push: the work may be there under another name.

    `branches` has the current branch and its upstream, and `tips` the server's that are at HEAD.
    A current branch that the server has, with all of its commits, stands for no other.
    """
    names = fields.get("branches", [])
    if names and names[0] in fields.get("pushed_to", ()) and is_branch_name(names[0]):
        return str(names[0])
    for name in (*names, *fields.get("tips", ())):
        if owns_branch(stems, name):
            return str(name)
    return str(names[0]) if names and is_branch_name(names[0]) else ""
