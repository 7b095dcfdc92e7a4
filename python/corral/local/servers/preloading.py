"""Let a Python service import its code while the servers that it needs are still starting."""

import asyncio
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from corral.local.servers.supervisor import Supervisor

LAUNCHER: Final = "corral.local.servers.launcher"


@contextmanager
def hold_program(supervisor: Supervisor, name: str, modules: Sequence[str]) -> Iterator[None]:
    """A process of the service that starts in this block only imports `modules` until it ends.

    Then its program runs, but never after an exception. The service's command must have the form
    `python … -m PROGRAM …`.
    """
    service = supervisor.services[name]
    command = service.command

    def insert_launcher(number: int) -> list[str]:
        argv = list(command(number))
        program = argv.index("-m") + 1
        return [*argv[:program], LAUNCHER, ",".join(modules), *argv[program:]]

    reading, writing = os.pipe()
    service.command = insert_launcher
    service.stdin = reading
    try:
        yield
        os.write(writing, b"\n")
    except BaseException:
        supervisor.let_end(name)  # a restart would run the program
        raise
    finally:
        service.command = command
        service.stdin = asyncio.subprocess.DEVNULL
        os.close(reading)
        os.close(writing)
