"""Run a command to its end without blocking the event loop."""

import asyncio
import json
from asyncio.subprocess import PIPE
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class Ended:
    """A command that has ended: exit status, standard output and standard error."""

    status: int
    out: str
    err: str

    def json(self) -> Any:
        return json.loads(self.out)


async def run_command(
    *argv: Any, stdin: bytes = b"", timeout_s: float | None = None, **options: Any
) -> Ended:
    """`options` are those of `subprocess.Popen`. A timeout or a cancellation kills the command."""
    streams = {"stdin": PIPE, "stdout": PIPE, "stderr": PIPE}
    process = await asyncio.create_subprocess_exec(*argv, **streams | options)
    try:
        async with asyncio.timeout(timeout_s):
            out, err = await process.communicate(stdin)
    finally:
        if process.returncode is None:
            process.kill()
        status = await process.wait()
    return Ended(status, out.decode(), (err or b"").decode())
