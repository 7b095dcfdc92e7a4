"""The state that every kind of run has."""

import asyncio
from collections.abc import Callable
from dataclasses import replace

from corral.runner.protocol.messages import RunIdentity, RunOutcome, RunPhase, RunResult
from corral.runner.replies.outcome import Cause, notice
from corral.runner.tasks import report_errors


class BaseRun:
    """``on_over`` is called once, when the run has finished and its result is set."""

    def __init__(self, on_over: Callable[[], None]) -> None:
        self.identity = RunIdentity(0, 0, "none")
        self.phase = RunPhase.PREPARED
        self.result: RunResult | None = None
        self.stderr_bytes = 0
        self._on_over = on_over
        self._cause: Cause | None = None
        self._note = ""
        self._is_at_limit = False

    @property
    def ending(self) -> bool:
        return self._cause is not None

    @property
    def stopped(self) -> bool:
        """Whether the runner's shutdown ended the run, leaving its outcome unknown."""
        own_end = self.result is not None and self.result.outcome != RunOutcome.KILLED
        return self._cause is Cause.STOP and not own_end

    def prepare_input(self, on_ready: Callable[[], None]) -> None:
        """Do the work that precedes `go`. `on_ready` is called if the run should then go."""
        on_ready()

    def end(self, cause: Cause, note: str) -> None:
        raise NotImplementedError

    def end_at_limit(self, reason: str) -> None:
        """End the run as a cancel does, so that no retry follows, and tell its sender why."""
        if not self.ending:
            self._is_at_limit = True
            self.end(Cause.KILL, reason)

    def _finish(self, result: RunResult | None) -> None:
        if self._is_at_limit and result is not None and result.outcome == RunOutcome.KILLED:
            result = replace(result, outcome=RunOutcome.LIMIT_EXCEEDED)
        self.result = result
        self.phase = RunPhase.FINISHED
        self._on_over()


class TaskRun(BaseRun):
    """A run that is one task in the runner. Without a result, it ends as killed."""

    _task: asyncio.Task[None] | None = None
    _reply_text = ""  # which `_run` sets

    def go(self) -> None:
        self.phase = RunPhase.RUNNING
        self._task = report_errors(asyncio.create_task(self._run()))
        self._task.add_done_callback(lambda _: self._conclude())

    def end(self, cause: Cause, note: str) -> None:
        if self.ending:
            return
        self._cause = cause
        self._note = note
        if self._task is None:
            self._conclude()
        else:
            self._task.cancel()

    async def _run(self) -> None:
        raise NotImplementedError

    def _build_result(self) -> RunResult | None:
        if reply := self._reply_text.encode(errors="replace"):
            return RunResult(RunOutcome.COMPLETED, reply, "", went=True)
        return None

    def _conclude(self) -> None:
        """Finish the run, even if it never went."""
        killed = notice(RunOutcome.KILLED, self._note, went=self._task is not None)
        self._finish(self._build_result() or killed)
