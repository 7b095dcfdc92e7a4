"""The file in which a runner tells the daemon and the doctor what only it can see."""

import os
from pathlib import Path
from typing import Final

from pydantic import BaseModel

from corral.core.diagnosis.findings import Finding

FILE_NAME: Final = "report.json"  # beside the runner's socket
FILE_MAX_BYTES: Final = 64 * 1024
FAULTS_MAX: Final = 20


class Report(BaseModel, defer_build=True):
    """`search_path` is the PATH that runs inherit, if they inherit one."""

    search_path: str = ""
    faults: list[Finding] = []
    warnings: list[Finding] = []


def write_report(socket: Path, report: Report) -> None:
    """Raises `OSError`."""
    temporary = socket.with_name(f"{FILE_NAME}.new")
    temporary.write_text(report.model_dump_json(), encoding="utf-8")
    temporary.chmod(0o644)  # the daemon may be another user
    temporary.replace(socket.with_name(FILE_NAME))


def read_report(socket: Path) -> Report:
    """Return an empty report if there is no valid one. The agent's user can replace the file."""
    try:
        fd = os.open(socket.with_name(FILE_NAME), os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        try:
            return Report.model_validate_json(os.read(fd, FILE_MAX_BYTES))
        finally:
            os.close(fd)
    except (OSError, ValueError):
        return Report()
