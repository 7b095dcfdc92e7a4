"""Read the cause that a failed exec program gives on the last line of its stderr. No I/O."""

from dataclasses import replace
from typing import Final

from corral.core.text import without_control
from corral.runner.protocol.messages import RunOutcome, RunResult
from corral.runner.replies.redaction import Secrets

MARKER: Final = b"corral-cause:"
NOTHING_RAN_LINE: Final = b"corral-ran: nothing"  # directly before the cause
CAUSE_MAX_CHARS: Final = 200


def has_marked_line(prompt: bytes) -> bool:
    """Whether a program that echoes this prompt could seem to give a cause."""
    return b"corral-" in prompt and any(
        line.lstrip().startswith((MARKER, NOTHING_RAN_LINE)) for line in prompt.splitlines()
    )


def add_cause(result: RunResult, stderr: bytes, secrets: Secrets) -> RunResult:
    """Show the program's cause in place of its exit status."""
    before, _, line = stderr.rstrip().rpartition(b"\n")
    if result.outcome is not RunOutcome.EXIT_NONZERO or not line.startswith(MARKER):
        return result
    words = secrets.redact(line.removeprefix(MARKER)).decode(errors="replace").split()
    cause = without_control(" ".join(words))[:CAUSE_MAX_CHARS]
    nothing_ran = before.rpartition(b"\n")[2].rstrip() == NOTHING_RAN_LINE
    return replace(result, detail=cause or result.detail, nothing_ran=nothing_ran)
