"""The key proxy's record of a model API's errors. Agents omit their status and `Retry-After`.

Each line has a status, and the Unix time until which its response asks to wait. The status 0 says
that a later request has succeeded.
"""

import contextlib
from pathlib import Path
from typing import Final, NamedTuple

RECORD_MAX_BYTES: Final = 4096


class ApiErrors(NamedTuple):
    """What the proxy has seen. `status` is that of the latest response, if it was an error."""

    status: int = 0
    retry_at_s: float = 0


class ApiErrorLog:
    """The proxy's end of the record. Without a path, it writes nothing."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._has_failed = False

    def record_error(self, status: int, retry_at_s: float = 0) -> None:
        self._has_failed = True
        self._append(status, retry_at_s)

    def record_success(self) -> None:
        if self._has_failed:
            self._has_failed = False
            self._append(0, 0)

    def _append(self, status: int, retry_at_s: float) -> None:
        if not self._path:
            return
        with contextlib.suppress(OSError), Path(self._path).open("a", encoding="ascii") as file:
            if file.tell() > RECORD_MAX_BYTES:  # an agent must not fill the disk with its errors
                file.truncate(0)
            file.write(f"{status} {retry_at_s}\n")


def take_errors(path: Path | None) -> ApiErrors:
    """Read and delete the record. A wait outlasts a success, which may be another model's."""
    errors = ApiErrors()
    if path is not None:
        with contextlib.suppress(OSError, ValueError):
            lines = path.read_bytes().splitlines()
            path.unlink()
            for status, retry_at_s in map(bytes.split, lines):
                errors = ApiErrors(int(status), float(retry_at_s) or errors.retry_at_s)
    return errors
