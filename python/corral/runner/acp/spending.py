"""What the tasks of one conversation cost, and when one of them must stop.

A conversation has one source for that: its proxy if that can count, and otherwise the agent's
reports. Either feeds the usage record. Only the proxy's count can reach a cap.
"""

import asyncio
import contextlib
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from corral.core.wire.costs import TaskCost
from corral.runner.acp.driver import Driver
from corral.runner.acp.machine import effects, events
from corral.runner.acp.machine.items import Item
from corral.runner.acp.output.late_output import LateOutput
from corral.runner.acp.session.settings import SessionSettings
from corral.runner.acp.work.descriptions import describe_lost
from corral.runner.protocol.messages import PrepareRequest, RunResult
from corral.runner.replies.outcome import add_facts
from corral.runner.spending import task_totals
from corral.runner.spending.task_costs import name_task, refuse_uncounted
from corral.runner.tasks import report_errors

if TYPE_CHECKING:
    from pathlib import Path

    from corral.runner.spending.counting import Counting
    from corral.runner.spending.meter import Meter
    from corral.runner.spending.tally import Total

REPORT_DELAY_S: Final = 2.0  # for a message that carries the cost anyway


class Spending:
    """The costs of one conversation's tasks. `task` is that of the latest turn.

    `counting` is None unless the proxy counts. `obstacle` says why a cap cannot be enforced.
    `changed` is set when the running turn may have to stop.
    """

    def __init__(
        self,
        *,
        counting: Counting | None,
        obstacle: str,
        driver: Driver,
        settings: SessionSettings,
        late: LateOutput,
        changed: asyncio.Event,
    ) -> None:
        self.task = ""
        self.meter = counting.open_meter(self._record_total) if counting else None
        self._counting = counting
        self._obstacle = obstacle
        self._driver = driver
        self._settings = settings
        self._late = late
        self._changed = changed
        self._is_turn_running = False
        self._totals: dict[str, Total] = {}
        self._stops: dict[str, RunResult] = {}  # the notices of the tasks that may not spend
        self._requests: dict[str, PrepareRequest] = {}  # the latest of each task
        self._unsent: set[str] = set()  # the tasks whose latest total no message has carried
        self._timer: asyncio.TimerHandle | None = None
        self._payer = ""
        self._switch: asyncio.Task[None] | None = None
        self._reserved: dict[str, Path] = {}

    # ------------------------------------------------------------ turns

    async def admit(self, request: PrepareRequest) -> RunResult | None:
        """Begin a request's turn. Return a notice instead if its task may not spend."""
        is_first = not self.task
        self._begin_turn(name_task(request), request)
        if is_first and self._counting is not None:
            costs = await self._counting.read_costs(self._settings.read_usage())
            self._settings.add_lost_costs(costs)
        if not (request.order.text or request.attachments):  # only commands
            return None
        if self._obstacle:
            return refuse_uncounted(self._obstacle)
        await self._start_count(request)
        if not self.must_stop:
            return None
        await self._driver.run(events.TurnCapped(self.task))
        return add_facts(self.describe_stop(), nothing_ran=True)

    async def admit_answer(self, request: PrepareRequest, *, is_for_prompt: bool) -> None:
        """Begin the turn of an answer, which belongs to the task that has asked."""
        state = self._driver.state
        asker = state.prompt_origin if is_for_prompt else state.cause
        is_sent = state.request.origin is not None or not is_for_prompt
        self._begin_turn(asker.charged_task if is_sent else self.task, request)
        await self._start_count(request)

    def _begin_turn(self, task: str, request: PrepareRequest) -> None:
        self.task = task
        self._is_turn_running = True
        self._requests.pop(task, None)
        self._requests[task] = replace(request, prompt=b"", attachments=None)
        if len(self._requests) > task_totals.TASKS_MAX:
            del self._requests[next(iter(self._requests))]

    async def _start_count(self, request: PrepareRequest) -> None:
        if self._counting is None:
            return
        total = await self._counting.admit(request, self.task)
        if not total.must_stop and self.task in self._stops:
            del self._stops[self.task]
            self._driver.feed(events.CapLifted(self.task))
        self._record_total(self.task, total)

    @property
    def must_stop(self) -> bool:
        """Whether the latest turn's task has reached its cap, or can no longer be counted."""
        return self.task in self._stops

    def describe_stop(self, task: str = "") -> RunResult:
        """Return the notice for a task that must stop, by default the latest turn's."""
        return self._stops[task or self.task]

    async def refresh(self) -> None:
        """Price the calls that have ended. The agent may have acted on one before that."""
        if self._counting is not None and self.task:
            total = await self._counting.tallies.read_total(self.task)
            self._record_total(self.task, total)

    async def settle(self) -> None:
        """Like `refresh`, and wait a moment for calls that the agent has hung up on."""
        if self.meter is not None:
            await self.meter.settle()
            await self.refresh()

    def end_turn(self, result: RunResult) -> RunResult:
        """Return a turn's result with the total of its task."""
        self._is_turn_running = False
        return self._add_total(result, self.task)

    # ------------------------------------------------------------ totals

    def read_cost(self, task: str = "") -> TaskCost | None:
        """Return a task's total, by default that of the latest turn's. None if it has none."""
        task = task or self.task
        if total := self._totals.get(task):
            from corral.runner.spending.counting import describe_total

            return describe_total(task, total)
        return task_totals.read_cost(self._settings.usage, task)

    def add_reported(self, amount: float) -> None:
        """Charge the task at work for what the agent says that it has spent."""
        if payer := self._driver.state.payer:
            task_totals.add_amount(self._settings.usage, payer, amount)
            self._report_soon(payer)

    def add_cost(self, result: RunResult) -> RunResult:
        """Return late output with the cost so far."""
        result = replace(result, cost_micros=self._settings.take_cost_micros())
        if result.task_cost is not None:
            return result
        return self._add_total(result, self._driver.state.payer or self.task)

    def _add_total(self, result: RunResult, task: str) -> RunResult:
        self._unsent.discard(task)
        return replace(result, task_cost=self.read_cost(task))

    def _record_total(self, task: str, total: Total) -> None:
        earlier = self.read_cost(task)
        self._totals[task] = total
        if cost := self.read_cost(task):
            # Until the agent starts, the record is only on disk. A later total makes up for that.
            if self._settings.usage and task_totals.store_count(self._settings.usage, cost):
                with contextlib.suppress(OSError):
                    self._settings.save()
            if cost != earlier:
                self._report_soon(task)
        if self._counting is not None and total.must_stop:
            self._stops[task] = self._counting.describe_stop(total)
            self._changed.set()
            self._driver.feed(events.CapReached(task))

    def _report_soon(self, task: str) -> None:
        self._unsent.add(task)
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(REPORT_DELAY_S, self._post_totals)

    def _post_totals(self) -> None:
        """Post the totals that have grown outside their task's turn, so that budgets see them."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        running = {self.task} if self._is_turn_running else set()
        for task in sorted(self._unsent - running):
            self._unsent.remove(task)
            cost = self.read_cost(task)
            if cost is not None and self._driver.state.settings.late_output:
                self._late.post_cost(cost, self._requests.get(task))

    async def close(self) -> None:
        """Post what is left, once the agent's processes are gone and their calls are settled."""
        if self._switch is not None:
            await self._switch
        if self.meter is not None:
            self.meter.close()
        self._post_totals()

    # ------------------------------------------------------------ the machine's effects

    async def charge_turn(self) -> None:
        """Have the proxy charge the latest turn's task, before the agent starts or is prompted."""
        if self.meter is not None:  # also if it does already, since a grant may have opened it
            self._charge(self.meter, self.task)
        if self._switch is not None:
            await asyncio.shield(self._switch)

    def _charge(self, meter: Meter, task: str) -> None:
        earlier = self._switch

        async def switch() -> None:
            if earlier is not None:
                await earlier
            self._record_total(task, await meter.start(task))

        if self._settings.usage:
            task_totals.add_task(self._settings.usage, task)
            with contextlib.suppress(OSError):
                self._settings.save()
        self._payer = task
        self._switch = report_errors(asyncio.create_task(switch()))

    def perform(self, effect: effects.SpendingEffect) -> None:
        request = self._requests.get(effect.task)
        has_late_output = self._driver.state.settings.late_output
        match effect:
            case effects.ChargeTask(task) if self.meter and task != self._payer:
                self._charge(self.meter, task)
            case effects.ReserveCapNotice(task, items) if has_late_output:
                notice = self._build_late_notice(task, items)
                self._reserved[task] = self._late.reserve_for(request, notice)
            case effects.PostCapNotice(task, items) if has_late_output:
                notice = self._build_late_notice(task, items)
                self._late.post_for(request, notice, self._reserved.pop(task, None))

    def _build_late_notice(self, task: str, items: Sequence[Item]) -> RunResult:
        notice = self.describe_stop(task)
        request = self._requests.get(task)
        notice = add_facts(notice, task=request.origin.task if request else "")
        return self._add_total(replace(notice, work=describe_lost(items).encode()), task)
