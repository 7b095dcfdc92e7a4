"""What the runs of one isolated source share for counting: prices, totals and the cap's notice."""

import asyncio
import contextlib
import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from corral.core.failures.kinds import Kind
from corral.core.ids import hex_id
from corral.core.shapes import as_object
from corral.core.wire.costs import TaskCost, format_cost
from corral.runner.protocol.messages import PrepareRequest, RunOutcome, RunResult
from corral.runner.protocol.plan import AcpPlan, ExecPlan
from corral.runner.replies.outcome import add_facts, notice
from corral.runner.spending import task_totals
from corral.runner.spending.countable import choose_cap, is_billed_by_use
from corral.runner.spending.meter import Listener, Meter, Tallies
from corral.runner.spending.prices import PriceList
from corral.runner.spending.tally import Terms, Total
from corral.runner.spending.texts import format_estimate
from corral.runner.storage.directories import write_durably

MICROS: Final = 1_000_000
SWEEP_INTERVAL_S: Final = 3600
_TURN_SUFFIX: Final = ".turn"


class Counting:
    """The costs of one source's tasks, as the proxy counts them. No method raises `OSError`."""

    def __init__(self, directory: Path, plan: AcpPlan | ExecPlan) -> None:
        self._plan = plan
        self.prices = PriceList(plan.prices)
        self.tallies = Tallies(directory, self.prices.price, _choose_terms(plan))

    def open_meter(self, on_change: Listener) -> Meter:
        """Begin a conversation's or run's count. Its variables may differ from the last one's."""
        self.tallies.terms = _choose_terms(self._plan)
        return self.tallies.open_meter(on_change)

    async def keep_sweeping(self) -> None:
        while True:
            self.tallies.sweep()
            await asyncio.sleep(SWEEP_INTERVAL_S)

    async def admit(self, request: PrepareRequest, task: str) -> Total:
        """Return the total with which a turn begins, after any grant by a person's retry.

        The turn's task is stored, so that the next runner can report its cost after a kill.
        """
        stored = self.tallies.load(task)
        await stored.start(request.origin.grant)
        with contextlib.suppress(OSError):
            write_durably(self._locate_turn(request.turn), task.encode())
        return stored.total

    async def read_lost_cost(self, turn: str) -> TaskCost | None:
        """Return the total of the task that a dead runner's turn has worked on."""
        try:
            task = self._locate_turn(turn).read_text()
        except OSError, ValueError:
            return None
        return describe_total(task, await self.tallies.read_total(task))

    def has_turn(self, turn: str) -> bool:
        with contextlib.suppress(OSError):
            return self._locate_turn(turn).exists()
        return False

    def forget_turn(self, turn: str) -> None:
        with contextlib.suppress(OSError):
            self._locate_turn(turn).unlink()

    async def read_costs(self, usage: Mapping[str, Any]) -> list[TaskCost]:
        """Return the totals of a usage record's tasks, with the calls that a kill has cut off."""
        costs = [
            describe_total(task, await self.tallies.read_total(task))
            for task in task_totals.list_tasks(usage)
        ]
        return [cost for cost in costs if cost is not None]

    def read_conversation(self, session: str) -> dict[str, Any]:
        """Return an exec conversation's usage record."""
        try:
            return as_object(json.loads(self._locate_usage(session).read_bytes()))
        except OSError, ValueError:
            return {}

    def add_to_conversation(self, session: str, task: str, cost: TaskCost | None) -> None:
        """Store a task, and its total so far, in an exec conversation's usage record."""
        usage = self.read_conversation(session)
        is_new = task not in task_totals.list_tasks(usage)
        task_totals.add_task(usage, task)
        has_grown = cost is not None and task_totals.store_count(usage, cost)
        if is_new or has_grown:
            with contextlib.suppress(OSError):
                write_durably(self._locate_usage(session), json.dumps(usage).encode())

    def clear_conversation(self, session: str) -> None:
        with contextlib.suppress(OSError):
            self._locate_usage(session).unlink()

    def _locate_usage(self, session: str) -> Path:
        return self.tallies.directory / f"{hex_id('corral/account-usage/1', session)}.usage"

    def describe_stop(self, total: Total) -> RunResult:
        """Return the notice for a task whose `total` says that it must stop."""
        if total.is_at_cap:
            kind = Kind.TASK_CAP
            detail = _describe_cap(total, self.tallies.terms.cap_micros or 0)
        else:
            kind = Kind.UNCOUNTED
            detail = f"I stopped this task, because it has a cost cap and {total.problem}."
        result = notice(RunOutcome.AGENT_ERROR, detail)
        return add_facts(result, kind=kind)

    def _locate_turn(self, turn: str) -> Path:
        return self.tallies.directory / f"{hex_id('corral/account-turn/1', turn)}{_TURN_SUFFIX}"


def describe_total(task: str, total: Total) -> TaskCost | None:
    """Return a total as the producer gets it, or None if the task has made no paid call."""
    if total.is_known and not total.micros:
        return None
    return TaskCost(
        task,
        total.micros,
        has_unpriced=not total.is_known,
        is_guess=total.is_guess,
        billed_micros=total.billed_micros,
    )


def _choose_terms(plan: AcpPlan | ExecPlan) -> Terms:
    is_billed = is_billed_by_use(plan.command, plan.environment)
    cap = choose_cap(plan.task_cost_max, is_billed=is_billed)
    return Terms(
        cap_micros=None if cap is None else max(round(cap * MICROS), 1),
        is_strict=bool(plan.task_cost_max),
        is_billed=is_billed,
    )


def _describe_cap(total: Total, cap_micros: int) -> str:
    cap = format_cost(cap_micros / MICROS)
    kind = "cap" if total.is_strict else "default cap"
    again = "" if total.limit_micros == cap_micros else " once more"
    cost = format_estimate(
        total.micros / MICROS, has_unpriced=not total.is_known, is_guess=total.is_guess
    )
    text = f"I stopped this task, because it has used up its {kind} of {cap}{again}."
    text += f" It has cost {cost}."
    return text if total.is_strict else f"{text} The setting `task_cost_max` changes the cap."
