"""Paths in `corral.toml`, which are relative to the file's folder and may begin with `~`."""

import os
from pathlib import Path
from typing import Any


def locate(path: str, folder: Path) -> str:
    return str(folder / os.path.expanduser(path))  # noqa: PTH111  never raises


def locate_files(settings: dict[str, Any], folder: Path) -> dict[str, Any]:
    """Return the settings with every setting that names a file made absolute."""
    located = dict(settings)
    for key, value in settings.items():
        if not isinstance(value, str) or not value:
            continue
        if key.endswith("_file") or (key == "avatar" and not value.startswith("mxc://")):
            located[key] = locate(value, folder)
    return located
