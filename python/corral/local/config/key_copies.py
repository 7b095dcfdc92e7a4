"""Find copies of an API key that an agent has saved while it still got the key."""

import contextlib
import itertools
import os
import time
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from corral.runner.network.placeholders import KEY_MIN_CHARS, hide_copies
from corral.runner.sandbox.confinement import SandboxPlan

SEARCH_MAX_S: Final = 2.0  # of CPU and disk, at each start
FILE_MAX_BYTES: Final = 32 * 1024 * 1024
COPIES_SHOWN_MAX: Final = 5
_PACKAGE_FOLDERS: Final = ("node_modules", "site-packages", "_cacache", "registry", "pkg", ".m2")


class Search(NamedTuple):
    """A description of each copy, and the variables for which the search ended early."""

    copies: list[str]
    unfinished: list[str]


def search_copies(plan: SandboxPlan, keys: Mapping[str, str], files: Iterable[Path] = ()) -> Search:
    """Search the `files`, the private home, and the top of each folder in which the agent works."""
    sought = {name: os.fsencode(key) for name, key in keys.items() if len(key) >= KEY_MIN_CHARS}
    if not sought:
        return Search([], [])
    copies: list[str] = []
    deadline_s = time.monotonic() + SEARCH_MAX_S
    for path in itertools.chain(files, _list_files(plan)):
        if len(copies) >= COPIES_SHOWN_MAX or time.monotonic() > deadline_s:
            return Search(copies, list(sought))
        with contextlib.suppress(OSError):
            descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
            with os.fdopen(descriptor, "rb") as file:
                data = file.read(min(os.fstat(descriptor).st_size, FILE_MAX_BYTES))
            for name, key in sought.items():
                if key in data and _has_copy(os.fsdecode(data), keys[name]):
                    copies.append(f"a copy of {name} in {path}")
    return Search(copies, [])


def _has_copy(text: str, key: str) -> bool:
    return hide_copies(text, {"": key}) != text


def _list_files(plan: SandboxPlan) -> Iterator[Path]:
    """Breadth first, because settings and logins are near the top."""
    folders = deque([plan.home, *plan.workplaces])
    while folders:
        folder = folders.popleft()
        with contextlib.suppress(OSError), os.scandir(folder) as entries:
            for entry in entries:
                if entry.is_dir(follow_symlinks=False):
                    if folder not in plan.workplaces and entry.name not in _PACKAGE_FOLDERS:
                        folders.append(Path(entry))
                elif entry.is_file(follow_symlinks=False) and Path(entry) not in plan.hidden:
                    yield Path(entry)
