"""The requests for the child processes that ask a forge, and a child's side of the exchange.

A child is always of the runner's release, so these formats can change freely.
"""

import asyncio
import sys
from collections.abc import Callable, Coroutine, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

from corral.core import codec
from corral.core.wire.issue_comments import Order
from corral.runner.forge.routes import hide_token
from corral.runner.protocol.forge_route import ForgeRoute


class BranchQuery(NamedTuple):
    """Asks for each branch's `Status`."""

    route: ForgeRoute
    branches: Sequence[str]
    wants_checks: bool
    timeout_s: float


class PullSearch(NamedTuple):
    """Asks for each conversation's pull request."""

    route: ForgeRoute
    conversations: Sequence[Sequence[str]]  # the known branches of each
    timeout_s: float


class IssueQuery(NamedTuple):
    """Asks for each issue's `IssueFacts`."""

    route: ForgeRoute
    branches: Mapping[int, Sequence[str]]  # those of its earlier tasks, by the issue's number
    timeout_s: float
    wants_links: bool = True  # its blockers and its closing pull request
    other_pulls: Mapping[int, Sequence[int]] = {}  # those of other agents' tasks, likewise


class IdentityQuery(NamedTuple):
    """Asks for the `Identity` of the token's account."""

    route: ForgeRoute
    timeout_s: float


class CommentOrders(NamedTuple):
    """Asks for issues' comments to be written, and for each order's `Receipt`."""

    route: ForgeRoute
    orders: Sequence[Order]
    label: str  # the project's `issue_label`
    lock: str  # a file, the same for all of a repository's comments
    timeout_s: float


class _HasRoute(Protocol):
    @property
    def route(self) -> ForgeRoute: ...


def serve_request[Request: _HasRoute](
    kind: type[Request], handle: Callable[[Request], Coroutine[Any, Any, object]]
) -> None:
    """Read one request from standard input, and print its result without the token."""
    request = codec.convert(codec.parse(sys.stdin.read()), kind)
    result = asyncio.run(handle(request))
    sys.stdout.buffer.write(hide_token(request.route, codec.encode(result).encode()))
