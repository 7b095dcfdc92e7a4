"""The end of what a command prints: kept in limited memory, and made fit to store. No I/O."""

import re
from typing import Final

from corral.core.text import without_control
from corral.runner.checks.outcomes import OUTPUT_MAX_BYTES
from corral.runner.replies.redaction import Secrets

KEPT_BYTES: Final = 256 * 1024
_TERMINAL_CODE: Final = re.compile(rb"\x1b\[[0-?]*[ -/]*[@-~]")


class OutputTail:
    """The last `KEPT_BYTES` of a stream."""

    def __init__(self) -> None:
        self._data = bytearray()
        self._is_cut = False

    def add(self, data: bytes) -> None:
        self._data += data
        if len(self._data) > KEPT_BYTES:
            del self._data[:-KEPT_BYTES]
            self._is_cut = True

    def decode(self) -> str:
        return self._data.decode(errors="replace")

    def redact(self, secrets: Secrets) -> str:
        """Return the last `OUTPUT_MAX_BYTES` as plain lines, without secrets."""
        data = secrets.redact(_TERMINAL_CODE.sub(b"", secrets.redact(bytes(self._data))))
        if self._is_cut:  # it may start with the end of a secret
            data = data[secrets.longest_bytes :]
        lines = data[-OUTPUT_MAX_BYTES:].decode(errors="replace").expandtabs(4).splitlines()
        text = "\n".join(map(without_control, lines)).strip("\n")
        return text.encode()[-OUTPUT_MAX_BYTES:].decode(errors="ignore")  # replacements are longer
