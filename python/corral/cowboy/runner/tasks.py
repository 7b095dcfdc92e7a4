"""Report exceptions of background tasks immediately."""

import asyncio


def report_errors(task: asyncio.Task[None]) -> asyncio.Task[None]:
    """Pass the task's exception to the loop's handler immediately. Return the task."""
    task.add_done_callback(_check)
    return task


def _check(task: asyncio.Task[Any]) -> None:
    if not task.cancelled():
        task.result()
