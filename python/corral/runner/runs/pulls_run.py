"""A turn that lists the open pull requests of a chat's home."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from corral.core.wire import pulls
from corral.runner.protocol.messages import RunOutcome, RunResult
from corral.runner.replies.outcome import notice
from corral.runner.runs.base_run import TaskRun

if TYPE_CHECKING:
    from corral.runner.follow.follower import Follower


class PullsRun(TaskRun):
    """It claims no conversation, starts no process, and asks no forge."""

    def __init__(
        self, follower: Follower, home: str, room: str, on_over: Callable[[], None]
    ) -> None:
        super().__init__(on_over)
        self._follower = follower
        self._home = home
        self._room = room
        self._report = ""

    async def _run(self) -> None:
        self._report = pulls.encode_report(await self._follower.list_pulls(self._home, self._room))

    def _conclude(self) -> None:
        if self._report:
            self._finish(RunResult(RunOutcome.COMPLETED, self._report.encode(), "", went=True))
        else:
            self._finish(notice(RunOutcome.KILLED, self._note, went=self._task is not None))
