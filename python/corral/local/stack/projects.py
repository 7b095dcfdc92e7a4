"""The projects of an agent in `corral up`: their options, and checks before the start."""

import os
import shutil
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from corral.core.diagnosis.findings import Finding
from corral.core.errors import ConfigError, UsageError
from corral.core.system.mounts import is_usable_folder
from corral.local.stack.findings import warn
from corral.runner.prerequisites import ACCESS_HINT, find_project_problem, is_repository
from corral.runner.projects.rights import check_shared_projects, find_denial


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
        may_be_repository = is_repository(directory) or not is_usable_folder(directory)
        is_cloned = option in cloned and may_be_repository
        projects[name] = {"path": str(directory), "checkout": "clone" if is_cloned else "shared"}
    return projects


def check(projects: Mapping[str, Mapping[str, Any]], search_path: str | None) -> Iterator[Finding]:
    """Refuse a project that is not there. Missing rights affect only that project's turns."""
    for finding in check_shared_projects(projects):
        yield warn(f"{finding.check}: {finding.text} ({finding.hint})")
    for name, project in projects.items():
        is_cloned = project.get("checkout") != "shared"
        problem = find_project_problem(project)
        exists = is_repository if is_cloned else os.path.isdir
        if find_denial(project) and exists(Path(project["path"])):
            yield warn(f"project {name}: {problem} ({ACCESS_HINT})")
        elif problem:
            hint = "restore it, or correct its path"
            if find_denial(project):
                hint = ACCESS_HINT
            elif is_usable_folder(project["path"]):
                hint = 'name the top of a repository, or set checkout = "shared"'
            raise ConfigError(f"project {name}: {problem}", hint=hint)
        if is_cloned and shutil.which("git", path=search_path) is None:
            raise ConfigError(f"project {name}: cloning needs git", hint="install git")
