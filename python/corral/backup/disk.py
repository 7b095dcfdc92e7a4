"""Read and write services' files as root, relative to open folders and never through a symlink.

A service's user can put a link to someone else's file into its own folder.
"""

import contextlib
import grp
import hashlib
import os
import pwd
import shutil
import sqlite3
import stat
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, Final

from corral.backup.manifest import CHUNK_BYTES, File, Owner
from corral.core.errors import ConfigError, StorageError
from corral.core.files import sync_folder

FOLDER_FLAGS: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
ALL: Final = 1 << 62


@contextlib.contextmanager
def open_folder(folder: Path, *below: str) -> Iterator[int]:
    """Open a service's folder, or a subfolder, and yield the descriptor."""
    with _storage_errors(folder), contextlib.ExitStack() as stack:
        descriptor = os.open(folder, FOLDER_FLAGS)
        stack.callback(os.close, descriptor)
        for name in below:
            descriptor = os.open(name, FOLDER_FLAGS, dir_fd=descriptor)
            stack.callback(os.close, descriptor)
        yield descriptor


@contextlib.contextmanager
def switch_user(user: str, subject: str) -> Iterator[None]:
    """Switch the effective ids, if this is root, and report I/O errors as `StorageError`."""
    with contextlib.ExitStack() as stack:
        if os.geteuid() == 0:
            try:
                account = pwd.getpwnam(user)
            except KeyError:
                raise ConfigError(f"this host has no user {user}") from None
            stack.callback(os.setgroups, os.getgroups())
            stack.callback(os.setegid, os.getegid())
            stack.callback(os.seteuid, 0)
            os.setgroups(os.getgrouplist(user, account.pw_gid))
            os.setegid(account.pw_gid)
            os.seteuid(account.pw_uid)
        try:
            yield
        except (OSError, sqlite3.Error, tarfile.TarError) as error:
            raise StorageError(f"{subject}, as the user {user}: {error}") from error


def owner_of(path: Path) -> Owner:
    """The user, group and mode of an existing file or folder."""
    with _storage_errors(path):
        status = path.lstat()
    try:
        return Owner(
            user=pwd.getpwuid(status.st_uid).pw_name,
            group=grp.getgrgid(status.st_gid).gr_name,
            mode=f"{stat.S_IMODE(status.st_mode):04o}",
        )
    except KeyError:
        raise StorageError(f"{path} belongs to a uid or gid without a name") from None


def ids_of(owner: Owner) -> tuple[int, int]:
    """The uid and gid. Raises `ConfigError` if this host lacks the user or group."""
    try:
        return pwd.getpwnam(owner.user).pw_uid, grp.getgrnam(owner.group).gr_gid
    except KeyError as error:
        raise ConfigError(
            f"this host has no user or group {error.args[0]}",
            hint="switch to the configuration of the backed-up host first",
        ) from None


def open_regular_file(name: str, folder: int, uid: int | None = None) -> BinaryIO:
    """Open a regular file for reading. With `uid`, it must belong to that user."""
    descriptor = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=folder)
    status = os.fstat(descriptor)
    has_other_owner = uid is not None and status.st_uid != uid
    if not stat.S_ISREG(status.st_mode) or has_other_owner:
        os.close(descriptor)
        raise StorageError(
            f"{name} is not a regular file of the service's user", hint="inspect it and remove it"
        )
    return os.fdopen(descriptor, "rb")


def copy_to_backup(source: BinaryIO, target: Path, owner: Owner, most: int = ALL) -> File:
    """Copy the first `most` bytes into the backup, durably."""
    digest = hashlib.sha256()
    size = 0
    with _storage_errors(target), target.open("xb") as file:
        while chunk := source.read(min(CHUNK_BYTES, most - size)):
            digest.update(chunk)
            size += file.write(chunk)
        file.flush()
        os.fsync(file.fileno())
    return File(bytes=size, sha256=digest.hexdigest(), **owner.model_dump())


def restore_file(source: Path, name: str, folder: int, owner: Owner) -> None:
    """Restore one file atomically, replacing any file of that name."""
    uid, gid = ids_of(owner)
    partial = f".{name}.partial"
    unlink(partial, folder)
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
    with (
        _storage_errors(source),
        source.open("rb") as content,
        os.fdopen(os.open(partial, flags, 0o600, dir_fd=folder), "wb") as file,
    ):
        shutil.copyfileobj(content, file, CHUNK_BYTES)
        file.flush()
        os.fchown(file.fileno(), uid, gid)
        os.fchmod(file.fileno(), int(owner.mode, 8))
        os.fsync(file.fileno())
    os.rename(partial, name, src_dir_fd=folder, dst_dir_fd=folder)
    os.fsync(folder)


def make_folder(folder: Path, owner: Owner) -> None:
    """Create a folder with its recorded owner. Missing parents belong to root."""
    with _storage_errors(folder):
        with contextlib.suppress(FileExistsError):
            folder.parent.mkdir(parents=True)
            folder.parent.chmod(0o755)  # whatever the umask: the folder's owner must pass
        folder.mkdir(mode=0o700, exist_ok=True)
        descriptor = os.open(folder, FOLDER_FLAGS)
        try:
            os.fchown(descriptor, *ids_of(owner))
            os.fchmod(descriptor, int(owner.mode, 8))
        finally:
            os.close(descriptor)
        sync_folder(folder.parent)


def list_names(folder: Path) -> list[str]:
    """The names in a folder; empty if it does not exist."""
    with _storage_errors(folder):
        try:
            return sorted(path.name for path in folder.iterdir())
        except FileNotFoundError:
            return []


def unlink(name: str, folder: int) -> None:
    """Remove a file if it exists."""
    with contextlib.suppress(FileNotFoundError):
        os.unlink(name, dir_fd=folder)


@contextlib.contextmanager
def _storage_errors(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        where = error.filename if isinstance(error.filename, str) else path
        text = f"{path}: {error.strerror} ({where})"
        raise StorageError(text, ids={"path": str(path)}) from error
