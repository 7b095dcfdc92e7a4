"""Format the doctor's findings as text or JSON."""

from collections import Counter
from collections.abc import Sequence
from typing import Any, Final

from corral.core.diagnosis.findings import Finding, Result, is_healthy
from corral.cowboy.cli import tables

GREEN: Final = frozenset({Result.OK, Result.ABSENT})


def format_json(agent: str, findings: Sequence[Finding]) -> dict[str, Any]:
    return {
        "agent": agent,
        "healthy": is_healthy(findings),
        "checks": [
            {
                "check": finding.check,
                "result": finding.result,
                "text": finding.text,
                "fix": finding.hint or None,
            }
            for finding in findings
        ],
    }


def format_text(agent: str, findings: Sequence[Finding], *, show_all: bool) -> str:
    """Format a summary line, then each problem (or every finding) with its fix."""
    counts = Counter(finding.result for finding in findings)
    parts = [f"{counts[Result.OK]} checks ok"]
    if counts[Result.FAILED]:
        parts.append(f"{counts[Result.FAILED]} FAILED")
    if counts[Result.WARNING]:
        parts.append(f"{counts[Result.WARNING]} with a warning")
    if counts[Result.UNKNOWN]:
        parts.append(f"{counts[Result.UNKNOWN]} could not run")
    lines = [f"agent {agent}: {', '.join(parts)}"]
    for finding in findings:
        if finding.result in GREEN and not show_all:
            continue
        mark = _MARKS[finding.result]
        lines.append(f"{mark} {finding.check}: {tables.printable(finding.text)}")
        if finding.hint and finding.result not in GREEN:
            lines.append(f"        fix: {tables.printable(finding.hint)}")
    return "\n".join(lines)


_MARKS: Final = {
    Result.OK: "ok     ",
    Result.FAILED: "FAILED ",
    Result.UNKNOWN: "UNKNOWN",
    Result.ABSENT: "absent ",
    Result.WARNING: "warning",
}
