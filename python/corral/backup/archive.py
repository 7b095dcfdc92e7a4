"""Copy a tree of files, folders and links into a tar file, and back. The files may be in use."""

import contextlib
import io
import os
import shutil
import stat
import tarfile
import tempfile
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import BinaryIO, Final

from corral.core.errors import StorageError

SPOOL_MAX_BYTES: Final = 8 * 1024 * 1024


def pack(
    root: Path, target: BinaryIO, excluded: Callable[[Path], bool], added: Mapping[str, bytes]
) -> None:
    """Links are not followed. `added` are further files, by name."""
    with tarfile.open(fileobj=target, mode="w") as archive:
        for path in _walk(root, excluded):
            with contextlib.suppress(FileNotFoundError):  # deleted meanwhile
                _add(archive, path, str(path.relative_to(root)))
        for name, content in added.items():
            member = tarfile.TarInfo(name)
            member.size, member.mode = len(content), 0o600
            archive.addfile(member, io.BytesIO(content))


def _walk(folder: Path, excluded: Callable[[Path], bool]) -> Iterator[Path]:
    with contextlib.suppress(FileNotFoundError):
        for path in sorted(folder.iterdir()):
            if not excluded(path):
                yield path
                if path.is_dir() and not path.is_symlink():
                    yield from _walk(path, excluded)


def _add(archive: tarfile.TarFile, path: Path, name: str) -> None:
    status, member = path.lstat(), tarfile.TarInfo(name)
    member.mode, member.mtime = stat.S_IMODE(status.st_mode), int(status.st_mtime)
    if stat.S_ISDIR(status.st_mode):
        member.type = tarfile.DIRTYPE
        archive.addfile(member)
    elif stat.S_ISLNK(status.st_mode):
        member.type, member.linkname = tarfile.SYMTYPE, str(path.readlink())
        archive.addfile(member)
    elif stat.S_ISREG(status.st_mode):
        # The header needs the size before the content, which may change while it is read.
        with path.open("rb") as file, tempfile.SpooledTemporaryFile(SPOOL_MAX_BYTES) as copy:
            shutil.copyfileobj(file, copy)
            member.size = copy.tell()
            copy.seek(0)
            archive.addfile(member, copy)


def unpack(source: Path, root: Path) -> None:
    """Links are created last, so that no file is written through one."""
    with tarfile.open(source, mode="r:") as archive:
        for member in sorted(archive, key=lambda member: member.issym()):
            path = root / member.name
            if not path.parent.resolve().is_relative_to(root.resolve()) or path.name == "..":
                raise StorageError(f"{source}: {member.name!r} is outside the deployment")
            if member.isdir():
                path.mkdir(mode=member.mode | 0o700, exist_ok=True)
            elif member.issym():
                path.symlink_to(member.linkname)
            elif member.isfile() and (content := archive.extractfile(member)):
                with path.open("wb") as file:
                    shutil.copyfileobj(content, file)
                path.chmod(member.mode & 0o777)
                os.utime(path, (member.mtime, member.mtime))
