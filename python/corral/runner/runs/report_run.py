"""A turn that gives the bridge a report on issues or pull requests."""

from collections.abc import Awaitable, Callable

from corral.runner.protocol.messages import RunOutcome, RunResult
from corral.runner.replies.outcome import notice
from corral.runner.runs.base_run import TaskRun


class ReportRun(TaskRun):
    """It claims no conversation, and starts no agent."""

    def __init__[Report](
        self,
        ask: Callable[[], Awaitable[Report]],
        encode: Callable[[Report], str],
        on_over: Callable[[], None],
    ) -> None:
        super().__init__(on_over)
        self._ask = ask
        self._encode = encode
        self._report = ""

    async def _run(self) -> None:
        self._report = self._encode(await self._ask())

    def _conclude(self) -> None:
        if self._report:
            self._finish(RunResult(RunOutcome.COMPLETED, self._report.encode(), "", went=True))
        else:
            self._finish(notice(RunOutcome.KILLED, self._note, went=self._task is not None))
