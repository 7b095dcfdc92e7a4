"""A turn that tells the bridge about some issues, or about their tasks' pull requests."""

from collections.abc import Awaitable, Callable

from corral.core.wire.issue_pulls import PullReport
from corral.core.wire.issues import Report
from corral.runner.protocol.messages import RunOutcome, RunResult
from corral.runner.replies.outcome import notice
from corral.runner.runs.base_run import TaskRun


class IssuesRun(TaskRun):
    """It claims no conversation, and starts no agent."""

    def __init__(
        self, ask: Callable[[], Awaitable[Report | PullReport]], on_over: Callable[[], None]
    ) -> None:
        super().__init__(on_over)
        self._ask = ask
        self._report = ""

    async def _run(self) -> None:
        self._report = (await self._ask()).encode()

    def _conclude(self) -> None:
        if self._report:
            self._finish(RunResult(RunOutcome.COMPLETED, self._report.encode(), "", went=True))
        else:
            self._finish(notice(RunOutcome.KILLED, self._note, went=self._task is not None))
