"""Copy a tree of files, folders and links into a tar file, and back. The files may be in use."""

import contextlib
import errno
import io
import os
import shutil
import stat
import tarfile
import tempfile
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import BinaryIO, Final

from corral.backup.disk import FOLDER_FLAGS
from corral.backup.manifest import CHUNK_BYTES, Missing
from corral.core.errors import StorageError
from corral.core.text import printable

SPOOL_MAX_BYTES: Final = 8 * 1024 * 1024


def pack(
    root: Path, target: BinaryIO, excluded: Callable[[Path], bool], added: Mapping[str, bytes]
) -> list[Missing]:
    """Return what could not be read. Raises `OSError` if the archive cannot be written.

    No link is followed, even if it appears meanwhile. `added` are further files, by name.
    """
    missing = []
    with tarfile.open(fileobj=target, mode="w") as archive:
        pending = [root]
        while pending:
            path = pending.pop()
            if excluded(path):
                continue
            name = str(path.relative_to(root))
            try:
                pending += _add(archive, root, path)
            except _UnreadableError as error:
                if error.errno != errno.ENOENT:  # deleted meanwhile
                    missing.append(Missing(path=printable(name), reason=str(error.strerror)))
        for name, content in added.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            member.mode = 0o600
            archive.addfile(member, io.BytesIO(content))
    return missing


class _UnreadableError(OSError):
    """One path of the tree cannot be read. Unlike an error in writing, it spoils no other."""


@contextlib.contextmanager
def _reading() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise _UnreadableError(error.errno, error.strerror) from error


def _add(archive: tarfile.TarFile, root: Path, path: Path) -> list[Path]:
    """Return what a folder contains, the last name first."""
    relative = path.relative_to(root)
    with _reading():
        if path == root:
            return sorted(root.iterdir(), reverse=True)
        path.lstat()  # fails if the path is too long to be restored
        parent = _open_folder(root, relative.parent)
    try:
        names = _add_entry(archive, parent, relative)
    finally:
        os.close(parent)
    return [path / name for name in sorted(names, reverse=True)]


def _open_folder(root: Path, relative: Path) -> int:
    folder = os.open(root, os.O_RDONLY | os.O_DIRECTORY)
    for name in relative.parts:
        parent = folder
        try:
            folder = os.open(name, FOLDER_FLAGS, dir_fd=parent)
        finally:
            os.close(parent)
    return folder


def _add_entry(archive: tarfile.TarFile, parent: int, relative: Path) -> list[str]:
    """Add one entry of the open folder `parent`. Return the names in it, if it is a folder."""
    name = relative.name
    with _reading():
        status = os.lstat(name, dir_fd=parent)
    member = tarfile.TarInfo(str(relative))
    member.mode = stat.S_IMODE(status.st_mode)
    member.mtime = int(status.st_mtime)
    if stat.S_ISDIR(status.st_mode):
        member.type = tarfile.DIRTYPE
        archive.addfile(member)
        with _open_entry(name, parent) as folder:
            return os.listdir(folder)  # noqa: PTH208  a descriptor
    if stat.S_ISLNK(status.st_mode):
        member.type = tarfile.SYMTYPE
        with _reading():
            member.linkname = os.readlink(name, dir_fd=parent)
        archive.addfile(member)
    elif stat.S_ISREG(status.st_mode):
        # The header needs the size before the content, which may change while it is read.
        with tempfile.SpooledTemporaryFile(SPOOL_MAX_BYTES) as copy:
            for chunk in _read_chunks(name, parent):
                copy.write(chunk)
            member.size = copy.tell()
            copy.seek(0)
            archive.addfile(member, copy)
    return []


@contextlib.contextmanager
def _open_entry(name: str, parent: int) -> Iterator[int]:
    """By now it may be a link, or a pipe that would block."""
    with _reading():
        entry = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent)
        try:
            yield entry
        finally:
            os.close(entry)


def _read_chunks(name: str, parent: int) -> Iterator[bytes]:
    with _open_entry(name, parent) as file:
        while chunk := os.read(file, CHUNK_BYTES):
            yield chunk


def unpack(source: Path, root: Path) -> None:
    with source.open("rb") as file:
        unpack_file(file, root)


def unpack_file(source: BinaryIO, root: Path) -> None:
    """Links are created last, so that no file is written through one."""
    with tarfile.open(fileobj=source, mode="r:") as archive:
        for member in sorted(archive, key=lambda member: member.issym()):
            path = root / member.name
            if not path.parent.resolve().is_relative_to(root.resolve()) or path.name == "..":
                raise StorageError(f"{source.name}: {member.name!r} is outside the deployment")
            if member.isdir():
                path.mkdir(mode=member.mode | 0o700, exist_ok=True)
            elif member.issym():
                path.symlink_to(member.linkname)
            elif member.isfile():
                content = archive.extractfile(member)
                if content is None:
                    continue
                with path.open("wb") as file:
                    shutil.copyfileobj(content, file)
                path.chmod(member.mode & 0o777)
                os.utime(path, (member.mtime, member.mtime))
