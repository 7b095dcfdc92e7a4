"""Choose the order in which pull requests merge, and find those that break the check. No I/O.

1. Take the ready ones, oldest first, and skip each that conflicts with the result so far.
2. Check the last result. Only that is proven, and not each step on the way.
3. If it fails and the base passes, bisect the order for the *culprit*, the first that breaks it.
   Bisect again for its partner. Leave the culprit out, and start again.

The caller's `Trials` merge and check. They keep their results, so a repeated question is free.
"""

from collections.abc import AsyncIterator, Collection, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple, Protocol

from corral.core.wire.pulls import OrderResult, Standing
from corral.runner.checks.outcomes import CheckState

CULPRITS_MAX: Final = 3

Numbers = tuple[int, ...]


class Candidate(NamedTuple):
    """An open pull request. In a sequence of them, a stacked one follows its parent."""

    number: int
    head: str  # empty while it is unknown
    is_ready: bool
    ancestors: Numbers = ()  # on which it is stacked, with its parent last
    is_pending: bool = False  # its checks have not ended, so it may soon be ready


@dataclass(frozen=True, slots=True)
class Culprit:
    """A pull request that breaks the check, with the evidence. It is stored."""

    number: int
    head: str
    partners: Numbers  # with which it fails; empty if the base is enough
    failed_tree: str  # of the base with it and its partners
    order_tree: str = ""  # of the last order that has left it out


class Trials(Protocol):
    """Merges pull requests into the base, one after the other, and checks the result."""

    async def merge(self, numbers: Numbers) -> str | None:
        """Return the result's tree, or None after a conflict."""

    async def check(self, numbers: Numbers) -> CheckState:
        """Return the check's verdict on the result. After a conflict, that is `NOT_RUN`."""

    async def has_failed(self, tree: str) -> bool:
        """Whether a failure of this tree is stored, and still counts."""


class MergeOrder(NamedTuple):
    """The order, what is known about its result, and why each other one is not in it."""

    numbers: Numbers
    standings: dict[int, Standing]
    result: OrderResult = OrderResult.NONE
    culprits: tuple[Culprit, ...] = ()


class _UndecidedError(Exception):
    """A run that the bisection needs has no verdict."""


async def choose_order(
    candidates: Sequence[Candidate], trials: Trials, culprits: Sequence[Culprit] = ()
) -> MergeOrder:
    """Return the order without the culprits. This runs no check."""
    left_out = {culprit.number for culprit in culprits}
    numbers: Numbers = ()
    standings = {}
    for candidate in candidates:
        number = candidate.number
        if not candidate.is_ready:
            standings[number] = Standing.NOT_READY
        elif not set(candidate.ancestors) <= set(numbers):
            standings[number] = Standing.AWAITS_PARENT
        elif number in left_out:
            standings[number] = Standing.BREAKS
        elif await trials.merge((*numbers, number)) is None:
            standings[number] = Standing.CONFLICTS
        else:
            standings[number] = Standing.ORDERED
            numbers = (*numbers, number)
    tree = await trials.merge(numbers) or ""
    noted = tuple(replace(culprit, order_tree=tree) for culprit in culprits)
    return MergeOrder(numbers, standings, culprits=noted)


async def prove_order(
    candidates: Sequence[Candidate], trials: Trials, earlier: Sequence[Culprit] = ()
) -> AsyncIterator[MergeOrder]:
    """Yield what is known before each step that may run the check, and last the outcome.

    `earlier` are the culprits of an earlier outcome.
    """
    culprits = await _select_standing_culprits(candidates, trials, earlier)
    while True:
        order = await choose_order(candidates, trials, culprits)
        if not order.numbers:
            yield order
            return
        yield order._replace(result=OrderResult.PENDING)
        state = await trials.check(order.numbers)
        if state is not CheckState.FAILED:
            result = OrderResult.PASSED if state is CheckState.PASSED else OrderResult.NOT_RUN
            break
        result = OrderResult.FAILED
        if len(culprits) >= CULPRITS_MAX:
            break
        yield order._replace(result=OrderResult.SEARCHING)
        try:
            if await _fails(trials, ()):
                result = OrderResult.FAILS_ON_BASE
                break
            culprits.append(await _find_culprit(candidates, trials, order.numbers))
        except _UndecidedError:
            break
    yield order._replace(result=result)


async def _select_standing_culprits(
    candidates: Sequence[Candidate], trials: Trials, earlier: Sequence[Culprit]
) -> list[Culprit]:
    """Return the earlier culprits that need no new search.

    One stands if the order without it still ends in the same tree, as while a person merges that
    order. It also stands if it and its partners still give the tree that has failed.
    """
    heads = {one.number: one.head for one in candidates if one.is_ready}
    unchanged = [
        culprit
        for culprit in earlier
        if heads.get(culprit.number) == culprit.head
        and await trials.has_failed(culprit.failed_tree)
    ]
    order = await choose_order(candidates, trials, unchanged)
    order_tree = await trials.merge(order.numbers)
    standing = []
    for culprit in unchanged:
        if culprit.order_tree == order_tree:
            standing.append(culprit)
        elif set(culprit.partners) <= set(order.numbers):
            clash = _add_ancestors(candidates, [*culprit.partners, culprit.number])
            if await trials.merge(clash) == culprit.failed_tree:
                standing.append(culprit)
    return standing


async def _find_culprit(candidates: Sequence[Candidate], trials: Trials, order: Numbers) -> Culprit:
    """Search an order that fails, on a base that passes. Raises `_UndecidedError`."""
    prefixes = [order[:length] for length in range(1, len(order) + 1)]
    *before, number = prefixes[await _bisect(trials, prefixes)]
    culprit = next(one for one in candidates if one.number == number)
    others = [other for other in before if other not in culprit.ancestors]
    clashes = [
        _add_ancestors(candidates, [*others[:count], number]) for count in range(len(others) + 1)
    ]
    try:
        partners = others[: await _bisect(trials, clashes)]
    except _UndecidedError:  # it is still the culprit
        partners = others
    pair = _add_ancestors(candidates, [*partners[-1:], number])
    if len(partners) > 1 and await trials.check(pair) is CheckState.FAILED:
        partners = partners[-1:]
    failed_tree = await trials.merge(_add_ancestors(candidates, [*partners, number]))
    return Culprit(number, culprit.head, tuple(partners), failed_tree or "")


async def _bisect(trials: Trials, steps: Sequence[Numbers]) -> int:
    """Return the index of a step that fails, and is the first or follows one that passes.

    The last step is known to fail. The later steps take fewer runs where the halves are uneven,
    because a late culprit needs more of them for its partner.
    """
    low = 0
    high = len(steps) - 1
    while low < high:
        middle = (low + high) // 2
        if await _fails(trials, steps[middle]):
            high = middle
        else:
            low = middle + 1
    return high


async def _fails(trials: Trials, numbers: Numbers) -> bool:
    state = await trials.check(numbers)
    if state is CheckState.NOT_RUN:
        raise _UndecidedError
    return state is CheckState.FAILED


def _add_ancestors(candidates: Sequence[Candidate], numbers: Collection[int]) -> Numbers:
    """Return these and all on which they are stacked, in the order of merging."""
    wanted = set(numbers)
    for candidate in candidates:
        if candidate.number in numbers:
            wanted.update(candidate.ancestors)
    return tuple(one.number for one in candidates if one.number in wanted)
