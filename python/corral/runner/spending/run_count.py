"""Count the cost of an exec run, such as the chat agent's, and stop it at its cap."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from corral.core.chat import commands
from corral.core.wire.costs import TaskCost
from corral.runner.protocol.messages import PrepareRequest, Progress, RunOutcome, RunResult
from corral.runner.replies.outcome import add_facts
from corral.runner.spending import task_totals
from corral.runner.spending.counting import Counting, describe_total
from corral.runner.spending.tally import Total
from corral.runner.spending.task_costs import name_task, refuse_uncounted, report_running_cost
from corral.runner.spending.usage import format_usage
from corral.runner.tasks import report_errors

# A program that has had its last response needs a moment to print the reply, which is paid for.
# Any further call is refused.
REPLY_GRACE_S: Final = 1.0
_ANSWERS: Final = (RunOutcome.COMPLETED, RunOutcome.INPUT_REQUIRED)


class ImpossibleCount:
    """The `sources.Count` of an exec run that must not begin, because its cap cannot hold."""

    spec = None

    def __init__(self, obstacle: str) -> None:
        self._obstacle = obstacle

    async def start(self, stop: Callable[[], None]) -> bool:
        return False

    async def complete(self, result: RunResult, *, is_cancelled: bool) -> RunResult:
        return result if is_cancelled else refuse_uncounted(self._obstacle)


class RunCount:
    """The `sources.Count` of an exec run whose proxy counts."""

    def __init__(
        self, counting: Counting, request: PrepareRequest, on_progress: Callable[[Progress], None]
    ) -> None:
        self.meter = counting.open_meter(self._check_total)
        self.spec = self.meter.spec
        self._counting = counting
        self._request = request
        self._on_progress = on_progress
        self._task = name_task(request)
        self._start_micros = 0
        self._is_refused = False
        self._stop: Callable[[], None] = lambda: None
        self._timer: asyncio.TimerHandle | None = None
        self._reporter: asyncio.Task[None] | None = None

    async def start(self, stop: Callable[[], None]) -> bool:
        self._stop = stop
        await self._counting.admit(self._request, self._task)
        total = await self.meter.start(self._task)
        self._counting.add_to_conversation(self._request.session, self._task, None)
        self._start_micros = total.micros
        self._is_refused = total.must_stop
        reporter = report_running_cost(self._request, self._read_cost, self._on_progress)
        self._reporter = report_errors(asyncio.create_task(reporter))
        return not total.must_stop

    async def complete(self, result: RunResult, *, is_cancelled: bool) -> RunResult:
        if self._reporter is not None:
            self._reporter.cancel()
        total = await self.meter.settle()
        self.meter.close()
        if self._timer is not None:
            self._timer.cancel()
        if total.must_stop and not is_cancelled and result.outcome not in _ANSWERS:
            result = add_facts(self._counting.describe_stop(total), nothing_ran=self._is_refused)
        spent = total.micros - self._start_micros
        result = replace(result, cost_micros=spent, task_cost=self._read_cost())
        return await self._add_usage(result)

    async def _add_usage(self, result: RunResult) -> RunResult:
        """Keep the conversation's cost, and add it to the program's reply to `!usage`."""
        order = self._request.order
        session = self._request.session
        if order.clears:
            self._counting.clear_conversation(session)
        self._counting.add_to_conversation(session, self._task, result.task_cost)
        is_asked = order.only_call is not None and order.only_call.command is commands.USAGE
        if not (is_asked and result.outcome == RunOutcome.COMPLETED):
            return result
        usage = self._counting.read_conversation(session)
        for cost in await self._counting.read_costs(usage):
            task_totals.store_count(usage, cost)
        if "cost" not in usage:
            return result
        return replace(
            result, reply=b"%s\n%s" % (result.reply.rstrip(), format_usage(usage).encode())
        )

    def _read_cost(self) -> TaskCost | None:
        return describe_total(self._task, self.meter.total)

    def _check_total(self, _task: str, total: Total) -> None:
        if total.must_stop and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(REPLY_GRACE_S, self._stop)
