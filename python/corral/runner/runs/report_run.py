"""A turn that gives the bridge a report on issues or pull requests."""

from collections.abc import Awaitable, Callable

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

    async def _run(self) -> None:
        self._reply_text = self._encode(await self._ask())
