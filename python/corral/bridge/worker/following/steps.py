"""Word what a running task is doing, or since when its agent has reported nothing."""

import asyncio
import contextlib
from datetime import UTC, datetime, timedelta
from typing import Final

from corral.bridge.ports import TaskView
from corral.bridge.worker.job.context import JobRun
from corral.core.text import fit_code_span, storable
from corral.core.times.recurrence import find_zone
from corral.core.wire.status_facts import Todo

STEP_MAX_CHARS: Final = 200
SILENT_AFTER_S: Final = 50.0  # under a minute, so that the first progress message can say it
SILENCE_STEPS_MIN: Final = (2, 5, 10, 20, 30, 45)
SILENT: Final = "The agent has reported nothing since"


def format_step(status: str) -> str:
    """Return a status as one line of Markdown, in which the agent's words stay literal."""
    line = _format_line(status)
    return f"Latest step: `{line}`." if line else ""


def format_todo(todo: Todo | None) -> str:
    """Return the count and the current item of a to-do list, in the same way."""
    if todo is None:
        return ""
    count = f"To-do: {todo.done} of {todo.total} done"
    item = _format_line(todo.item)
    return f"{count}, now `{item}`." if item else f"{count}."


def _format_line(text: str) -> str:
    words = text.strip("`").split(maxsplit=STEP_MAX_CHARS)
    start = " ".join(words)[: STEP_MAX_CHARS + 1]
    line = fit_code_span(storable(start))
    if len(line) > STEP_MAX_CHARS:
        line = f"{line[:STEP_MAX_CHARS]}…"
    return line


class Silence:
    """Tracks when a task last changed, during one lease."""

    def __init__(self, run: JobRun) -> None:
        self._run = run
        self._report: tuple[TaskView, str] | None = None
        self._since = datetime.now(UTC)
        self._is_reporting = False

    def observe(self, view: TaskView, age_s: float) -> bool:
        """Return whether an agent that reports progress has done so since the last call."""
        now = datetime.now(UTC)
        has_changed = False
        if self._report is None:  # the silence may be older than this lease
            with contextlib.suppress(ValueError, TypeError):
                reported = min(datetime.fromisoformat(view.status_time), now)
                self._since = max(reported, now - timedelta(seconds=age_s))
        elif self._report != (view, view.status_time):  # views compare without their time
            self._since = now
            has_changed = True
        self._report = (view, view.status_time)
        if view.reports_progress is not None:
            self._is_reporting = view.reports_progress
        elif view.text.strip() or view.artifacts or view.todo:
            self._is_reporting = True
        return has_changed and self._is_reporting

    async def describe(self, view: TaskView, age_s: float) -> str:
        """Return a sentence if an agent that reports progress has not done so for a while."""
        self.observe(view, age_s)
        silent_s = (datetime.now(UTC) - self._since).total_seconds()
        if not self._is_reporting or silent_s < SILENT_AFTER_S:
            return ""
        limits = await self._run.read_schedule_limits()
        zone = await asyncio.to_thread(find_zone, limits.time_zone)
        return f"{SILENT} {self._since.astimezone(zone):%H:%M %Z}, {_format_silence(silent_s)}."


def _format_silence(silent_s: float) -> str:
    """Each new value costs an edit, so the steps grow."""
    hours, minutes = divmod(int(silent_s / 60), 60)
    if hours:
        return "for over an hour" if hours == 1 else f"for over {hours} hours"
    passed = [step for step in SILENCE_STEPS_MIN if step <= minutes]
    return f"for over {passed[-1]} minutes" if passed else "for about a minute"
