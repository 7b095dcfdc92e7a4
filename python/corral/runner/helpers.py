"""Run one of Corral's own short programs as a child that belongs to no run."""

import asyncio
import subprocess

from corral.runner.python_command import build_python_command

PIDS: set[int] = set()  # the end of a run kills any other unknown child, as a stray


async def run_helper(module: str, request: bytes) -> bytes:
    """Return the output of a module's `main`, which must end by itself. Raises `OSError`.

    `request` is its input, and must fit into a pipe. asyncio's subprocesses would need a thread,
    or race with the runner's reaping of orphans.
    """
    with subprocess.Popen(  # noqa: ASYNC220
        build_python_command(module),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        bufsize=0,
        cwd="/",
    ) as child:
        PIDS.add(child.pid)
        try:
            return await _exchange(child, request)
        finally:
            child.kill()  # so that waiting for it takes no time
            PIDS.discard(child.pid)


async def _exchange(child: subprocess.Popen[bytes], request: bytes) -> bytes:
    assert child.stdin is not None  # noqa: S101
    child.stdin.write(request)
    child.stdin.close()
    reader = asyncio.StreamReader()
    transport, _ = await asyncio.get_running_loop().connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(reader), child.stdout
    )
    try:
        return await reader.read()
    finally:
        transport.close()
