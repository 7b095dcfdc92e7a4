"""Offer an agent the schedule tool, and collect what it asked for during a prompt."""

import contextlib
import json
import os
import stat
import sys
from typing import Final

from corral.core.wire.schedule_requests import CONTEXT_SUFFIX
from corral.cowboy.runner.directories import Channel

SERVER_NAME: Final = "corral"
SPOOL_MAX_BYTES: Final = 512 * 1024


class ScheduleTool:
    """The requests wait in a file beside the channel's directory, which exists during a prompt.

    A sandboxed agent sees nothing beside that directory, so its file is inside.
    """

    def __init__(self, channel: Channel, *, is_sandboxed: bool = False) -> None:
        stem = channel.directory / ".corral" if is_sandboxed else channel.directory
        self._spool = stem.with_suffix(".schedules")
        self._context = self._spool.with_suffix(CONTEXT_SUFFIX)

    def describe_server(self) -> dict[str, object]:
        """Return an entry of `mcpServers`."""
        path = [entry for entry in sys.path if entry.startswith("/")]
        # Gemini CLI removes PYTHONPATH from a server's variables.
        code = (
            f"import sys; sys.path[:0] = {path!a}; "
            f"from {__package__}.schedule_server import main; main()"
        )
        return {
            "name": SERVER_NAME,
            "command": sys.executable,
            "args": ["-I", "-c", code, str(self._spool.absolute())],
            "env": [],
        }

    def discard(self) -> None:
        """Drop the requests of a prompt that ended without a reply."""
        with contextlib.suppress(OSError):
            self._spool.unlink()

    def open(self, context: object = None) -> None:
        """Accept requests. Those of an interrupted attempt stay: the agent may know them."""
        self._remove_context()
        with contextlib.suppress(OSError):  # the tool then refuses
            os.close(os.open(self._spool, os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK, 0o600))
            if context is not None:
                handle = os.open(self._context, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
                with os.fdopen(handle, "w") as file:
                    json.dump(context, file)

    def _remove_context(self) -> None:
        with contextlib.suppress(OSError):
            self._context.unlink()

    def close(self) -> None:
        self._remove_context()
        with contextlib.suppress(OSError):
            if not self._spool.lstat().st_size:
                self._spool.unlink()

    def collect(self) -> list[object]:
        """Stop accepting requests, and return them."""
        self._remove_context()
        lines: list[bytes] = []
        with contextlib.suppress(OSError):  # the agent can replace the file with anything
            handle = os.open(self._spool, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
            try:
                self._spool.unlink()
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
    except (ValueError, RecursionError):
        return None
