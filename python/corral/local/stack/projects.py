"""The projects of an agent in `corral up`: their options, and checks before the start."""

import os
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from corral.core.errors import ConfigError, UsageError


def read_options(cloned: Sequence[str], shared: Sequence[str]) -> dict[str, dict[str, str]]:
    """Turn NAME=PATH options into the runner's `projects`. Only a git repository is cloned."""
    projects: dict[str, dict[str, str]] = {}
    for option in (*cloned, *shared):
        name, _, path = option.partition("=")
        if not path:
            raise UsageError(f"a project is NAME=PATH, not {option!r}")
        if name in projects:
            raise UsageError(f"the project {name} is named twice")
        directory = Path(os.path.abspath(os.path.expanduser(path)))  # noqa: PTH100, PTH111
        is_cloned = option in cloned and _is_repository(directory)
        projects[name] = {"path": str(directory), "checkout": "clone" if is_cloned else "shared"}
    return projects


def check(projects: Mapping[str, Mapping[str, Any]], search_path: str | None) -> None:
    for name, project in projects.items():
        directory = Path(project["path"])
        if not os.path.isdir(directory):  # noqa: PTH112  never raises
            raise ConfigError(f"project {name}: {directory} is not a directory")
        if project.get("checkout") == "shared":
            continue
        if not _is_repository(directory):
            hint = 'name the top of a repository, or set checkout = "shared"'
            raise ConfigError(f"project {name}: {directory} is not a git repository", hint=hint)
        if shutil.which("git", path=search_path) is None:
            raise ConfigError(f"project {name}: cloning needs git", hint="install git")


def _is_repository(directory: Path) -> bool:
    is_bare = all(os.path.lexists(directory / name) for name in ("HEAD", "objects"))
    return is_bare or os.path.lexists(directory / ".git")
