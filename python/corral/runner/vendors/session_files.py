"""Read the JSON Lines files in which terminal programs keep their sessions."""

import contextlib
import json
import os
import re
import stat
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

from corral.core.shapes import as_list, as_object

READ_MAX_BYTES: Final = 8 * 1024 * 1024  # a first prompt can hold pictures
TAIL_BYTES: Final = 64 * 1024
TURN_BYTES: Final = 1024 * 1024  # how far back a last prompt is looked for
SESSION_ID: Final = re.compile(r"[0-9a-f][0-9a-f-]{7,63}")  # safe in a path, pattern or argument


class SessionFile(NamedTuple):
    id: str
    path: Path


class Visit(NamedTuple):
    """A terminal has written into a chat's session, without `corral resume`."""

    has_turns: bool
    own_reply: str = ""  # the chat's last, if the terminal's branch lacks it
    fork_params: Mapping[str, object] = {}  # with which a fork ends at that reply


def read_entries(path: Path, *, tail: bool = False, max_bytes: int = 0) -> Iterator[dict[str, Any]]:
    """Yield the first entries, or the last. An agent may have made the file a link or a pipe."""
    flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
    with (
        contextlib.suppress(OSError),
        open(path, "rb", opener=lambda name, _: os.open(name, flags)) as file,
    ):
        status = os.fstat(file.fileno())
        if not stat.S_ISREG(status.st_mode):
            return
        left = max_bytes or (TAIL_BYTES if tail else READ_MAX_BYTES)
        if tail:
            file.seek(max(status.st_size - left, 0))
        while line := file.readline(left):
            left -= len(line)
            with contextlib.suppress(ValueError, RecursionError):
                yield as_object(json.loads(line))


def find_first_prompt(path: Path, read: Callable[[Mapping[str, Any]], str]) -> str:
    """`read` returns an entry's prompt, or nothing for any other entry."""
    for entry in read_entries(path):
        if prompt := read(entry):
            return prompt
    return ""


def find_last_prompt(path: Path, read: Callable[[Mapping[str, Any]], str]) -> str:
    """Like `find_first_prompt`, but return the last one within `TURN_BYTES` of the file's end."""
    last = ""
    for entry in read_entries(path, tail=True, max_bytes=TURN_BYTES):
        if prompt := read(entry):
            last = prompt
    return last


def read_prompt(content: object) -> str:
    """Return the person's words in a message. Notes for the model come before them."""
    if isinstance(content, str):
        return content
    texts = [as_object(block).get("text") for block in as_list(content)]
    return next((text for text in reversed(texts) if isinstance(text, str)), "")


def is_same_folder(named: object, folder: Path) -> bool:
    with contextlib.suppress(OSError, ValueError):
        return isinstance(named, str) and folder.samefile(named)
    return False
