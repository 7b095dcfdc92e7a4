"""Filter a PATH, so that the current directory and other writable folders supply no program."""

import os
from collections.abc import Callable
from pathlib import Path


def filter_path(is_excluded: Callable[[Path], bool] = lambda _: False) -> str:
    """Return this process's PATH without relative, empty and excluded entries."""
    absolute = [entry for entry in os.get_exec_path() if entry.startswith("/")]
    kept = [entry for entry in absolute if not is_excluded(Path(entry))]
    return os.pathsep.join(kept) or os.defpath
