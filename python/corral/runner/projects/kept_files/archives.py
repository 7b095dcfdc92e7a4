"""Write a clone's files into a tar archive, and unpack that into a new clone."""

import asyncio
import errno
import io
import os
import tarfile
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from corral.core.files import sync_folder
from corral.runner.projects.kept_files import selection
from corral.runner.projects.regular_files import NotRegularError, read_regular_file
from corral.runner.sandbox.layout import is_within

PARTIAL_SUFFIX: Final = ".partial"
_IN_THE_WAY: Final = "the new clone has something else in its place"


@dataclass
class Transfer:
    """The files that were packed or unpacked, and the reason for each that was not."""

    names: list[str] = field(default_factory=list)
    size_bytes: int = 0
    left_out: dict[str, str] = field(default_factory=dict)


async def pack_files(root: Path, names: list[str], archive: Path) -> Transfer:
    """Replace the archive, atomically and durably. Raises `OSError` if it cannot be written.

    `root` has no links.
    """
    packed = Transfer()
    partial = archive.with_suffix(PARTIAL_SUFFIX)
    try:
        partial.touch(0o600)
        with partial.open("wb") as file:
            with tarfile.open(fileobj=file, mode="w", format=tarfile.GNU_FORMAT) as tar:
                for name in names:
                    _add_file(tar, root, name, packed)
                    await asyncio.sleep(0)  # the runner has no threads
            file.flush()
            os.fsync(file.fileno())
        partial.replace(archive)
    finally:
        partial.unlink(missing_ok=True)
    sync_folder(archive.parent)
    return packed


async def unpack_files(archive: Path, root: Path, submodules: Sequence[Path]) -> Transfer:
    """Add the archive's files to a clone that no agent has had yet, and overwrite nothing.

    The `submodules` stay empty, or git could not check them out. `root` has no links.
    Raises `OSError`, and `TarError` for a damaged archive.
    """
    unpacked = Transfer()
    with tarfile.open(archive, "r:") as tar:
        for member in tar:
            stream = tar.extractfile(member) if member.isreg() else None
            if stream is None:
                raise tarfile.ReadError("a member is not a regular file")
            if is_within(root / member.name, submodules):
                unpacked.left_out[member.name] = "in a submodule"
            else:
                _place_file(root, member, stream.read(), unpacked)
            await asyncio.sleep(0)
    return unpacked


def _add_file(tar: tarfile.TarFile, root: Path, name: str, packed: Transfer) -> None:
    """Add one file, which a stray process may have replaced or extended since it was chosen."""
    left_bytes = selection.CLONE_MAX_BYTES - packed.size_bytes
    try:
        content, status = read_regular_file(root / name, left_bytes + 1)
    except NotRegularError:
        packed.left_out[name] = selection.NOT_REGULAR
        return
    except OSError:
        packed.left_out[name] = selection.UNREADABLE
        return
    if len(content) > left_bytes:
        packed.left_out[name] = selection.describe_size_limit()
        return
    member = tarfile.TarInfo(name)
    member.size = len(content)
    member.mode = status.st_mode & 0o777
    member.mtime = int(status.st_mtime)  # so that a build does not take an old output for new
    tar.addfile(member, io.BytesIO(content))
    packed.names.append(name)
    packed.size_bytes += len(content)


def _place_file(root: Path, member: tarfile.TarInfo, content: bytes, unpacked: Transfer) -> None:
    """Create one file, unless the clone has anything at its path, or a link on the way there."""
    target = root / member.name
    is_inside = target.is_relative_to(root) and ".git" not in member.name.split("/")
    if not is_inside or os.path.realpath(target) != str(target):
        unpacked.left_out[member.name] = _IN_THE_WAY
        return
    try:
        _create_file(target, member, content)
    except FileExistsError, NotADirectoryError:
        if not _has_content(target, content):  # such as a hook that each clone gets
            unpacked.left_out[member.name] = _IN_THE_WAY
    except OSError as error:
        if error.errno != errno.ENAMETOOLONG:
            raise
        unpacked.left_out[member.name] = "its path is too long"
    else:
        unpacked.names.append(member.name)


def _create_file(target: Path, member: tarfile.TarInfo, content: bytes) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    with target.open("xb") as file:
        os.fchmod(file.fileno(), member.mode & 0o777)
        file.write(content)
    os.utime(target, (member.mtime, member.mtime))


def _has_content(file: Path, content: bytes) -> bool:
    try:
        return read_regular_file(file, len(content) + 1)[0] == content
    except NotRegularError, OSError:
        return False
