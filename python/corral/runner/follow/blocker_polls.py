"""Ask the forge what still blocks waiting tasks, within the token's budget for polling."""

import asyncio
import contextlib
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from corral.runner.follow.request_budget import RequestBudgets
from corral.runner.forge.api.rate_limits import RateLimit
from corral.runner.forge.child_calls import ask_forge
from corral.runner.issues.facts import IssueFacts
from corral.runner.projects.repositories.git import Git
from corral.runner.protocol.forge_route import ForgeRoute

FORGE_TIMEOUT_S = 14.0
BUDGET_TIMEOUT_S = 20.0
REQUESTS_PER_ISSUE: Final = 3
_CHILD: Final = f"{__package__}.blockers_main"


class BlockerPoll(NamedTuple):
    """The child's request. It begins no further issue once it has made `requests_max`."""

    route: ForgeRoute
    numbers: Sequence[int]
    requests_max: int
    response_cache: str
    timeout_s: float


class BlockerFindings(NamedTuple):
    """The issues that the child has asked about, and what that has used of the token's limits."""

    facts: Mapping[int, IssueFacts]
    requests: int
    limits: Mapping[str, RateLimit]
    wait_s: float


async def poll_blockers(
    git: Git, budgets: RequestBudgets, route: ForgeRoute, numbers: Sequence[int]
) -> Mapping[int, IssueFacts]:
    """Return the facts of the first issues, as many as the budget allows now."""
    async with contextlib.AsyncExitStack() as stack:
        may_poll = False
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(BUDGET_TIMEOUT_S):
                reservation = budgets.reserve(route, REQUESTS_PER_ISSUE)
                may_poll = await stack.enter_async_context(reservation)
        return await _run_child(git, budgets, route, numbers) if may_poll else {}


async def _run_child(
    git: Git, budgets: RequestBudgets, route: ForgeRoute, numbers: Sequence[int]
) -> Mapping[int, IssueFacts]:
    budget = budgets.read(route)
    levels = [budget.level, *(quota.level for quota in budget.quotas.values())]
    allowed = max(1, int(min(levels)))
    poll = BlockerPoll(route, numbers, allowed, str(budgets.response_cache), FORGE_TIMEOUT_S)
    found = await ask_forge(git, _CHILD, poll, BlockerFindings)
    if found is None:  # it may have used all that it was allowed
        budgets.empty_quotas(route)
        found = BlockerFindings({}, allowed, {}, 0)
    budgets.spend(route, found.requests, found.limits, found.wait_s)
    return found.facts
