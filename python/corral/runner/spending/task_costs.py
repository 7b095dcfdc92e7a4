"""Name a request's task, and tell its producer what that task has cost."""

import asyncio
from collections.abc import Callable
from typing import Final

from corral.core.clock import mono_s
from corral.core.failures.kinds import Kind
from corral.core.wire.costs import TaskCost
from corral.runner.protocol.messages import (
    PrepareRequest,
    Progress,
    RunOutcome,
    RunResult,
    report_cost,
)
from corral.runner.replies.outcome import add_facts, notice

CHECK_INTERVAL_S: Final = 1.0
REPEAT_INTERVAL_S: Final = 3.0  # progress is dropped while no daemon is connected


def name_task(request: PrepareRequest) -> str:
    """Return the name under which a request's cost is counted. Its retries have the same."""
    return request.origin.task or request.turn


async def report_running_cost(
    request: PrepareRequest,
    read_cost: Callable[[], TaskCost | None],
    on_progress: Callable[[Progress], None],
) -> None:
    """Send a running turn's total as progress, until this is cancelled."""
    sent = None
    sent_s = 0.0
    while True:
        await asyncio.sleep(CHECK_INTERVAL_S)
        cost = read_cost()
        if cost is not None and (cost != sent or mono_s() - sent_s >= REPEAT_INTERVAL_S):
            sent = cost
            sent_s = mono_s()
            on_progress(report_cost(request.turn, request.attempt, cost))


def refuse_uncounted(obstacle: str) -> RunResult:
    """Return the notice for a request that has a cap, although the proxy cannot count its calls."""
    detail = f"I did not start, because task_cost_max cannot be enforced: {obstacle}."
    result = notice(RunOutcome.AGENT_ERROR, detail)
    return add_facts(result, kind=Kind.UNCOUNTED, nothing_ran=True)
