"""The file in which one of Corral's tools leaves its requests. It exists during a prompt."""

import contextlib
import json
import os
import stat
from pathlib import Path
from typing import Final

from corral.runner.python_command import build_python_command

SPOOL_MAX_BYTES: Final = 512 * 1024


class RequestFile:
    def __init__(self, path: Path) -> None:
        self.path = path

    def describe_server(self, name: str, module: str) -> dict[str, object]:
        """Return an entry of `mcpServers`, for a module of this package."""
        program, *arguments = build_python_command(f"{__package__}.{module}")
        arguments.append(str(self.path.absolute()))
        return {"name": name, "command": program, "args": arguments, "env": []}

    def open(self) -> None:
        with contextlib.suppress(OSError):  # the tool then refuses
            os.close(os.open(self.path, os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK, 0o600))

    def discard(self) -> None:
        with contextlib.suppress(OSError):
            self.path.unlink()

    def collect(self) -> list[object]:
        """Stop accepting requests, and return them."""
        lines: list[bytes] = []
        with contextlib.suppress(OSError):  # the agent can replace the file with anything
            handle = os.open(self.path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
            try:
                self.path.unlink()
                if stat.S_ISREG(os.fstat(handle).st_mode):
                    lines = os.read(handle, SPOOL_MAX_BYTES).splitlines()
            finally:
                os.close(handle)
        # A repeated prompt repeats its calls.
        return [_parse_line(line) for line in dict.fromkeys(lines)]


def _parse_line(line: bytes) -> object:
    """A damaged line stays in the list, so that the room is told of a refusal."""
    try:
        return json.loads(line)
    except ValueError, RecursionError:
        return None
