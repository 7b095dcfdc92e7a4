"""Store the files that a conversation was sent, and delete those that are still as they arrived.

The agent can write in their folder, so a record outside it has each upload's digest. An upload is
recorded first and then moved in whole: a kill leaves no file that would pass for the agent's.

The runner stores a chat's files, and the sandbox's proxy those of a forge. They share a lock.
"""

import contextlib
import fcntl
import hashlib
import os
import secrets
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from corral.core.clock import wall_ms
from corral.core.crashpoints import crashpoint
from corral.core.wire.attachments import Attachment
from corral.runner import crashpoints
from corral.runner.storage import records
from corral.runner.storage.directories import RETENTION_S, UPLOAD_DRAFT, Channel, propose_names
from corral.runner.storage.records import Record

KEPT_MAX_BYTES = 100 * 1024 * 1024
KEPT_FILES_MAX = 256


class _Upload(NamedTuple):
    stored_ms: int
    size: int
    digest: str


RECORD: Final = Record(records.UPLOADS, dict[str, _Upload])


class Uploads:
    def __init__(self, channel: Channel) -> None:
        self.directory = channel.directory / "corral-attachments"
        self._channel = channel

    def create_directory(self) -> None:
        """Create the folder, and move aside a link or file in its place. Raises `OSError`."""
        self._channel.create()
        with contextlib.suppress(FileNotFoundError):
            if not stat.S_ISDIR(self.directory.lstat().st_mode):
                self.directory.rename(self.directory.with_suffix(f".{secrets.token_hex(4)}"))
        self.directory.mkdir(mode=0o700, exist_ok=True)

    def remove_empty_directories(self) -> None:
        """Remove the folder and the channel's, if empty. A running sandbox has them mounted."""
        with contextlib.suppress(OSError), _open(self._channel.directory) as parent:
            os.rmdir(self.directory.name, dir_fd=parent)
        self._channel.remove_if_empty()

    def store(self, file: Attachment) -> Path:
        """Store a file under a free name, or renew an identical upload. Raises `OSError`."""
        self.create_directory()
        upload = _Upload(wall_ms(), len(file.body), hashlib.sha256(file.body).hexdigest())
        with self._lock(), _open(self.directory) as folder:
            known = self._read()

            def is_free(name: str) -> bool:
                return not os.path.lexists(self.directory / name)

            def is_repeat(name: str) -> bool:
                was_same = name in known and known[name].digest == upload.digest
                return was_same and _is_unchanged(folder, name, upload)

            name = next(name for name in propose_names(file) if is_free(name) or is_repeat(name))
            known.pop(name, None)  # a renewed upload moves to the end, as the newest
            self._write(known | {name: upload})
            if is_free(name):
                draft = self._channel.write_draft(file.body)
                crashpoint(crashpoints.UPLOADING)
                os.rename(draft, name, dst_dir_fd=folder)
        return self.directory / name

    def has_file(self, path: str) -> bool:
        """Whether a path names one of these uploads, which is still as it arrived."""
        name = Path(path).name
        upload = self._read().get(name)
        if upload is None or Path(path).parent != self.directory:
            return False
        with (
            contextlib.suppress(OSError),
            _open(self._channel.directory) as parent,
            _open(self.directory.name, parent) as folder,
        ):
            return _is_unchanged(folder, name, upload)
        return False

    def trim(self, max_bytes: int = KEPT_MAX_BYTES) -> int:
        """Delete expired uploads, and the oldest beyond the limits. Return the size of the rest."""
        if self._channel.has_record(RECORD):
            with contextlib.suppress(OSError), self._lock():
                return self._trim(max_bytes)
        return 0

    def _trim(self, max_bytes: int) -> int:
        known = self._read()
        kept = dict(known)
        size = sum(upload.size for upload in known.values())
        oldest_ms = wall_ms() - RETENTION_S * 1000
        for name, upload in known.items():
            is_full = size >= min(max_bytes, KEPT_MAX_BYTES) or len(kept) > KEPT_FILES_MAX
            if is_full or upload.stored_ms <= oldest_ms:
                with contextlib.suppress(OSError):  # the next call tries again
                    self._delete(name, upload)
                    size -= kept.pop(name).size
        if kept != known:
            with contextlib.suppress(OSError):
                self._write(kept)
        return size

    def clear(self) -> None:
        self.trim(0)

    @contextlib.contextmanager
    def _lock(self) -> Iterator[None]:
        """Lock the folder of all records, which no sandbox can open."""
        with _open(self._channel.directory.parent.resolve()) as folder:
            fcntl.flock(folder, fcntl.LOCK_EX)
            yield

    def _delete(self, name: str, upload: _Upload) -> None:
        with (
            contextlib.suppress(FileNotFoundError, NotADirectoryError),
            _open(self._channel.directory) as parent,
            _open(self.directory.name, parent) as folder,
        ):
            if _is_unchanged(folder, name, upload):
                os.unlink(name, dir_fd=folder)

    def _read(self) -> dict[str, _Upload]:
        """Return the uploads by name, oldest first."""
        known = self._channel.read_record(RECORD).items()
        return {name: upload for name, upload in known if name.isprintable() and "/" not in name}

    def _write(self, known: dict[str, _Upload]) -> None:
        if known:
            self._channel.write_record(RECORD, known, flush=True, draft=UPLOAD_DRAFT)
        else:
            self._channel.remove_records(records.UPLOADS)


def _is_unchanged(folder: int, name: str, upload: _Upload) -> bool:
    """Compare the content, because a restore from a backup changes inodes and times."""
    status = os.lstat(name, dir_fd=folder)
    if not stat.S_ISREG(status.st_mode) or status.st_size != upload.size:
        return False
    with contextlib.suppress(PermissionError), _open(name, folder, os.O_NONBLOCK) as file:
        return hashlib.sha256(os.read(file, upload.size + 1)).hexdigest() == upload.digest
    return False


@contextlib.contextmanager
def _open(
    path: Path | str, parent: int | None = None, flags: int = os.O_DIRECTORY
) -> Iterator[int]:
    handle = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | flags, dir_fd=parent)
    try:
        yield handle
    finally:
        os.close(handle)
