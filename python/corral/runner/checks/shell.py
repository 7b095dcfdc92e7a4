"""The shell of a check or a rehearsal. Its commands share one sandbox, as an agent's do."""

import asyncio
import os
import shlex
from collections.abc import Callable
from typing import Final, NamedTuple

from corral.runner.checks.output import OutputTail
from corral.runner.projects import environment_script
from corral.runner.supervision.agent_process import AgentProcess

COMMAND: Final = ("/bin/sh", "-s")
# The trap lets a test stop its servers with `kill 0`.
_CHECK: Final = 'exec "$(command -v bash || echo /bin/sh)" -c "trap : HUP INT TERM; $1" check'


class Outcome(NamedTuple):
    status: int
    output: str


class Shell:
    """Methods raise `ConnectionError` once the shell has ended. `show` gets commands' output."""

    _writer: asyncio.StreamWriter
    _reader: asyncio.StreamReader

    def __init__(self, process: AgentProcess, show: Callable[[bytes], None]) -> None:
        self._process = process
        self._show = show
        self._tail = OutputTail()
        process.on_stderr = self._add_output

    @property
    def output(self) -> str:
        """The end of what the start or the last `run` has printed."""
        return self._tail.decode()

    async def start(self, *, has_script: bool) -> environment_script.Outcome:
        self._writer, self._reader = await self._process.start()
        try:
            line = await self._reader.readline() if has_script else b""
        except ValueError:
            raise ConnectionError("the sandbox has ended") from None
        self._writer.write(b"trap : HUP INT TERM\n")  # tests may stop their servers with `kill 0`
        await self.ask(":")
        return environment_script.parse_outcome(line)

    async def run(self, script: str, *arguments: str) -> Outcome:
        """Run a script, and show its output."""
        self._tail = OutputTail()
        status, _ = await self._execute(script, arguments, ">&2")
        return Outcome(status, self.output)

    async def run_check(self, command: str) -> Outcome:
        """Run a project's check, with bash if there is one, and show its output."""
        return await self.run(_CHECK, command)

    async def ask(self, script: str, *arguments: str) -> str:
        """Return a script's standard output, which must have no NUL, or nothing if it fails."""
        status, output = await self._execute(script, arguments, "2>/dev/null")
        return "" if status else output.strip()

    async def test(self, script: str, *arguments: str) -> bool:
        status, _ = await self._execute(script, arguments, ">/dev/null 2>&1")
        return status == 0

    async def _execute(self, script: str, arguments: tuple[str, ...], redirection: str) -> Outcome:
        command = shlex.join(["/bin/sh", "-c", script, "sh", *arguments])
        line = f"{command} </dev/null {redirection}; printf '\\0%d\\n' $?\n"
        self._writer.write(os.fsencode(line))
        try:
            output = await self._reader.readuntil(b"\0")
            return Outcome(int(await self._reader.readline()), os.fsdecode(output[:-1]))
        except EOFError, ValueError, asyncio.LimitOverrunError:
            raise ConnectionError("the sandbox has ended") from None

    def _add_output(self, data: bytes) -> None:
        self._tail.add(data)
        self._show(data)
