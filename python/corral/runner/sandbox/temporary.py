"""A sandbox's `/tmp`, `/var/tmp` and `/dev/shm`, kept on disk so that they cannot fill the memory.

Each sandbox has a folder, named after the process that started it. That process removes it, and
after a kill the next runner or terminal does.
"""

import asyncio
import contextlib
import os
import secrets
from collections.abc import Iterator, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Final

from corral.core.system import procfs
from corral.runner.sandbox.layout import TEMPORARY_PATHS

SUFFIX: Final = ".tmp"  # of the folder beside the agent's home that has them all
REHEARSAL_PREFIX: Final = ".try-"  # and a pid: the folder with a rehearsal's clone
REMOVALS_PER_STEP: Final = 64


class TemporaryFolder:
    """One sandbox's temporary files. Remove them only after its processes are gone."""

    def __init__(self, root: Path) -> None:
        self._path = root / f"{_name_owner(os.getpid())}.{secrets.token_hex(8)}"

    def mount(self, command: Sequence[str]) -> list[str]:
        """Create the folder, and replace the RAM disks in a confined command. Raises `OSError`."""
        self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._path.mkdir(mode=0o700)
        words = list(command)
        for target in TEMPORARY_PATHS:
            source = self._path / target.strip("/").replace("/", "-")
            source.mkdir(mode=0o700)
            index = list(pairwise(words)).index(("--tmpfs", target))
            words[index : index + 1] = ["--bind", str(source)]
        return words

    def remove(self) -> None:
        remove_tree(self._path)

    async def remove_gradually(self) -> None:
        await remove_tree_gradually(self._path)


@contextlib.contextmanager
def keep_on_disk(root: Path, command: Sequence[str]) -> Iterator[list[str]]:
    """Yield a terminal's confined command with a folder of its own."""
    remove_abandoned(root)
    folder = TemporaryFolder(root)
    words = list(command)
    with contextlib.suppress(OSError):  # the operator may need the sandbox to tidy a full disk
        words = folder.mount(command)
    try:
        yield words
    finally:
        folder.remove()


def remove_abandoned(root: Path) -> None:
    """Remove the folders of processes that have exited. A sandbox dies with its parent."""
    with contextlib.suppress(OSError):
        for path in list(root.iterdir()):
            pid = path.name.partition(".")[0]
            if pid.isdecimal() and path.stem != _name_owner(int(pid)):
                remove_tree(path)


def _name_owner(pid: int) -> str:
    stat = procfs.read_stat(pid)
    return f"{pid}.{stat.start_ticks}" if stat and stat.alive else ""


def remove_tree(top: Path) -> None:
    for _ in _remove_entries(top):
        pass


async def remove_tree_gradually(top: Path) -> None:
    """A build's files can take seconds to remove, and the runner has no threads."""
    for count, _ in enumerate(_remove_entries(top), start=1):
        if count % REMOVALS_PER_STEP == 0:
            await asyncio.sleep(0)


def _remove_entries(top: Path) -> Iterator[None]:
    """Yield after each entry. Folders move to the top first, so no depth is too great."""
    with contextlib.suppress(OSError):
        if not top.is_symlink():
            top.chmod(0o700)  # a sandbox may have locked it
    folders = [top]
    while folders:
        folder = folders.pop()
        with contextlib.suppress(OSError), os.scandir(folder) as found:
            entries = list(found) if folder == top else found  # the top gains entries meanwhile
            for entry in entries:
                path = Path(entry)
                if entry.is_dir(follow_symlinks=False):
                    path.chmod(0o700)  # Go's cache is read-only
                    folders.append(_move_up(path, top))
                else:
                    path.unlink()
                yield
            folder.rmdir()
    with contextlib.suppress(OSError):
        top.rmdir()


def _move_up(folder: Path, top: Path) -> Path:
    try:
        return folder.rename(top / secrets.token_hex(8))
    except OSError:  # a full disk may have no room for the new name
        return folder
