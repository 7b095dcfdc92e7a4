"""The query with which the bridge has a runner send or delete an issue task's clones. No I/O.

It is the text of a steering message, whose chat has the task's one entry in `conversations`.
A clone's *version* is a digest of its state. A runner deletes only the versions that a query names,
so it deletes nothing that has changed since its patch was made.
"""

from dataclasses import dataclass
from typing import Final

from corral.core import codec
from corral.core.wire import issues
from corral.core.wire.values import decode_command

QUERY: Final = f"{issues.QUERY}-drop"


@dataclass(frozen=True, slots=True)
class DropQuery:
    """Without versions to `delete`, it asks for the clones' work and changes nothing."""

    delete: tuple[str, ...] = ()

    def encode(self) -> str:
        return f"{QUERY} {codec.encode(self)}"


@dataclass(frozen=True, slots=True, kw_only=True)
class DropReport:
    """The first line of the reply. Any further lines describe the work, for the task's chat."""

    versions: tuple[str, ...]  # of the clones that exist now
    is_busy: bool = False  # a turn, background work or a terminal uses one
    is_whole: bool = False  # the reply's files have all the work that exists nowhere else
    files: tuple[str, ...] = ()  # the SHA-256 of each of those

    def encode(self) -> str:
        return codec.encode(self)


def decode_query(text: str) -> DropQuery | None:
    """Return None unless all of the text is a query."""
    return decode_command(text, QUERY, DropQuery)


def split_reply(text: str) -> tuple[DropReport | None, str]:
    """Return a reply's report, if it has one, and its Markdown."""
    first_line, _, markdown = text.partition("\n")
    return codec.convert_or_none(codec.parse(first_line), DropReport), markdown.strip()
