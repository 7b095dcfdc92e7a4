"""Read the cause that a failed exec program gives on the last line of its stderr. No I/O."""

import re
from dataclasses import replace
from typing import Final

from corral.core.text import without_control
from corral.runner.protocol.messages import RunOutcome, RunResult
from corral.runner.replies.outcome import add_facts
from corral.runner.replies.redaction import Secrets

MARKER: Final = b"corral-cause:"
NOTHING_RAN_LINE: Final = b"corral-ran: nothing"  # directly before the cause
RESET_MARKER: Final = b"corral-resets-at:"  # directly before those, with a Unix time
CAUSE_MAX_CHARS: Final = 200


def has_marked_line(prompt: bytes) -> bool:
    """Whether a program that echoes this prompt could seem to give a cause."""
    return b"corral-" in prompt and any(
        line.lstrip().startswith((MARKER, NOTHING_RAN_LINE, RESET_MARKER))
        for line in prompt.splitlines()
    )


def add_cause(result: RunResult, stderr: bytes, secrets: Secrets) -> RunResult:
    """Show the program's cause in place of its exit status."""
    before, _, line = stderr.rstrip().rpartition(b"\n")
    if result.outcome is not RunOutcome.EXIT_NONZERO or not line.startswith(MARKER):
        return result
    words = secrets.redact(line.removeprefix(MARKER)).decode(errors="replace").split()
    cause = without_control(" ".join(words))[:CAUSE_MAX_CHARS]
    earlier, _, last = before.rpartition(b"\n")
    if last.rstrip() == NOTHING_RAN_LINE:
        result = add_facts(result, nothing_ran=True)
        last = earlier.rpartition(b"\n")[2]
    if reset := re.fullmatch(RESET_MARKER + rb" *(\d{1,10})\s*", last):
        result = add_facts(result, resets_at_ms=int(reset[1]) * 1000)
    return replace(result, detail=cause or result.detail)
