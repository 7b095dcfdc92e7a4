"""What one run of a project's check finds. No I/O."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

OUTPUT_MAX_BYTES: Final = 16 * 1024
HOSTS_MAX: Final = 10


class CheckState(StrEnum):
    """`NOT_RUN` says nothing about the commit. It is never a pass, and starts no turn."""

    PASSED = "passed"
    FAILED = "failed"
    NOT_RUN = "not_run"


@dataclass(frozen=True, kw_only=True)
class CheckResult:
    """The result of one run.

    `reason` is Corral's own clause, such as "it did not finish within 30 min" or "exit status 1".
    A pass has none. `output` is the redacted end of what the run printed. It and `refused_hosts`
    come from the code under test, so they are untrusted text.
    """

    state: CheckState
    reason: str = ""
    output: str = ""
    refused_hosts: tuple[str, ...] = ()
    duration_s: float = 0.0
    is_transient: bool = False  # Corral could not start it, which may change by itself
