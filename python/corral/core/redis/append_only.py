"""Redis' append-only files: read their manifest, check them, and remove a power cut's zeros.

A file system may record a file's new size before its content, so the file ends in zero bytes that
were never acknowledged. Redis refuses such a file, although it accepts one that ends too early.
"""

import os
import shutil
from pathlib import Path
from typing import BinaryIO, Final

from corral.core.errors import StorageError
from corral.core.files import describe_loss, sync_path

BASE: Final = "b"
INCREMENTAL: Final = "i"
CHUNK_BYTES: Final = 65_536


def parse_row(line: str) -> dict[str, str]:
    """Parse a line of the manifest, such as `file NAME seq 1 type b`."""
    words = line.split()
    return dict(zip(words[::2], words[1::2], strict=False))


def list_files(folder: Path, kind: str) -> list[Path]:
    """Return the existing files of one type, in the manifest's order."""
    return [path for path in _list_named(folder, kind) if path.is_file()]


def check_files(folder: Path) -> None:
    """Raise `StorageError` if a stopped Redis has lost a file.

    Without a manifest, Redis would start empty and overwrite the others.
    """
    manifests = _list_manifests(folder)
    snapshots = [path for path in _list_named(folder, BASE) if path.suffix == ".rdb"]
    named = _list_named(folder, BASE) + _list_named(folder, INCREMENTAL)
    gone = [path for path in named if not path.exists()]  # these may be empty
    if not manifests and any(map(_has_data, folder.glob("*.aof.*"))):
        gone.append(folder / "appendonly.aof.manifest")
    for path in (*manifests, *snapshots, *gone):
        if loss := describe_loss(path):
            raise StorageError(
                f"{path} {loss}, but Redis has data there", hint="put it back, or restore a backup"
            )


def _has_data(path: Path) -> bool:
    """A first start writes a snapshot of nothing and an empty log, and then the manifest."""
    is_first = path.name.startswith("temp") or ".1.base." in path.name
    return not is_first and not describe_loss(path)


def _list_manifests(folder: Path) -> list[Path]:
    return [path for path in folder.glob("*.manifest") if not path.name.startswith("temp")]


def _list_named(folder: Path, kind: str) -> list[Path]:
    paths = []
    for manifest in _list_manifests(folder):
        rows = map(parse_row, manifest.read_text("utf-8", "replace").splitlines())
        paths += [folder / row.get("file", "") for row in rows if row.get("type") == kind]
    return [path for path in paths if path.parent == folder]


def strip_trailing_zeros(folder: Path) -> str:
    """Repair the last incremental file, after copying it. Return what was done, or "".

    Redis must be stopped. Every command ends in CRLF, so no whole command is removed.
    """
    paths = list_files(folder, INCREMENTAL)
    if not paths:
        return ""
    path = paths[-1]
    with path.open("r+b") as file:
        size = file.seek(0, os.SEEK_END)
        end = _find_end(file, size)
        if end >= size:
            return ""
        copy = _keep_copy(path, folder.parent / f"{path.name}.damaged-{end}")
        file.truncate(end)
        os.fsync(file.fileno())
    return f"removed {size - end} zero bytes from the end of {path}; a copy is {copy}"


def _find_end(file: BinaryIO, end: int) -> int:
    """Return the position after the last byte that is not zero."""
    while end:
        start = file.seek(max(0, end - CHUNK_BYTES))
        if content := file.read(end - start).rstrip(b"\0"):
            return start + len(content)
        end = start
    return 0


def _keep_copy(path: Path, copy: Path) -> Path:
    """Copy a file, and flush both the copy and its name. Return the copy's path."""
    shutil.copy(path, copy)
    sync_path(copy)
    sync_path(copy.parent)
    return copy
