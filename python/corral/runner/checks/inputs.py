"""What a check's clone gets from the project's original, and a digest of that.

Functions raise `CommandError` and `OSError`.
"""

import contextlib
import hashlib
import json
import os
import re
import shutil
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from corral.core.ids import hex_id
from corral.runner.network.git_redirects import LOCAL_URL
from corral.runner.projects.clones.cloning import LFS_SETTINGS
from corral.runner.projects.clones.ignored_files import IgnoredFiles
from corral.runner.projects.clones.safeguards import append, format_pattern
from corral.runner.projects.environment_script import locate_script
from corral.runner.projects.regular_files import NotRegularError, read_regular_file
from corral.runner.projects.repositories.git import Git
from corral.runner.projects.repositories.git_settings import Setting, format_settings
from corral.runner.projects.repositories.repository import read_repository, resolve
from corral.runner.protocol.forge_route import ForgeRoute
from corral.runner.sandbox.confinement import OUTSIDE

READ_MAX_BYTES: Final = 16 * 1024 * 1024
_LFS_ID: Final = re.compile(r"(?m)^[0-9a-f]{64}(?= )")
_COPY: Final = 'cd "$0"; xargs -r cp -RP --parents -t "$1"'  # the paths on its input


def name_origin(clone: Path, route: ForgeRoute) -> None:
    """Give the clone its forge's address, against which git resolves a submodule's relative one."""
    url = f"{route['url']}/{route['repository']}.git"
    append(clone / ".git/config", format_settings([Setting("remote.origin.url", url)]))


async def copy_ignored_files(git: Git, project: Mapping[str, Any], clone: Path) -> list[str]:
    """Copy what `copy_ignored` names, and return the files' texts."""
    if not project.get("copy_ignored"):
        return []
    source = await read_repository(git, project["path"], clone / ".git")
    ignored = IgnoredFiles(git, source, clone)
    for pattern in project["copy_ignored"]:
        await ignored.copy(pattern)
    append(clone / ".git/info/exclude", b"".join(map(format_pattern, ignored.copied)))
    return list(ignored.copied.values())


async def add_large_files(
    git: Git, project: Mapping[str, Any], clone: Path, objects: Path, route: ForgeRoute | None
) -> None:
    """Replace the commit's pointers of Git LFS, if the original uses that.

    The files come from the original, or else from the forge. The original's other files may be
    unpublished, and stay out. `objects` is the folder from which the clone borrows.
    """
    if not shutil.which("git-lfs", path=git.environment.get("PATH")):
        return
    source = await read_repository(git, project["path"], clone / ".git")
    if not source.has_lfs_files:
        return
    append(clone / ".git/config", format_settings(LFS_SETTINGS))
    listing = await git.run_in(clone, "lfs", "ls-files", "--long", readable=[objects])
    names = {f"objects/{oid[:2]}/{oid[2:4]}/{oid}" for oid in _LFS_ID.findall(listing)}
    store = source.common_directory / "lfs"
    present = _select_present(store, names)
    target = clone / ".git/lfs"
    target.mkdir(exist_ok=True)
    command = ("/bin/sh", "-ec", _COPY, str(store), str(target))
    await git.read_output(command, {}, OUTSIDE, "\n".join(present).encode())
    if route and present != names:
        url = f"{LOCAL_URL}/git/{route['repository']}.git"
        await git.run_in(clone, "lfs", "pull", url, readable=[objects], connects=True, forge=route)
    else:
        await git.run_in(clone, "lfs", "checkout", readable=[objects])


async def digest_files(git: Git, project: Mapping[str, Any]) -> str:
    """Return a digest of the environment script and of the files that `copy_ignored` names."""
    contents = {}
    if script := locate_script(project):
        contents[str(script)] = _read(resolve(script))
    if project.get("copy_ignored"):
        with tempfile.TemporaryDirectory(prefix="corral-") as scratch:
            source = await read_repository(git, project["path"], Path(scratch))
            ignored = IgnoredFiles(git, source, Path(scratch))
            for pattern in project["copy_ignored"]:
                contents |= await ignored.read(pattern)
    digests = {name: hashlib.sha256(content).hexdigest() for name, content in contents.items()}
    return hex_id("corral.checks.files/1", json.dumps(digests, sort_keys=True))


def _select_present(folder: Path, names: set[str]) -> set[str]:
    return {name for name in names if os.path.lexists(folder / name)}


def _read(file: Path) -> bytes:
    with contextlib.suppress(OSError, NotRegularError):
        return read_regular_file(file, READ_MAX_BYTES)[0]
    return b""
