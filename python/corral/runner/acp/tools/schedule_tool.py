"""Offer an agent the schedule tool, and collect what it asked for during a prompt."""

import contextlib
import json
import os
from typing import Final

from corral.core.wire.schedule_requests import CONTEXT_SUFFIX
from corral.runner.acp.tools import request_file
from corral.runner.storage import records
from corral.runner.storage.directories import Channel

SERVER_NAME: Final = "corral"


class ScheduleTool:
    """The requests wait in a file beside the channel's directory, which exists during a prompt.

    A sandboxed agent sees nothing beside that directory, so its file is inside.
    """

    def __init__(self, channel: Channel, *, is_sandboxed: bool = False) -> None:
        stem = channel.directory / ".corral" if is_sandboxed else channel.directory
        self._spool = stem.with_suffix(f".{records.SCHEDULES}")
        self._requests = request_file.RequestFile(self._spool)
        self._context = self._spool.with_suffix(CONTEXT_SUFFIX)

    def describe_server(self) -> dict[str, object]:
        """Return an entry of `mcpServers`."""
        return self._requests.describe_server(SERVER_NAME, "schedule_server")

    def discard(self) -> None:
        """Drop the requests of a prompt that ended without a reply."""
        self._requests.discard()

    def open(self, context: object = None) -> None:
        """Accept requests. Those of an interrupted attempt stay: the agent may know them."""
        self._remove_context()
        self._requests.open()
        with contextlib.suppress(OSError):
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
        return self._requests.collect()
