"""On-disk records of runs, from which the next runner finds processes to kill.

Each run has one JSON file in ``runs/``, replaced atomically. Records are not flushed to disk,
because no run survives a reboot; the boot id identifies stale ones. An operation takes about ten
microseconds, so it runs in the event loop.
"""

import json
import os
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

from corral.core.errors import StorageError

_TEMPORARY = ".new"
_NUMBERS = ("attempt", "pid", "start_ticks", "pgid")


class RecordPhase(StrEnum):
    """``prepared``: at the barrier, nothing executed. ``went``: possibly started."""

    PREPARED = "prepared"
    WENT = "went"


class RunRecord(NamedTuple):
    """``pid`` 0 means a run without a process. ``cgroup`` is an absolute path."""

    turn: str
    attempt: int
    pid: int
    start_ticks: int
    pgid: int
    token: str
    cgroup: str | None
    boot: str
    phase: RecordPhase

    @property
    def file_name(self) -> str:
        return f"{self.turn}.{self.attempt}.json"

    def at(self, phase: RecordPhase) -> RunRecord:
        return self._replace(phase=phase)


class RecordStore:
    """The record directory. The runner's lock ensures that one process uses it at a time."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def open(self) -> None:
        """Create the directory and delete half-written records."""
        try:
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            for left in self._directory.glob(f"*{_TEMPORARY}"):
                left.unlink()
        except OSError as error:
            raise self._storage_error(error) from error

    def save(self, record: RunRecord) -> None:
        """Replace the run's record. On `OSError` the previous record is unchanged."""
        target = f"{self._directory}/{record.file_name}"
        temporary = target + _TEMPORARY
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC
        try:
            fd = os.open(temporary, flags, 0o600)
            try:
                _write_all(fd, json.dumps(record._asdict()).encode())
            finally:
                os.close(fd)
            os.replace(temporary, target)  # noqa: PTH105  paths as text: twice per run
        except OSError:
            Path(temporary).unlink(missing_ok=True)
            raise

    def remove(self, record: RunRecord) -> None:
        (self._directory / record.file_name).unlink(missing_ok=True)

    def load(self) -> list[RunRecord]:
        """Load all records. Raises `StorageError` for an unreadable one.

        An empty or zeroed file is left by a power failure, which also ended its run.
        """
        try:
            texts = {
                path: path.read_bytes().strip(b"\0") for path in self._directory.glob("*.json")
            }
        except OSError as error:
            raise self._storage_error(error) from error
        for path, text in texts.items():
            if not text:
                path.unlink()
        return [_parse(path, text) for path, text in sorted(texts.items()) if text]

    def _storage_error(self, error: OSError) -> StorageError:
        return StorageError(f"{self._directory}: {error.strerror}")


def _write_all(fd: int, data: bytes) -> None:
    while data:
        written = os.write(fd, data)
        data = data[written:]


def _parse(path: Path, text: bytes) -> RunRecord:
    try:
        loaded = json.loads(text)
        values = {name: loaded[name] for name in RunRecord._fields}
        if any(not isinstance(values[name], int) for name in _NUMBERS):
            raise TypeError("expected numbers")
        values["phase"] = RecordPhase(values["phase"])
        return RunRecord(**values)
    except (ValueError, TypeError, KeyError) as error:
        raise StorageError(
            f"{path} is not a record of a run",
            hint="remove it after the run's processes are gone (or after a reboot), then start",
        ) from error
