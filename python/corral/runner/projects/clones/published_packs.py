"""Keep a pack of a project's published history, so that each guest's clone need not build it.

A pack holds exactly the objects that some commits, its tips, reach. A clone gets a copy only if its
own refs reach every tip. So the pack adds nothing that the clone would not have without it, even
after a forced push has withdrawn a commit.
"""

import contextlib
import json
import os
import time
from pathlib import Path
from typing import Final, NamedTuple

from corral.core import codec
from corral.core.ids import digest
from corral.runner.projects.repositories.git import CommandError, Git
from corral.runner.projects.repositories.repository import Repository
from corral.runner.sandbox.confinement import OUTSIDE
from corral.runner.storage.directories import make_private, remove_tree, write_durably

FOLDER: Final = ".published"  # in the folder of a source's clones, which no sandbox sees
# From when a pack was built. This also limits the newer history that each clone packs itself.
LIFETIME_S: Final = 7 * 24 * 3600
_RECORD: Final = "record.json"
# Both copy, because an agent could change the file behind a hard link.
# The first reads the tips, and fails if the clone's refs do not reach one, or it lacks one.
_REUSE: Final = """lost=$(git --git-dir="$0" rev-list -1 --stdin --not --all)
[ -z "$lost" ]
cp --reflink=auto -- "$1"/pack-* "$2"
"""
_KEEP: Final = """cp --reflink=auto -- "$0"/pack-* "$1"
sync "$1"/pack-*
"""


class _Record(NamedTuple):
    tips: list[str]
    sizes: dict[str, int]  # of the pack's files, by name


class PublishedPack:
    """The kept pack of one repository and base, which may not exist yet.

    `partial` is the temporary path of the clone that wants it. A pack only saves time, so no
    failure here fails that clone.
    """

    def __init__(self, git: Git, partial: Path, source: Repository, base_branch: str) -> None:
        self._git = git
        self._variables = source.variables
        self._git_directory = partial / ".git"
        name = digest("corral.runner.published/1", os.fsencode(source.path), base_branch).hex()
        self._folder = partial.parent / FOLDER / name
        self._staging = partial.with_name(f"{partial.name}-pack")

    async def copy_to(self, packs: Path) -> list[str]:
        """Fill the empty folder `packs` and return the tips, or none if the pack is of no use."""
        with contextlib.suppress(CommandError, OSError, ValueError):
            record = codec.convert(json.loads((self._folder / _RECORD).read_bytes()), _Record)
            if _is_current(self._folder):
                paths = map(str, (self._git_directory, self._folder, packs))
                command = ("/bin/sh", "-ec", _REUSE, *paths)
                tips = "".join(f"{tip}\n" for tip in record.tips).encode()
                await self._git.read_output(command, self._variables, OUTSIDE, tips)
                if _read_sizes(packs) == record.sizes:
                    return record.tips
        remove_tree(self._folder)
        for name in _read_sizes(packs):
            (packs / name).unlink()
        return []

    async def keep(self, packs: Path, tips: list[str]) -> None:
        """Store a copy of the folder, which has only the pack of these tips."""
        with contextlib.suppress(CommandError, OSError):
            record = _Record(tips, _read_sizes(packs))
            make_private(self._staging)
            await self._git.run("/bin/sh", "-ec", _KEEP, str(packs), str(self._staging))
            write_durably(self._staging / _RECORD, codec.encode(record).encode())
            make_private(self._folder.parent)
            self._staging.rename(self._folder)  # fails if another clone was quicker
        remove_tree(self._staging)


def remove_expired(directory: Path) -> None:
    """Delete the old packs in the folder of a source's clones."""
    with contextlib.suppress(OSError):
        for folder in (directory / FOLDER).iterdir():
            if not _is_current(folder):
                remove_tree(folder)


def _is_current(folder: Path) -> bool:
    try:
        return abs(time.time() - (folder / _RECORD).stat().st_mtime) < LIFETIME_S
    except OSError:
        return False


def _read_sizes(folder: Path) -> dict[str, int]:
    return {file.name: file.stat().st_size for file in folder.iterdir()}
