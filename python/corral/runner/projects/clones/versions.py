"""Compute a clone's version: a digest that changes with any of its files, refs or its index."""

import asyncio
import hashlib
import os
from pathlib import Path
from typing import Final

# New objects are work only once a ref names them, and a fetch alone adds no work.
_SKIPPED: Final = (".git/objects", ".git/FETCH_HEAD")


async def compute_version(checkout: Path) -> str:
    """Read no content, and follow no link. Raises `OSError`."""
    skipped = {str(checkout / name) for name in _SKIPPED}
    digest = hashlib.sha256(os.fsencode(checkout))
    folders = [str(checkout)]
    while folders:
        await asyncio.sleep(0)  # the runner has no threads
        for entry in _list_entries(folders.pop()):
            if entry.path in skipped:
                continue
            if entry.is_dir(follow_symlinks=False):
                folders.append(entry.path)
            else:
                digest.update(_describe_file(entry))
    return digest.hexdigest()


def _list_entries(folder: str) -> list[os.DirEntry[str]]:
    """A folder that the runner may not read is also one that it cannot delete."""
    try:
        with os.scandir(folder) as entries:
            return sorted(entries, key=lambda entry: entry.name)
    except PermissionError, FileNotFoundError:
        return []


def _describe_file(entry: os.DirEntry[str]) -> bytes:
    status = entry.stat(follow_symlinks=False)
    # A package manager changes the ctime of a shared file whenever it links that elsewhere.
    changed_ns = status.st_ctime_ns if status.st_nlink == 1 else 0
    facts = (status.st_mode, status.st_size, status.st_mtime_ns, changed_ns)
    return os.fsencode(f"{entry.path}\0{facts}\0")
