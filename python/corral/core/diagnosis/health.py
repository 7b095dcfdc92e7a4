"""The rules that every service shares for a failing agent and a nearly full disk."""

import os
from typing import Final

from corral.core.diagnosis.findings import Finding, fault, warning

FAILED_RUNS_MIN: Final = 3  # in a row
# A disk is nearly full below both of these, so that neither a small nor a large one is misjudged.
FREE_MIN_BYTES: Final = 2 * 1024**3
FREE_MIN_SHARE: Final = 0.1
FREE_INODES_MIN_SHARE: Final = 0.01
# Outcomes of a run that failed. Running it again may help.
FAILED_OUTCOMES: Final = (
    "exit_nonzero",
    "agent_error",
    "timeout",
    "limit_exceeded",
    "start_failed",
)
# Outcomes of a run that finished without a usable reply.
UNUSABLE_OUTCOMES: Final = ("output_invalid", "reply_blank")
TRANSCRIBER_FAILED: Final = "transcriber_failed"  # the one warning of a daemon that `status` shows
STATUS_FAULT_MARK: Final = " | Fault: "  # precedes each fault in a daemon's status line for systemd
_RUN_HINT: Final = "fix the cause, and send it a message; for details, run: corral trace {}"


def check_runs(check: str, failures: int, cause: str, request_id: str) -> Finding | None:
    """`cause` and `request_id` are those of the latest failure."""
    if failures < FAILED_RUNS_MIN:
        return None
    text = f"its last {failures} runs failed: {cause}"
    return fault(check, "agent_failing", text, _RUN_HINT.format(request_id))


def describe_failed_run(check: str, cause: str, request_id: str) -> Finding:
    """One failure may be its sender's mistake, so it is only a warning."""
    text = f"its last run failed: {cause}"
    return warning(check, "last_run_failed", text, _RUN_HINT.format(request_id))


def advise_on_unresolved(request_id: str) -> str:
    """Return the next step for a request whose outcome is unknown or was not delivered."""
    return f"check with corral trace {request_id}, then: corral dismiss {request_id}"


def check_disk(path: str | os.PathLike[str]) -> Finding | None:
    """Return a fault if the file system of `path` is nearly full. Blocks."""
    try:
        disk = os.statvfs(path)
    except OSError:
        return None
    free_bytes = disk.f_bavail * disk.f_frsize
    size_bytes = disk.f_blocks * disk.f_frsize
    if free_bytes < min(FREE_MIN_BYTES, size_bytes * FREE_MIN_SHARE):
        left = f"{free_bytes // 1024**2} of {size_bytes // 1024**2} MiB"
    elif disk.f_favail < disk.f_files * FREE_INODES_MIN_SHARE:
        left = f"{disk.f_favail} inodes"
    else:
        return None
    text = f"the disk of {os.fspath(path)} is nearly full: {left} are free"
    return fault("disk", "disk_nearly_full", text, "free some space: a full disk stops all work")
