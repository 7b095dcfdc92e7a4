"""The stored results of one source's checks, in a folder that no sandbox sees.

A result belongs to a tree, together with the project, the home and the run's inputs. So a commit
that only has another message or other parents needs no run. A file's time says when its result was
last used.
"""

import contextlib
import os
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from corral.core import codec
from corral.runner.checks.outcomes import CheckResult
from corral.runner.storage.directories import write_durably

UNUSED_MAX_S: Final = 30 * 86_400


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredRun:
    """The latest run on one tree. A new field needs a default."""

    result: CheckResult | None = None  # None while it runs, and after a kill
    limits: str = ""  # see `CheckRunner.digest_limits`
    request: str = ""  # see `Checker.check`
    start_count: int = 0  # of the runs that have got no result, and were not cancelled


class ResultStore:
    """One JSON file for each key."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def read(self, key: str) -> StoredRun:
        """Return the stored run, and renew it. A missing or damaged one is empty."""
        path = self._locate(key)
        try:
            stored = codec.convert(codec.parse(path.read_bytes()), StoredRun)
        except OSError, codec.CodecError:
            return StoredRun()
        with contextlib.suppress(OSError):
            os.utime(path)
        return stored

    def write(self, key: str, run: StoredRun) -> None:
        """Raises `OSError`."""
        write_durably(self._locate(key), codec.encode(run).encode())

    def remove_unused(self) -> None:
        oldest_s = time.time() - UNUSED_MAX_S
        for path in self._directory.glob("*"):
            with contextlib.suppress(OSError):
                if path.stat().st_mtime < oldest_s:
                    path.unlink()

    def _locate(self, key: str) -> Path:
        return self._directory / f"{key}.json"
