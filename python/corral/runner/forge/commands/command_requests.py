"""Parse the request that a `cowboy pr` or `cowboy issue` command sends to the proxy. No I/O."""

import json
from collections.abc import Sequence
from typing import Any, NamedTuple

from corral.core.errors import UsageError
from corral.core.text import storable
from corral.runner.forge.reading.quoting import redact
from corral.runner.forge.routes import ForgeRoute, is_branch_name, owns_branch


class CommandRequest(NamedTuple):
    """The arguments of one `cowboy pr` or `cowboy issue` command, and the state of its clone."""

    branch: str  # the clone's current one, as the server knows it
    may_push: bool  # the conversation may push that branch
    unpushed: str  # the clone's commit, or empty if git knows it to be pushed
    reference: str  # a number or link, in place of the branch
    page: int
    title: str
    body: str | None
    base: str
    is_draft: bool


def parse_command_request(route: ForgeRoute, stems: Sequence[str], data: bytes) -> CommandRequest:
    """Parse the JSON of a `cowboy pr` or `cowboy issue` command, and redact secrets in it.

    Its title and body are redacted. `stems` are the branches `corral/ID` that the conversation
    may push, each also with a suffix. Raises `UsageError` if the request is malformed.
    """
    try:
        fields = json.loads(data)
        branch = _choose_branch(stems, fields)
        is_pushed = branch in fields.get("pushed_to", ())
        body = fields.get("body")
        return CommandRequest(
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
    except ValueError, LookupError, TypeError, AttributeError, RecursionError, OverflowError:
        raise UsageError("the request is malformed", hint="use `cowboy pr`") from None


def _choose_branch(stems: Sequence[str], fields: dict[str, Any]) -> str:
    """Return the server's branch that the command is about, or "" if the clone is on none.

    That is the current branch if the server has all of its commits. Otherwise the commits may be
    pushed under another name, so a branch that the conversation may push, by the prefixes in
    `stems`, is preferred. In `fields`, `branches` has the current branch and its upstream, and
    `tips` the server's branches at HEAD.
    """
    names = fields.get("branches", [])
    is_current_pushed = bool(names) and names[0] in fields.get("pushed_to", ())
    if is_current_pushed and is_branch_name(names[0]):
        return str(names[0])
    for name in (*names, *fields.get("tips", ())):
        if owns_branch(stems, name):
            return str(name)
    if names and is_branch_name(names[0]):
        return str(names[0])
    return ""
