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
from corral.runner.spending.task_costs import name_account, refuse_uncounted
from corral.runner.tasks import report_errors

if TYPE_CHECKING:
    from pathlib import Path

    from corral.runner.spending.account import Total
    from corral.runner.spending.counting import Counting
    from corral.runner.spending.meter import Meter

REPORT_DELAY_S: Final = 2.0  # for a message that carries the cost anyway


class Spending:
    """The costs of one conversation's tasks. `account` is that of the latest turn.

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
        self.account = ""
        self.meter = counting.open_meter(self._record_total) if counting else None
        self._counting = counting
        self._obstacle = obstacle
        self._driver = driver
        self._settings = settings
        self._late = late
        self._changed = changed
        self._is_turn_running = False
        self._totals: dict[str, Total] = {}
        self._stops: dict[str, RunResult] = {}  # the notices of the accounts that may not spend
        self._requests: dict[str, PrepareRequest] = {}  # the latest of each account
        self._unsent: set[str] = set()  # the accounts whose latest total no message has carried
        self._timer: asyncio.TimerHandle | None = None
        self._payer = ""
        self._switch: asyncio.Task[None] | None = None
        self._reserved: dict[str, Path] = {}

    # ------------------------------------------------------------ turns

    async def admit(self, request: PrepareRequest) -> RunResult | None:
        """Begin a request's turn. Return a notice instead if its task may not spend."""
        is_first = not self.account
        self._begin_turn(name_account(request), request)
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
        await self._driver.run(events.TurnCapped(self.account))
        return add_facts(self.describe_stop(), nothing_ran=True)

    async def admit_answer(self, request: PrepareRequest, *, is_for_prompt: bool) -> None:
        """Begin the turn of an answer, which belongs to the task that has asked."""
        state = self._driver.state
        asker = state.prompt_origin if is_for_prompt else state.cause
        is_sent = state.request.origin is not None or not is_for_prompt
        self._begin_turn(asker.account if is_sent else self.account, request)
        await self._start_count(request)

    def _begin_turn(self, account: str, request: PrepareRequest) -> None:
        self.account = account
        self._is_turn_running = True
        self._requests.pop(account, None)
        self._requests[account] = replace(request, prompt=b"", attachments=None)
        if len(self._requests) > task_totals.TASKS_MAX:
            del self._requests[next(iter(self._requests))]

    async def _start_count(self, request: PrepareRequest) -> None:
        if self._counting is None:
            return
        total = await self._counting.admit(request, self.account)
        if not total.must_stop and self.account in self._stops:
            del self._stops[self.account]
            self._driver.feed(events.CapLifted(self.account))
        self._record_total(self.account, total)

    @property
    def must_stop(self) -> bool:
        """Whether the latest turn's task has reached its cap, or can no longer be counted."""
        return self.account in self._stops

    def describe_stop(self, account: str = "") -> RunResult:
        """Return the notice for a task that must stop, by default the latest turn's."""
        return self._stops[account or self.account]

    async def refresh(self) -> None:
        """Price the calls that have ended. The agent may have acted on one before that."""
        if self._counting is not None and self.account:
            total = await self._counting.accounts.read_total(self.account)
            self._record_total(self.account, total)

    async def settle(self) -> None:
        """Like `refresh`, and wait a moment for calls that the agent has hung up on."""
        if self.meter is not None:
            await self.meter.settle()
            await self.refresh()

    def end_turn(self, result: RunResult) -> RunResult:
        """Return a turn's result with the total of its task."""
        self._is_turn_running = False
        return self._add_total(result, self.account)

    # ------------------------------------------------------------ totals

    def read_cost(self, account: str = "") -> TaskCost | None:
        """Return a task's total, by default that of the latest turn's. None if it has none."""
        account = account or self.account
        if total := self._totals.get(account):
            from corral.runner.spending.counting import describe_total

            return describe_total(account, total)
        return task_totals.read_cost(self._settings.usage, account)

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
        return self._add_total(result, self._driver.state.payer or self.account)

    def _add_total(self, result: RunResult, account: str) -> RunResult:
        self._unsent.discard(account)
        return replace(result, task_cost=self.read_cost(account))

    def _record_total(self, account: str, total: Total) -> None:
        earlier = self.read_cost(account)
        self._totals[account] = total
        if cost := self.read_cost(account):
            # Until the agent starts, the record is only on disk. A later total makes up for that.
            if self._settings.usage and task_totals.store_count(self._settings.usage, cost):
                with contextlib.suppress(OSError):
                    self._settings.save()
            if cost != earlier:
                self._report_soon(account)
        if self._counting is not None and total.must_stop:
            self._stops[account] = self._counting.describe_stop(total)
            self._changed.set()
            self._driver.feed(events.CapReached(account))

    def _report_soon(self, account: str) -> None:
        self._unsent.add(account)
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(REPORT_DELAY_S, self._post_totals)

    def _post_totals(self) -> None:
        """Post the totals that have grown outside their task's turn, so that budgets see them."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        running = {self.account} if self._is_turn_running else set()
        for account in sorted(self._unsent - running):
            self._unsent.remove(account)
            cost = self.read_cost(account)
            if cost is not None and self._driver.state.settings.late_output:
                self._late.post_cost(cost, self._requests.get(account))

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
            self._charge(self.meter, self.account)
        if self._switch is not None:
            await asyncio.shield(self._switch)

    def _charge(self, meter: Meter, account: str) -> None:
        earlier = self._switch

        async def switch() -> None:
            if earlier is not None:
                await earlier
            self._record_total(account, await meter.start(account))

        if self._settings.usage:
            task_totals.add_task(self._settings.usage, account)
            with contextlib.suppress(OSError):
                self._settings.save()
        self._payer = account
        self._switch = report_errors(asyncio.create_task(switch()))

    def perform(self, effect: effects.SpendingEffect) -> None:
        request = self._requests.get(effect.account)
        has_late_output = self._driver.state.settings.late_output
        match effect:
            case effects.ChargeTask(account) if self.meter and account != self._payer:
                self._charge(self.meter, account)
            case effects.ReserveCapNotice(account, items) if has_late_output:
                notice = self._build_late_notice(account, items)
                self._reserved[account] = self._late.reserve_for(request, notice)
            case effects.PostCapNotice(account, items) if has_late_output:
                notice = self._build_late_notice(account, items)
                self._late.post_for(request, notice, self._reserved.pop(account, None))

    def _build_late_notice(self, account: str, items: Sequence[Item]) -> RunResult:
        notice = self.describe_stop(account)
        request = self._requests.get(account)
        notice = add_facts(notice, task=request.origin.task if request else "")
        return self._add_total(replace(notice, work=describe_lost(items).encode()), account)
