"""Who runs a deployment: a program, a person in a terminal, or systemd."""

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from corral.core.errors import CorralError
from corral.core.text import printable
from corral.local import hints
from corral.local.notes import escape_lines
from corral.local.servers.redis import write_private
from corral.local.stack.resident import Resident

USAGE_FILE: Final = "usage.txt"
FAILURE_FILE: Final = "failure.txt"  # what failed in the latest start, if it was a service's


@dataclass(frozen=True)
class Mode:
    """`owns_process`: no caller waits for a return, so the process may replace its program."""

    owns_process: bool = False
    is_service: bool = False
    last_lines: tuple[str, ...] = ()  # of the greeting

    def choose_greeting(
        self, directory: Path, summary: str, usage: str, steps: Sequence[str] = ()
    ) -> str:
        """`usage` has a password and a token, which must not reach the journal.

        `steps` are left to do. They are not stored, because they can be done while it runs.
        """
        summary = printable(summary)
        usage = escape_lines(usage)
        steps = [escape_lines(step) for step in steps]
        write_private(directory / USAGE_FILE, usage + "\n")
        if self.is_service:
            summary += f"; `{hints.program()} service status` shows how to use it"
            return "\n".join([summary, *steps, *self.last_lines])
        return "\n".join([f"{summary}; Ctrl-C ends it", *steps, usage, *self.last_lines])

    @contextmanager
    def record_failure(self, directory: Path) -> Iterator[None]:
        """Keep a service's error for `corral service`, which cannot always read the journal."""
        (directory / FAILURE_FILE).unlink(missing_ok=True)
        try:
            yield
        except CorralError as error:
            self.store_failure(directory, str(error))
            raise

    def store_failure(self, directory: Path, text: str) -> None:
        if self.is_service:
            with suppress(OSError):
                write_private(directory / FAILURE_FILE, text)

    async def stay(self, resident: Resident) -> None:
        """Keep the started deployment running. With `owns_process`, this never returns."""
        if self.owns_process:
            resident.replace_process()
        try:
            await resident.run()
        finally:
            os.close(resident.console.descriptor)


EMBEDDED: Final = Mode()
