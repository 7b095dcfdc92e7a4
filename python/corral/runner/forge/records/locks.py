"""A file lock that a coroutine can wait for. The kernel releases it when its holder is killed."""

import asyncio
import contextlib
import fcntl
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final

from corral.runner.storage.directories import make_private

POLL_S: Final = 0.1


@contextlib.asynccontextmanager
async def hold_lock(lock: Path, timeout_s: float) -> AsyncIterator[None]:
    """Hold the lock for the block. Raises `TimeoutError` or another `OSError`."""
    await asyncio.to_thread(make_private, lock.parent)
    with os.fdopen(os.open(lock, os.O_WRONLY | os.O_CREAT, 0o600), "ab") as file:
        async with asyncio.timeout(timeout_s):
            while True:
                with contextlib.suppress(BlockingIOError):
                    fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    break
                await asyncio.sleep(POLL_S)
        yield
