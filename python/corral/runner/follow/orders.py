"""What the runner asks of one poll, and what it gets back. No I/O."""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from corral.runner.follow.views import Depth, View, parse_view
from corral.runner.protocol.forge_route import ForgeRoute


class Subject(NamedTuple):
    """A pull request, and how much of it is due to be read."""

    number: int
    view: View | None
    depth: Depth


class Order(NamedTuple):
    """One poll of a repository. Its subjects begin with the one that is most overdue."""

    route: ForgeRoute
    subjects: Sequence[Subject]
    requests_max: int  # no further reading begins after that many
    spare_requests: int = 0  # until then, it also reads checks that are not due
    uses_list: bool = False  # to learn what has changed
    may_fix: bool = False


class Outcome(NamedTuple):
    """The result of a poll. A pull request that does not exist has the view None."""

    views: Mapping[int, View | None] = {}
    checked: Sequence[int] = ()  # those whose checks were read
    requests: int = 0
    list_requests: int = 0
    is_complete: bool = False  # nothing that was due is left
    refusal: str = ""  # of the token
    wait_s: float = 0  # until a rate limit ends


def parse_order(values: Sequence[Any]) -> Order:
    route, rows, *others = values
    subjects = [
        Subject(number, parse_view(view) if view else None, Depth(depth))
        for number, view, depth in rows
    ]
    return Order(route, subjects, *others)


def parse_outcome(values: Sequence[Any]) -> Outcome:
    """Raises `TypeError` and `ValueError`."""
    rows, *others = values
    views = {int(number): parse_view(view) if view else None for number, view in rows.items()}
    return Outcome(views, *others)
