"""The Markdown of the notices about background work. No I/O."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

from corral.bridge.a2a.queries import Work
from corral.core.text import fit_code_span
from corral.core.wire.work import Fate, WorkKind

LINES_MAX: Final = 20
TOO_EARLY: Final = (
    "Your background work goes on, because you wrote this before my last message. "
    "A further `!stop` ends it."
)
ELSEWHERE: Final = "You have more background work in another conversation; `!status` lists it."
NOT_YOURS: Final = "Only its owner or a room's admin can stop the background work here."
_HEADINGS: Final = {
    Fate.ENDED: "Ended",
    Fate.DEFERRED: "Goes on until other work in the same process has ended",
    Fate.RUNNING: "Could not be ended, and may still run",
}

MayRead = Callable[[Work], bool]


def format_list(listed: Sequence[Work], names: Mapping[str, str], may_read: MayRead) -> str:
    lines = ["Background work:"]
    for work in sorted(listed, key=lambda work: -work.entry.age_s)[:LINES_MAX]:
        name = names.get(work.conversation.ghost, work.conversation.ghost)
        owner = f" for {_format_code(work.owner)}" if work.owner else ""
        age = _format_age(work.entry.age_s)
        lines.append(f"- {name}{owner}: {_describe(work, may_read)} ({age} old)")
    if len(listed) > LINES_MAX:
        lines.append(f"- and {len(listed) - LINES_MAX} more")
    return "\n".join(lines)


def format_fates(stopped: Sequence[Work], may_read: MayRead) -> str:
    sentences = []
    for fate, heading in _HEADINGS.items():
        names = [_describe(work, may_read) for work in stopped if work.entry.fate is fate]
        if len(names) > LINES_MAX:
            names[LINES_MAX:] = [f"and {len(names) - LINES_MAX} more"]
        if names:
            sentences.append(f"{heading}: {', '.join(names)}.")
    return " ".join(sentences)


def format_silence(silent: Iterable[str], names: Mapping[str, str]) -> str:
    return " ".join(
        f"{names.get(ghost, ghost)} has not responded, so its background work may go on."
        for ghost in silent
    )


def _describe(work: Work, may_read: MayRead) -> str:
    entry = work.entry
    if entry.kind is WorkKind.TURN:
        return "a turn that the agent has started by itself"
    if entry.text and may_read(work):
        return f"the {entry.kind} {_format_code(entry.text)}"
    return f"a {entry.kind}"


def _format_code(text: str) -> str:
    return f"`{fit_code_span(' '.join(text.split()))}`"


def _format_age(age_s: int) -> str:
    if age_s < 120:
        return f"{age_s} s"
    hours, minutes = divmod(age_s // 60, 60)
    return f"{hours} h {minutes} min" if hours else f"{minutes} min"
