"""The file in which a runner tells the daemon and the doctor what only it can see."""

import functools
import json
import os
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final

from corral.core.diagnosis.findings import Finding

FILE_NAME: Final = "report.json"  # beside the runner's socket
FILE_MAX_BYTES: Final = 64 * 1024
FAULTS_MAX: Final = 20


@dataclass(frozen=True)
class Report:
    """What a runner reports about itself.

    `search_path` is the PATH that runs inherit, if they inherit one. `settings` has the digests of
    `settings_digests`, if the runner has a sandbox.
    """

    search_path: str = ""
    faults: list[Finding] = field(default_factory=list)
    warnings: list[Finding] = field(default_factory=list)
    settings: list[str] | None = None


def write_report(socket: Path, report: Report) -> None:
    """Raises `OSError`."""
    temporary = socket.with_name(f"{FILE_NAME}.new")
    temporary.write_text(json.dumps(asdict(report), ensure_ascii=False), encoding="utf-8")
    temporary.chmod(0o644)  # the daemon may be another user
    temporary.replace(socket.with_name(FILE_NAME))


def read_report(socket: Path) -> Report:
    """Return an empty report if there is no valid one. The agent's user can replace the file."""
    try:
        fd = os.open(socket.with_name(FILE_NAME), os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        try:
            return _build_parser()(os.read(fd, FILE_MAX_BYTES))
        finally:
            os.close(fd)
    except OSError, ValueError:
        return Report()


@functools.cache
def _build_parser() -> Callable[[bytes], Report]:
    from pydantic import TypeAdapter  # the runner only writes, and loads no pydantic

    return TypeAdapter(Report).validate_json
