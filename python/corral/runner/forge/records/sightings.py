"""Record which pull requests and comments the agent has read during its current request.

A *sighting* is one read by `cowboy pr show` or `cowboy pr wait`. `runner.follow` uses sightings to
know that a pull request is in use, and not to report a review that the agent has already dealt
with. Proxies append them as JSON lines, without a flush: a lost line only repeats a review.
"""

import contextlib
import json
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

READ_MAX_BYTES: Final = 1024 * 1024


class Sightings(NamedTuple):
    """The pull requests that a request has read, and the comments that it was shown."""

    comments: dict[int, list[str]]  # the comments' ids, by the number of each pull request read
    at_ms: int = 0  # the time of the latest read


def record_sighting(path: str, number: int, comments: Sequence[str] = ()) -> None:
    """Note that the agent has read this pull request and these comments. Errors are ignored."""
    flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT
    with contextlib.suppress(OSError), os.fdopen(os.open(path, flags, 0o600), "ab") as file:
        file.write(f"\n{json.dumps([number, comments])}\n".encode())


def read_sightings(path: Path) -> Sightings:
    """Return the pull requests and comments that the file says the agent has read.

    An unreadable file gives none, and damaged lines are skipped.
    """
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
