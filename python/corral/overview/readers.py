"""Keep one process of each service's program, and send it read-only commands.

The other end is `corral.core.diagnosis.queries`. A process ends when its standard input is closed.
"""

import asyncio
import contextlib
import json
import time
from collections.abc import Mapping, Sequence
from typing import Final, Self

from corral import programs
from corral.programs import Answer, Program, Question

AGE_MAX_S: Final = 300.0  # a new process picks up an upgrade or a rotated secret
EXIT_TIMEOUT_S: Final = 1.0


class Readers:
    """An async context manager. Each service runs one command at a time."""

    def __init__(
        self, here: Sequence[Program], variables: Mapping[str, str], within_s: float
    ) -> None:
        self.here: Final = here
        self.variables: Final = variables
        self._readers = {program.name: _Reader(program, variables, within_s) for program in here}

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.gather(*(reader.stop() for reader in self._readers.values()))

    def __contains__(self, service: str) -> bool:
        return service in self._readers

    async def start(self) -> None:
        """Start the processes that are not running, so that they load at the same time."""
        for reader in self._readers.values():
            with contextlib.suppress(OSError):  # `ask` reports it
                await reader.start_if_idle()

    async def ask(self, service: str, question: Question) -> Answer:
        return await self._readers[service].ask(question)

    async def ask_at_once(self, service: str, question: Question) -> Answer:
        """Ask without waiting for an earlier question, which one agent's daemon may hold up."""
        return await self._readers[service].ask_at_once(question)

    async def stop_old(self) -> None:
        """End each process at its age limit, so that an unused console keeps none. Runs forever."""
        while True:
            await asyncio.sleep(AGE_MAX_S / 10)
            for reader in self._readers.values():
                await reader.stop_if_old()


class _Reader:
    def __init__(self, program: Program, variables: Mapping[str, str], within_s: float) -> None:
        self._program = program
        self._variables = variables
        self._within_s = within_s
        self._lock = asyncio.Lock()
        self._process: asyncio.subprocess.Process | None = None
        self._started_s = 0.0

    async def ask(self, question: Question) -> Answer:
        try:
            async with asyncio.timeout(self._within_s), self._lock:
                process = await self._start()
                try:
                    line = await _exchange(process, question.words)
                except BaseException:
                    await self.stop(kill=True)  # its response would answer the next question
                    raise
                # That is no response, so end the process. The error then has its exit status.
                if not line.startswith(b"{"):
                    await self.stop()
                shown = Question(question.key, question.words[:1])  # a query is too long to print
                return programs.parse_answer(self._program, shown, line, process.returncode)
        except TimeoutError:
            return programs.timed_out(question, self._within_s)
        except (OSError, ValueError) as error:
            return programs.cannot_run(self._program, question, error)

    async def ask_at_once(self, question: Question) -> Answer:
        if not self._lock.locked():
            return await self.ask(question)
        (answer,) = await programs.query(self._program, [question], self._variables, self._within_s)
        return answer

    async def start_if_idle(self) -> None:
        if not self._lock.locked():
            async with self._lock:
                await self._start()

    async def _start(self) -> asyncio.subprocess.Process:
        if self._process is None or self._process.returncode is not None:
            await self.stop()
            self._process = await programs.start(
                self._program, ("query",), self._variables, stdin=asyncio.subprocess.PIPE
            )
            self._started_s = time.monotonic()
        return self._process

    async def stop_if_old(self) -> None:
        async with self._lock:
            if time.monotonic() - self._started_s > AGE_MAX_S:
                await self.stop()

    async def stop(self, *, kill: bool = False) -> None:
        process = self._process
        self._process = None
        if process is None or process.stdin is None:
            return
        process.stdin.close()
        if not kill and await _wait_for_exit(process):
            return
        with contextlib.suppress(ProcessLookupError):
            process.kill()
            await _wait_for_exit(process)


async def _wait_for_exit(process: asyncio.subprocess.Process) -> bool:
    """The wait is limited: behind a NixOS wrapper, the pipes outlive the process."""
    try:
        await asyncio.wait_for(process.wait(), EXIT_TIMEOUT_S)
    except TimeoutError:
        return False
    return True


async def _exchange(process: asyncio.subprocess.Process, words: Sequence[str]) -> bytes:
    if process.stdin is None or process.stdout is None:
        return b""
    with contextlib.suppress(ConnectionError):  # it may have printed an error and exited
        process.stdin.write(json.dumps(words).encode() + b"\n")
        await process.stdin.drain()
    return await process.stdout.readline()
