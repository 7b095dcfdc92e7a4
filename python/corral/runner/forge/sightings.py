"""What a conversation's commands have read of pull requests since its request began.

Proxies append JSON lines, as to the journal. A lost line only repeats a review.
"""

import contextlib
import json
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

READ_MAX_BYTES: Final = 1024 * 1024


class Sightings(NamedTuple):
    """The ids of the printed comments, for each pull request that was read, and the latest time."""

    comments: dict[int, list[str]]
    at_ms: int = 0


def record_sighting(path: str, number: int, comments: Sequence[str] = ()) -> None:
    flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT
    with contextlib.suppress(OSError), os.fdopen(os.open(path, flags, 0o600), "ab") as file:
        file.write(f"\n{json.dumps([number, comments])}\n".encode())


def read_sightings(path: Path) -> Sightings:
    try:
        with path.open("rb") as file:
            at_ms = os.fstat(file.fileno()).st_mtime_ns // 1_000_000
            lines = file.read(READ_MAX_BYTES).splitlines()
    except OSError:
        return Sightings({})
    comments: dict[int, list[str]] = {}
    for line in filter(None, lines):
        with contextlib.suppress(ValueError, TypeError):
            number, ids = json.loads(line)
            comments.setdefault(int(number), []).extend(map(str, ids))
    return Sightings(comments, at_ms)
