"""A conversation's durable record of its pushes and pull requests, which no sandbox sees.

Proxies append JSON lines, and the runner reads them. Nobody takes a lock, because a paused proxy
would keep it. An intent that no result follows has an unknown outcome.
"""

import contextlib
import json
import os
import re
from enum import StrEnum
from pathlib import Path
from typing import Final, NamedTuple

from corral.core.files import sync_folder
from corral.runner.protocol.names import decode_branch, encode_branch

PULL_NUMBER: Final = re.compile(r"/([1-9][0-9]{0,8})\Z")  # in an entry's `url`
READ_MAX_BYTES: Final = 1024 * 1024  # of the newest entries


class Step(StrEnum):
    """What an entry in a journal records.

    A step that ends in "-ing" is an intent, stored beforehand.
    """

    PUSHING = "pushing"
    REPLACING = "replacing"  # the commit that the branch has before that push
    PUSHED = "pushed"
    PUSH_FAILED = "push_failed"  # the server has said so, or was not reached
    PUSH_REFUSED = "push_refused"  # by the proxy
    OPENING = "opening"
    OPENED = "opened"
    OPEN_FAILED = "open_failed"
    RETITLED = "retitled"
    TITLED = "titled"  # only in a home's journal; `commit` is a hash of the text
    DESCRIBED = "described"  # likewise
    BASE_REMARKED = "base_remarked"  # only in a home's journal; `commit` is the base's name


class Entry(NamedTuple):
    """One line in a journal: what happened to one branch.

    The branch's name lacks `refs/heads/`. Release 0.11 skips an entry with a new step or a new
    field, so known steps get no further field.
    """

    step: Step
    branch: str = ""  # a refusal needs none
    commit: str = ""  # of a push; only zeros for a deletion
    url: str = ""  # of the pull request that was opened or updated


def record_intent(journal: str | Path, *entries: Entry) -> None:
    """Durably log a push or pull request that is about to be sent to the server.

    Raises `OSError`, and then nothing may be sent.
    """
    stored = [entry._replace(branch=encode_branch(entry.branch)) for entry in entries]
    # The first newline ends a line that a full disk has cut.
    lines = "".join(f"\n{json.dumps(entry)}\n" for entry in stored).encode()
    flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT
    with os.fdopen(os.open(journal, flags, 0o600), "ab") as file:
        file.write(lines)
        file.flush()
        os.fsync(file.fileno())
    sync_folder(Path(journal).parent)


def record_result(journal: str | Path, *entries: Entry) -> None:
    """Log the certain outcome of a push or pull request.

    If the disk refuses, the runner later asks the server.
    """
    with contextlib.suppress(OSError):
        record_intent(journal, *entries)


def read_entries(journal: str | Path, start: int = 0, end: int = 0) -> tuple[list[Entry], int]:
    """Return a journal's complete entries between two byte offsets, and the offset after them.

    An `end` of 0 means the end of the file. A missing journal is empty.
    """
    try:
        with Path(journal).open("rb") as file:
            end = end or file.seek(0, os.SEEK_END)
            start = max(start, end - READ_MAX_BYTES)
            file.seek(start)
            lines, newline, _ = file.read(max(end - start, 0)).rpartition(b"\n")
    except OSError:
        return [], start
    entries = []
    for line in lines.splitlines():
        with contextlib.suppress(ValueError, TypeError):
            step, *texts = json.loads(line)
            entry = Entry(Step(step), *map(str, texts))
            entries.append(entry._replace(branch=decode_branch(entry.branch)))
    return entries, start + len(lines) + len(newline)
