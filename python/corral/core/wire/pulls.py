"""What a runner says about the pull requests that it follows. No I/O.

An event is one of the facts of late output, which only the runner can set. That output's text is
the event's notice. A query is the text of a steering message, as in `work`.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Annotated, Any, Final

from corral.core import codec
from corral.core.wire.values import FilledId, Flag, Id, PositiveNumber, format_text, require_id

PULLS_URI: Final = "urn:corral:a2a:pulls:1"  # a card extension
QUERY: Final = "/corral-pulls"
ENTRIES_MAX: Final = 50
AUDIENCE_MAX: Final = 256
NOTICE_MAX_CHARS: Final = 16_000
_Integer = Annotated[int, int]
_Text = Annotated[str, format_text]


class EventKind(StrEnum):
    PUSHED = "pushed"  # later events go to the chat of the request that this output follows
    NOTICE = "notice"
    TURN = "turn"  # a job whose chat has `pull` and `pull_event`; if that may not run, the notice
    ENDED = "ended"  # the last notice


@dataclass(frozen=True, slots=True, kw_only=True)
class PullEvent:
    """News of one pull request. A repeat has the same `id`."""

    id: FilledId
    kind: EventKind
    pull: FilledId  # the same in all events of that pull request
    number: PositiveNumber
    task: Id = ""  # the `Chat.task` of the request that last pushed it
    conversation: Id = ""  # the same for the turns that share a conversation
    rings: Flag = False  # its notice needs the person
    # If it belongs to one person's home: the `Chat.people` that its chat may have.
    audience: Annotated[tuple[str, ...], _read_audience] = ()


@dataclass(frozen=True, slots=True)
class Entry:
    """One open pull request in a report. `title` and `url` are the forge's text."""

    pull: _Text
    number: _Integer
    url: _Text
    title: _Text
    status: _Text  # Corral's own sentences, in Markdown
    needs_person: Flag
    # Of these facts; None if the forge has not been asked yet.
    age_s: Annotated[int | None, lambda value: None if value is None else int(value)]


@dataclass(frozen=True, slots=True)
class Report:
    """The reply to a query. Those that need the person come first."""

    pulls: Annotated[Sequence[Entry], lambda value: list(value[:ENTRIES_MAX])]
    left_out: _Integer = 0


def is_audience(audience: Sequence[str], people: Sequence[str]) -> bool:
    """Whether a chat with these `Chat.people` still has the home that an event belongs to."""
    return not audience or (bool(people) and set(people) <= set(audience))


def encode_report(entries: Sequence[Entry]) -> str:
    shown = entries[:ENTRIES_MAX]
    return codec.encode(Report(shown, left_out=len(entries) - len(shown)))


def decode_report(text: str) -> Report | None:
    """Return None unless all of the text is a report."""
    return codec.convert_or_none(codec.parse(text), Report)


def _read_audience(value: Any) -> tuple[str, ...]:
    if len(value) > AUDIENCE_MAX:
        raise ValueError("too many people")
    return tuple(map(require_id, value))
