"""Collect the folders in which an agent's commands may have run. No I/O."""

import os
import re
from collections.abc import Mapping
from pathlib import PurePath
from typing import Any, Final

from corral.core.shapes import as_object
from corral.runner.vendors.default import SHELL_FOLDER

FOLDERS_MAX: Final = 64
_FOLDER_ARGUMENTS: Final = ("cwd", "workdir", "dir_path")
_CHANGE: Final = re.compile(
    r"""(?<![\w./-])(?:cd|pushd) +(?:-[-LP] +)?("[^"\n]+"|'[^'\n]+'|(?:\\ |[^\s;&|()'"])+)"""
)


class CommandFolders:
    """The folders from which a reply's relative links may start. None is certain."""

    def __init__(self) -> None:
        self.paths: list[str] = []  # absolute, or relative to the working directory

    def observe(self, update: Mapping[str, Any]) -> None:
        arguments = as_object(update.get("rawInput"))
        named = [*map(arguments.get, _FOLDER_ARGUMENTS), update.get(SHELL_FOLDER)]
        start = next((name for name in named if name and isinstance(name, str)), "")
        self._add(start)
        folder = start
        for word in _CHANGE.findall(str(arguments.get("command", "")))[:FOLDERS_MAX]:
            target = word.strip("'\"").replace("\\ ", " ")
            folder = os.path.normpath(PurePath(folder, target))
            self._add(folder)
            self._add(os.path.normpath(PurePath(start, target)))  # after a subshell has ended

    def _add(self, folder: str) -> None:
        if folder and folder not in self.paths:
            self.paths = [*self.paths, folder][-FOLDERS_MAX:]
