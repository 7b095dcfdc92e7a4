"""Report exceptions of background tasks immediately."""

import asyncio
from typing import Any


def report_errors[Result](task: asyncio.Task[Result]) -> asyncio.Task[Result]:
    """Pass the task's exception to the loop's handler immediately. Return the task."""
    task.add_done_callback(_check)
    return task


def _check(task: asyncio.Task[Any]) -> None:
    if not task.cancelled():
        task.result()
