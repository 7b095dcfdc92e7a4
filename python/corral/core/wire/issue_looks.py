"""The query with which the bridge has a runner look at issues, outside any chat. No I/O.

It is the text of a steering message, and its reply is an `issues.Report`.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from corral.core import codec
from corral.core.wire import issues
from corral.core.wire.values import decode_command

QUERY: Final = f"{issues.QUERY}-look"


@dataclass(frozen=True, slots=True)
class LookQuery:
    """`issues` has each one's `other_pulls`, as in an `issues.Assignment`.

    A poll reads only states and blockers, and only as many as the token's budget allows.
    """

    project: str
    repository: str
    issues: Mapping[int, tuple[int, ...]]
    is_poll: bool = False

    def encode(self) -> str:
        return f"{QUERY} {codec.encode(self)}"


def decode_query(text: str) -> LookQuery | None:
    """Return None unless all of the text is a query."""
    query = decode_command(text, QUERY, LookQuery)
    return query if query and len(query.issues) <= issues.NUMBERS_MAX else None
