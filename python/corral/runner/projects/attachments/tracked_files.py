"""Find which files of a commit are missing, without git: a turn's end cannot wait for a program."""

import os
from collections import defaultdict
from collections.abc import Iterable

FOLDERS_MAX = 20_000  # checking more would block the runner


class TrackedFiles:
    """All paths are absolute."""

    def __init__(self, paths: Iterable[str] = ()) -> None:
        self._names: defaultdict[str, list[str]] = defaultdict(list)  # by folder
        self._listings: dict[str, tuple[int, set[str]]] = {}  # a version, and what it lacks
        for path in paths:
            folder, name = os.path.split(path)
            if folder in self._names or len(self._names) < FOLDERS_MAX:
                self._names[folder].append(name)

    def list_missing(self, tick_ns: int) -> set[str]:
        """`tick_ns` is the time on the clock of file timestamps."""
        missing: set[str] = set()
        for folder, names in self._names.items():
            try:
                lacking = self._list_missing_in(folder, tick_ns)
            except FileNotFoundError, NotADirectoryError:
                lacking = set(names)
            except OSError:
                continue
            missing.update(f"{folder}/{name}" for name in lacking)
        return missing

    def _list_missing_in(self, folder: str, tick_ns: int) -> set[str]:
        version = os.stat(folder).st_ctime_ns  # noqa: PTH116  `Path` is several times slower
        listed_version, lacking = self._listings.get(folder, (None, set()))
        if listed_version != version:
            with os.scandir(folder) as entries:
                present = {
                    entry.name for entry in entries if not entry.is_dir(follow_symlinks=False)
                }
            lacking = set(self._names[folder]) - present
            if version < tick_ns:  # a further change in this tick would keep the version
                self._listings[folder] = (version, lacking)
        return lacking
