"""The findings of a start, which it prints as their text and their hint."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from corral.core.diagnosis.findings import Finding, Level
from corral.core.text import printable

Report = Callable[[Finding], None]
NO_CODE: Final = ""  # no doctor reports these findings


@dataclass(frozen=True)
class Briefing(Finding):
    """An explanation of settings. A start shows the `details` only if they have changed."""

    details: Sequence[str] = ()


def note(text: str, *hints: str) -> Finding:
    return Finding("", Level.OK, NO_CODE, text, _join_lines(hints))


def warn(text: str, *hints: str) -> Finding:
    return Finding("", Level.WARNING, NO_CODE, text, _join_lines(hints))


def brief(title: str, details: Sequence[str], warnings: Sequence[str]) -> Briefing:
    return Briefing("", Level.OK, NO_CODE, title, _join_lines(warnings), details)


def _join_lines(lines: Sequence[str]) -> str:
    return "\n".join(map(printable, lines))
