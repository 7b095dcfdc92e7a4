"""Run the services' commands in forks of this process, which import their libraries only once.

Importing takes most of a command's time. Each fork still has its own environment, exit status and
timeout. A host's wrapper is executed as usual.
"""

import asyncio
import gc
import importlib
import os
import signal
import sys
import threading
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from typing import Final, NoReturn

from corral import programs
from corral.core.cli import EXIT_INTERNAL
from corral.programs import Answer, Program, Question

# Several services import these. None of them reads a setting while it is imported.
SHARED_MODULES: Final = (
    "corral.core.logs",
    "corral.core.settings",
    "corral.core.http.probe",
    "corral.core.diagnosis.findings",
)


def query_all(
    asked: Sequence[tuple[Program, Question]],
    variables: Mapping[str, str],
    within_s: float,
    *,
    may_fork: bool,
) -> list[Answer]:
    """Ask the questions concurrently, and return the answers in their order.

    `may_fork` promises that this process has only just started, and has loaded no service's code.
    After an upgrade, a fork would mix two releases, and aiohttp would keep our own certificates.
    """
    own = [(program, question) for program, question in asked if _is_own(program, variables)]
    forks: dict[tuple[Program, Question], _Fork] = {}

    async def ask(program: Program, question: Question) -> Answer:
        if fork := forks.get((program, question)):
            return await fork.read_answer(within_s)
        (answer,) = await programs.query(program, [question], variables, within_s)
        return answer

    async def ask_all() -> list[Answer]:
        return await asyncio.gather(*(ask(program, question) for program, question in asked))

    with ExitStack() as stops:
        # A fork would inherit the locks of other threads, and never get them.
        if may_fork and len(own) > 1 and threading.active_count() == 1:
            for module in SHARED_MODULES:
                importlib.import_module(module)
            for program, question in own:
                with suppress(OSError):  # `programs.query` tries again, and reports the cause
                    fork = _Fork(program, question, variables)
                    stops.callback(fork.stop)
                    forks[program, question] = fork
        return asyncio.run(ask_all())


def _is_own(program: Program, variables: Mapping[str, str]) -> bool:
    """Whether the program's command line would only run our own module in our own interpreter."""
    return program.choose_argv(variables)[0] == sys.executable


class _Fork:
    """A child process that answers one question."""

    def __init__(self, program: Program, question: Question, variables: Mapping[str, str]) -> None:
        self._program = program
        self._question = question
        self._status: int | None = None
        reading, writing = os.pipe()
        try:
            self._pid = os.fork()
            if self._pid == 0:
                _run_command(program, question, variables, writing)
        except OSError:
            os.close(reading)
            raise
        finally:
            os.close(writing)
        self._output = os.fdopen(reading, "rb", buffering=0)

    async def read_answer(self, within_s: float) -> Answer:
        reader = asyncio.StreamReader()
        transport, _ = await asyncio.get_running_loop().connect_read_pipe(
            lambda: asyncio.StreamReaderProtocol(reader), self._output
        )
        try:
            async with asyncio.timeout(within_s):
                printed = await reader.read()
        except TimeoutError:
            return programs.timed_out(self._question, within_s)
        finally:
            transport.close()
        self._reap()  # only its exit closes the pipe
        return programs.parse_answer(self._program, self._question, printed, self._status)

    def stop(self) -> None:
        self._output.close()
        if self._status is None:
            with suppress(ProcessLookupError):
                os.kill(self._pid, signal.SIGKILL)
            self._reap()

    def _reap(self) -> None:
        try:
            _, status = os.waitpid(self._pid, 0)
        except ChildProcessError:  # our parent left SIGCHLD ignored
            self._status = EXIT_INTERNAL
        else:
            self._status = os.waitstatus_to_exitcode(status)


def _run_command(
    program: Program, question: Question, variables: Mapping[str, str], output: int
) -> NoReturn:
    """Become the program, with the streams and the environment that `programs.start` gives it."""
    status = 1  # as after an uncaught exception
    try:
        gc.disable()  # a collection would copy the parent's pages
        # New objects, because the parent's may hold text that it has not written yet.
        sys.stdout = os.fdopen(output, "w", encoding="utf-8")
        null = os.open(os.devnull, os.O_RDWR)
        for standard in (0, 1, 2):
            if standard != output:
                os.dup2(null, standard)
        environment = programs.add_import_path(variables)
        os.environ.clear()
        os.environ.update(environment)
        importlib.import_module(program.module).cli.main([*question.words, "--json"])
    except SystemExit as end:
        sys.stdout.flush()
        status = end.code if isinstance(end.code, int) else status
    finally:
        os._exit(status)
