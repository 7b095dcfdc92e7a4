"""What a runner says about the pull requests that it follows. No I/O.

An event is one of the facts of late output, which only the runner can set. That output's text is
the event's notice. A query is the text of a steering message, as in `work`.
"""

import json
import re
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from enum import StrEnum
from typing import Final, NamedTuple

from corral.core.text import storable

PULLS_URI: Final = "urn:corral:a2a:pulls:1"  # a card extension
QUERY: Final = "/corral-pulls"
ENTRIES_MAX: Final = 50
AUDIENCE_MAX: Final = 256
TEXT_MAX_CHARS: Final = 400
NOTICE_MAX_CHARS: Final = 16_000
_ID: Final = re.compile("[a-z0-9_]{0,64}")


class EventKind(StrEnum):
    PUSHED = "pushed"  # later events go to the chat of the request that this output follows
    NOTICE = "notice"
    TURN = "turn"  # a job whose chat has `pull` and `pull_event`; if that may not run, the notice
    ENDED = "ended"  # the last notice


@dataclass(frozen=True, slots=True, kw_only=True)
class PullEvent:
    """News of one pull request. A repeat has the same `id`."""

    id: str
    kind: EventKind
    pull: str  # the same in all events of that pull request
    number: int
    task: str = ""  # the `Chat.task` of the request that last pushed it
    conversation: str = ""  # the same for the turns that share a conversation
    rings: bool = False  # its notice needs the person
    # If it belongs to one person's home: the `Chat.people` that its chat may have.
    audience: tuple[str, ...] = ()

    def encode(self) -> str:
        return json.dumps(asdict(self), separators=(",", ":"))


class Entry(NamedTuple):
    """One open pull request in a report. `title` and `url` are the forge's text."""

    pull: str
    number: int
    url: str
    title: str
    status: str  # Corral's own sentences, in Markdown
    needs_person: bool
    age_s: int | None  # of these facts; None if the forge has not been asked yet


class Report(NamedTuple):
    """The reply to a query. Those that need the person come first."""

    entries: Sequence[Entry]
    left_out: int = 0


def is_audience(audience: Sequence[str], people: Sequence[str]) -> bool:
    """Whether a chat with these `Chat.people` still has the home that an event belongs to."""
    return not audience or (bool(people) and set(people) <= set(audience))


def read_event(value: object) -> PullEvent | None:
    """Read a parsed object. Return None unless all of it is valid."""
    if not isinstance(value, dict):
        return None
    try:
        event = PullEvent(
            id=value["id"],
            kind=EventKind(value["kind"]),
            pull=value["pull"],
            number=int(value["number"]),  # protobuf's JSON writes every number as a float
            task=value["task"],
            conversation=value["conversation"],
            rings=value["rings"] is True,
            audience=tuple(value["audience"]),
        )
        ids = (event.id, event.pull, event.task, event.conversation, *event.audience)
        is_valid = all(map(_ID.fullmatch, ids)) and len(event.audience) <= AUDIENCE_MAX
    except ValueError, LookupError, TypeError, OverflowError:
        return None
    return event if is_valid and event.id and event.pull and 0 < event.number < 2**31 else None


def decode_event(text: str) -> PullEvent | None:
    try:
        return read_event(json.loads(text))
    except ValueError, RecursionError:
        return None


def encode_report(entries: Sequence[Entry]) -> str:
    shown = [entry._asdict() for entry in entries[:ENTRIES_MAX]]
    return json.dumps({"pulls": shown, "left_out": len(entries) - len(shown)})


def decode_report(text: str) -> Report | None:
    """Return None unless all of the text is a report."""
    try:
        report = json.loads(text)
        entries = [
            Entry(
                pull=_read_text(fields["pull"]),
                number=int(fields["number"]),
                url=_read_text(fields["url"]),
                title=_read_text(fields["title"]),
                status=_read_text(fields["status"]),
                needs_person=fields["needs_person"] is True,
                age_s=None if fields["age_s"] is None else int(fields["age_s"]),
            )
            for fields in report["pulls"][:ENTRIES_MAX]
        ]
        return Report(entries, int(report["left_out"]))
    except ValueError, LookupError, TypeError, OverflowError, RecursionError:
        return None


def _read_text(value: object) -> str:
    return storable(str(value)[:TEXT_MAX_CHARS])
