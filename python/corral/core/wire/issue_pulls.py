"""The query with which the bridge has a runner look for issue tasks' pull requests. No I/O.

It is the text of a steering message, whose chat has the tasks' `conversations`.
"""

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Final

from corral.core import codec
from corral.core.wire import issues
from corral.core.wire.values import decode_command

QUERY: Final = f"{issues.QUERY}-pulls"


@dataclass(frozen=True, slots=True)
class PullQuery:
    """The project and repository of the tasks, as in their `issues.Assignment`."""

    project: str
    repository: str

    def encode(self) -> str:
        return f"{QUERY} {json.dumps(asdict(self))}"


@dataclass(frozen=True, slots=True)
class PullReport:
    """A result for each conversation, in the query's order.

    Its `pull_number` is 0 if the forge has no pull request of it. None: the forge did not say.
    """

    results: Sequence[issues.Result | None]

    def encode(self) -> str:
        return codec.encode(self.results)


def decode_query(text: str) -> PullQuery | None:
    """Return None unless all of the text is a query."""
    return decode_command(text, QUERY, PullQuery)


def decode_report(text: str, count: int) -> PullReport | None:
    """Return None unless the text is a report on `count` conversations."""
    values = codec.parse(text)
    if not isinstance(values, list) or len(values) != count:
        return None
    return PullReport([codec.convert_or_none(value, issues.Result) for value in values])
