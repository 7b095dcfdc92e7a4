"""Run `corral console` beside a local deployment. Its failure never stops the deployment."""

import asyncio
import contextlib
import os
import re
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Final

from corral.local.servers.tether import tethered
from corral.local.stack.topology import base_environment

START_TIMEOUT_S: Final = 60.0


@contextlib.asynccontextmanager
async def run_console(directory: Path) -> AsyncIterator[Callable[[], Awaitable[str]]]:
    """Start the console of a directory that has its `env` file.

    Yields a function that waits for the console and returns the line to print.
    """
    argv = [sys.executable, "-P", "-m", "corral.overview.main", "console", "--dir", str(directory)]
    environment = base_environment() | {"CORRAL_ENTRY": os.environ.get("CORRAL_ENTRY", "")}
    process = await asyncio.create_subprocess_exec(
        *tethered(argv), env=environment, start_new_session=True,
        stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE,
    )  # fmt: skip

    async def describe() -> str:
        line = b""
        with contextlib.suppress(TimeoutError):
            if process.stdout is not None:
                line = await asyncio.wait_for(process.stdout.readline(), START_TIMEOUT_S)
        link = re.search(r"http://\S+", line.decode())
        return f"Console: {link[0]}" if link else "The console did not start."

    try:
        yield describe
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.terminate()
        await process.communicate()
