"""The queue in which the agent processes of one source start.

They share the agent's state directory. OpenCode exits if another one is opening its database.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator

WAIT_MAX_S = 30.0  # so that a start that hangs does not block other conversations


class StartQueue:
    def __init__(self) -> None:
        self._lock = asyncio.Lock()

    @contextlib.asynccontextmanager
    async def take_turn(self) -> AsyncIterator[None]:
        """Enter when the earlier starts have ended, or after `WAIT_MAX_S`."""
        async with contextlib.AsyncExitStack() as stack:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(WAIT_MAX_S):
                    await stack.enter_async_context(self._lock)
            yield
