"""Limit the work of rendering one text, and keep it off the event loop.

Work is counted in parser steps, never in time: a retry after a kill must cut the same parts.
"""

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Final

STEPS_MIN: Final = 1_000
STEPS_PER_CHAR: Final = 16
STEPS_MAX: Final = 500_000
ON_LOOP_MAX_CHARS: Final = 300
_STEPS_PER_YIELD: Final = 100
# The default executor resolves host names, so long replies must not fill it.
_THREADS: Final = ThreadPoolExecutor(max_workers=4, thread_name_prefix="render")


class TooComplexError(Exception):
    """The text must be sent without formatting."""


class RenderBudget:
    """The steps that all parses of a text and of its parts may take together."""

    def __init__(self, text: str) -> None:
        self._steps_max = min(STEPS_MAX, STEPS_MIN + STEPS_PER_CHAR * len(text))
        self._steps = 0
        self._next_yield = _STEPS_PER_YIELD

    def spend(self, steps: int) -> None:
        self._steps += steps
        if self._steps > self._steps_max:
            raise TooComplexError
        if self._steps >= self._next_yield:
            self._next_yield = self._steps + _STEPS_PER_YIELD
            _release_gil()


def _release_gil() -> None:
    """Otherwise the event loop waits 5 ms for the GIL after each of its system calls."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        time.sleep(0)


async def run_renderer[T](text: str, render: Callable[[], T]) -> T:
    """Call `render`, which formats `text`: in a thread, unless the text is short."""
    if len(text) <= ON_LOOP_MAX_CHARS:
        return render()
    return await asyncio.get_running_loop().run_in_executor(_THREADS, render)
