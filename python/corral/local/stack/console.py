"""Run `corral console` beside a local deployment. Its failure never stops the deployment.

The deployment holds the listening socket. The console's process starts at the first connection,
and exits when nobody uses it.
"""

import asyncio
import contextlib
import os
import socket
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from corral.local.servers import wait
from corral.local.servers.tether import tethered

RETRY_S: Final = 1.0
SOCKET_VARIABLE: Final = "CORRAL_CONSOLE_SOCKET"
TOKEN_VARIABLE: Final = "CORRAL_CONSOLE_TOKEN"  # noqa: S105


@dataclass(frozen=True)
class ConsoleSocket:
    """The console of a directory that has its `env` file. `descriptor` survives `exec`."""

    directory: str
    descriptor: int
    link: str
    environment: dict[str, str]

    @classmethod
    def open(cls, directory: Path) -> Self:
        from corral.local.stack.topology import base_environment  # not in the resident process

        listener = socket.create_server(("127.0.0.1", 0))
        listener.set_inheritable(True)
        token = os.urandom(24).hex()
        link = f"http://127.0.0.1:{listener.getsockname()[1]}/?token={token}"
        environment = base_environment() | {
            "CORRAL_ENTRY": os.environ.get("CORRAL_ENTRY", ""),
            SOCKET_VARIABLE: str(listener.fileno()),
            TOKEN_VARIABLE: token,
        }
        return cls(str(directory), listener.detach(), link, environment)

    async def serve(self) -> None:
        """Start the console whenever somebody connects, until cancelled."""
        while True:
            await wait.until_readable(self.descriptor)
            if not await self._run_console():
                self._refuse_connection()
                await wait.at(time.monotonic() + RETRY_S)

    async def _run_console(self) -> bool:
        """Run the console until it exits. Return False if it could not start or failed."""
        program = [sys.executable, "-P", "-m", "corral.main"]
        try:
            process = await asyncio.create_subprocess_exec(
                *tethered([*program, "console", "--dir", self.directory]),
                env=self.environment,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.DEVNULL,
                pass_fds=[self.descriptor],
                start_new_session=True,
            )
        except OSError:
            return False
        try:
            return await process.wait() == 0
        finally:
            with contextlib.suppress(ProcessLookupError):
                process.terminate()
            await process.wait()

    def _refuse_connection(self) -> None:
        """Close the waiting connection, which would otherwise start the console again."""
        with (
            socket.socket(fileno=os.dup(self.descriptor)) as listener,
            contextlib.suppress(OSError),
        ):
            listener.setblocking(False)
            connection, _ = listener.accept()
            connection.close()
