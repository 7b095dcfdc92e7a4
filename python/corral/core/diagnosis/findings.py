"""The result type of every doctor: a level, a stable code, a description and a fix."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final

from corral.core.cli import EXIT_UNHEALTHY, Output

BRIEF_FAULT_S: Final = 180.0  # how long a service reports a fault that was only an event


class Level(StrEnum):
    """A fault, or a check that could not run, makes a service unhealthy."""

    OK = "ok"
    WARNING = "warning"
    FAULT = "fault"
    UNKNOWN = "unknown"  # the check could not run
    ABSENT = "absent"  # the check does not apply, or was not requested


class Result(StrEnum):
    """A level in the JSON of `cowboy doctor`."""

    OK = "ok"
    FAILED = "failed"
    UNKNOWN = "unknown"
    ABSENT = "absent"
    WARNING = "warning"


class Severity(StrEnum):
    """A level in the JSON of `a2a-bridge card`."""

    ERROR = "error"
    WARNING = "warning"
    NOTE = "note"


MARKS: Final = {Level.OK: "ok  ", Level.WARNING: "warn", Level.FAULT: "FAIL"}


@dataclass(frozen=True, slots=True)
class Finding:
    """`code` is stable. No text holds content or a secret."""

    check: str
    level: Level
    code: str
    text: str
    hint: str = ""

    @property
    def result(self) -> Result:
        return Result.FAILED if self.level is Level.FAULT else Result(self.level)

    @property
    def severity(self) -> Severity:
        if self.level is Level.WARNING:
            return Severity.WARNING
        return Severity.NOTE if is_healthy([self]) else Severity.ERROR

    def as_dict(self) -> dict[str, Any]:
        return {
            "check": self.check,
            "level": self.level.value,
            "code": self.code,
            "text": self.text,
            "hint": self.hint,
        }


def ok(check: str, text: str) -> Finding:
    return Finding(check, Level.OK, "ok", text)


def fault(check: str, code: str, text: str, hint: str) -> Finding:
    return Finding(check, Level.FAULT, code, text, hint)


def warning(check: str, code: str, text: str, hint: str) -> Finding:
    return Finding(check, Level.WARNING, code, text, hint)


def unknown(check: str, reason: str, hint: str, *, verb: str = "checked") -> Finding:
    return Finding(check, Level.UNKNOWN, "unknown", f"could not be {verb}: {reason}", hint)


def absent(check: str, text: str) -> Finding:
    return Finding(check, Level.ABSENT, "absent", text)


def is_healthy(findings: Iterable[Finding]) -> bool:
    return all(finding.level not in {Level.FAULT, Level.UNKNOWN} for finding in findings)


def show(output: Output, found: Sequence[Finding], **fields: object) -> int:
    """Print the findings and return the program's exit status. `fields` are added to the JSON."""
    lines = []
    for finding in found:
        lines.append(f"{MARKS[finding.level]} {finding.check}: {finding.text}")
        if finding.hint and finding.level is not Level.OK:
            lines.append(f"     {finding.hint} [{finding.code}]")
    healthy = is_healthy(found)
    checks = [finding.as_dict() for finding in found]
    output.show({"healthy": healthy, "checks": checks, **fields}, "\n".join(lines))
    return 0 if healthy else EXIT_UNHEALTHY
