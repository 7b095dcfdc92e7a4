"""`session_paths.py HOME OLD NEW`: let the agents' indexes of sessions follow a moved folder.

Codex records the path of each session's file, and Gemini CLI and opencode record its directory.
This runs in a sandbox.
"""

import contextlib
import os
import sqlite3
import sys
from pathlib import Path
from typing import Final

from corral.runner.vendors.session_stores import GEMINI_MARKER, SQL, list_columns

_INDEXES: Final = (
    ".codex/state*.sqlite",
    ".local/share/opencode/opencode*.db",
    f".gemini/*/*/{GEMINI_MARKER}",
)
_PATH_COLUMNS: Final = (
    ("threads", "rollout_path"),
    ("threads", "cwd"),
    ("session", "directory"),
    ("session_v2", "directory"),
    ("project", "worktree"),
)


def list_indexes(home: Path) -> list[Path]:
    return [file for pattern in _INDEXES for file in home.glob(pattern) if file.is_file()]


def relocate_index(file: Path, old: str, new: str) -> None:
    if file.name == GEMINI_MARKER:
        directory = os.fsdecode(file.read_bytes())
        if directory.startswith(old):
            file.write_bytes(os.fsencode(new + directory.removeprefix(old)))
        return
    with contextlib.closing(sqlite3.connect(file)) as index, index:
        for table, column in _PATH_COLUMNS:
            if column in list_columns(index, table):
                update = SQL["replace_prefix"].format(table=table, column=column)
                index.execute(update, {"old": old, "new": new})


def main() -> None:
    home, old, new = sys.argv[1:]
    for file in list_indexes(Path(home)):
        relocate_index(file, f"{old}/", f"{new}/")
