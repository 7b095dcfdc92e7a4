"""Choose which of an agent's sources and exec runs are counted.

Every runner loads this module, so it loads the rest only for an isolated agent.
"""

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from corral.core.diagnosis.findings import Finding
from corral.runner.network.plan import NetworkPlan
from corral.runner.protocol.messages import PrepareRequest, Progress, RunResult, RunState
from corral.runner.protocol.plan import AcpPlan, ExecPlan, Plan
from corral.runner.tasks import report_errors

if TYPE_CHECKING:
    from corral.runner.network.spec import MeterSpec
    from corral.runner.spending.counting import Counting


class Count(Protocol):
    """What an exec run needs for its cost. `spec` is for its proxy."""

    @property
    def spec(self) -> MeterSpec | None: ...

    async def start(self, stop: Callable[[], None]) -> bool:
        """Return whether the run may begin. `stop` is called if it must end early."""

    async def complete(self, result: RunResult, *, is_cancelled: bool) -> RunResult:
        """Return the result of a run that is over, with its cost or the notice of its cap."""


class Countings:
    """The `Counting` of each source whose programs have a proxy."""

    def __init__(
        self,
        agent: str,
        plans: Mapping[str, Plan],
        channels: Path | None,
        network: NetworkPlan | None,
    ) -> None:
        self._network = network
        self._by_source: dict[str, Counting] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        if channels is None or network is None:
            return
        from corral.runner.spending import counting

        for source, plan in plans.items():
            if isinstance(plan, ExecPlan | AcpPlan):
                directory = channels / f"spending-{agent}" / source
                self._by_source[source] = counting.Counting(directory, plan)

    def find(self, source: str) -> Counting | None:
        return self._by_source.get(source)

    def list_warnings(self) -> list[Finding]:
        """Return one warning for each model without a price, however many sources use it."""
        warnings = []
        for counting in self._by_source.values():
            warnings += counting.prices.list_warnings()
        return list(dict.fromkeys(warnings))

    def start_sweeping(self) -> list[asyncio.Task[None]]:
        sweeps = [counting.keep_sweeping() for counting in self._by_source.values()]
        return [report_errors(asyncio.create_task(sweep)) for sweep in sweeps]

    def open_count(
        self, plan: ExecPlan, request: PrepareRequest, on_progress: Callable[[Progress], None]
    ) -> Count | None:
        """Return None if the run's calls cannot be counted, and the user has set no cap."""
        counting = self.find(request.source)
        if counting is None and not plan.task_cost_max:
            return None
        from corral.runner.spending.countable import find_obstacle
        from corral.runner.spending.run_count import ImpossibleCount, RunCount

        obstacle = find_obstacle(self._network, plan.command, plan.environment)
        if counting is not None and not obstacle:
            return RunCount(counting, request, on_progress)
        if not plan.task_cost_max:
            return None
        return ImpossibleCount(obstacle or "channels_dir is not set")

    def send_lost_state(
        self, source: str, state: RunState, send: Callable[[RunState], None]
    ) -> None:
        """Send the state of a dead runner's turn, with what its task has cost."""
        counting = self.find(source)
        if counting is None or not counting.has_turn(state.turn):
            send(state)
            return

        async def add_cost() -> None:
            send(replace(state, task_cost=await counting.read_lost_cost(state.turn)))

        task = report_errors(asyncio.create_task(add_cost()))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
