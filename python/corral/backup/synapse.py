"""Back up and restore a local Synapse: its database, signing key and uploads.

Its files are read and written with its own user id, so a link in its folders leads to nothing that
it could not reach itself.
"""

import contextlib
import os
import shutil
import sqlite3
import tarfile
from importlib.resources import files
from pathlib import Path
from typing import IO, BinaryIO, Final

from pydantic import BaseModel

from corral.backup import disk, postgres
from corral.core.errors import StorageError

PART: Final = "synapse"
DUMP: Final = "database.dump"
SQLITE: Final = "database.db"
SIGNING_KEY: Final = "signing.key"
MEDIA: Final = "media.tar"
# The other folders of the media store are caches.
UPLOADS: Final = ("local_content", "local_thumbnails")
# A restored one-time key could be handed out twice, which makes messages undecryptable.
ONE_TIME_KEYS: Final = "e2e_one_time_keys_json"
_SQL: Final = files("corral.backup") / "sql"
_DELETE_ONE_TIME_KEYS: Final = (_SQL / "delete_one_time_keys.sql").read_text(encoding="utf-8")
OUTDATE_DEVICES: Final = (_SQL / "outdate_devices.sql").read_bytes()


class Synapse(BaseModel):
    """The content of /etc/corral/synapse.json. `database` is a PostgreSQL URL or an SQLite file."""

    user: str
    unit: str
    database: str
    signing_key: Path
    media: Path

    @property
    def uses_sqlite(self) -> bool:
        return not self.database.startswith("postgresql://")

    @property
    def file_names(self) -> tuple[str, ...]:
        """In backup order: the uploads follow the database, so it refers to none that is absent."""
        return (SQLITE if self.uses_sqlite else DUMP, SIGNING_KEY, MEDIA)

    def has_state(self) -> bool:
        return self.signing_key.exists() or (self.uses_sqlite and Path(self.database).exists())

    def back_up(self, name: str, target: BinaryIO) -> None:
        """Write one of `file_names` while Synapse runs."""
        if name == DUMP:
            postgres.dump(self.database, self.user, target, f"--exclude-table-data={ONE_TIME_KEYS}")
            return
        with disk.switch_user(self.user, "Synapse's files"):
            if name == SQLITE:
                _copy_sqlite(Path(self.database), target)
            elif name == SIGNING_KEY:
                target.write(self.signing_key.read_bytes())
            else:
                _pack_uploads(self.media, target)

    def restore(self, folder: Path, *, replace: bool) -> None:
        """Restore all of `file_names` from the folder while Synapse is stopped."""
        if not self.uses_sqlite:
            postgres.restore(self.database, self.user, folder / DUMP, replace=replace)
        with contextlib.ExitStack() as stack:
            sources = {
                name: stack.enter_context((folder / name).open("rb")) for name in self.file_names
            }
            # Only now: Synapse's user may be unable to open the backup's files.
            stack.enter_context(disk.switch_user(self.user, "Synapse's files"))
            if self.uses_sqlite:
                # SQLite would apply a leftover journal to the restored database.
                for suffix in ("-wal", "-shm", "-journal"):
                    Path(self.database + suffix).unlink(missing_ok=True)
                _write_file(sources[SQLITE], Path(self.database))
            # The key may come from a secret store, which Synapse cannot write to.
            key = self.signing_key
            if not key.exists() or key.read_bytes() != sources[SIGNING_KEY].read():
                sources[SIGNING_KEY].seek(0)
                _write_file(sources[SIGNING_KEY], key)
            _unpack_uploads(sources[MEDIA], self.media)
        os.sync()


def _copy_sqlite(database: Path, target: BinaryIO) -> None:
    copy = database.with_name(f".{database.name}.backup")
    copy.unlink(missing_ok=True)
    try:
        with (
            contextlib.closing(sqlite3.connect(f"{database.as_uri()}?mode=rw", uri=True)) as live,
            contextlib.closing(sqlite3.connect(copy)) as snapshot,
        ):
            live.backup(snapshot)
            snapshot.executescript(_DELETE_ONE_TIME_KEYS)
        with copy.open("rb") as file:
            shutil.copyfileobj(file, target)
    finally:
        copy.unlink(missing_ok=True)


def _pack_uploads(media: Path, target: BinaryIO) -> None:
    def check(error: OSError) -> None:
        if not isinstance(error, FileNotFoundError):
            raise error

    with tarfile.open(fileobj=target, mode="w", dereference=True) as archive:
        for upload in UPLOADS:
            for folder, _, names in os.walk(media / upload, onerror=check):
                for name in names:
                    path = Path(folder, name)
                    with contextlib.suppress(FileNotFoundError):  # deleted meanwhile
                        archive.add(path, str(path.relative_to(media)), recursive=False)


def _unpack_uploads(source: BinaryIO, media: Path) -> None:
    with tarfile.open(fileobj=source, mode="r:") as archive:
        for member in archive:
            path = Path(member.name)
            if path.parts[0] not in UPLOADS or ".." in path.parts:
                raise StorageError(f"{MEDIA}: {member.name!r} is not an upload")
            if content := archive.extractfile(member):
                _write_file(content, media / path)


def _write_file(source: IO[bytes], path: Path) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    partial = path.with_name(f".{path.name}.partial")
    with partial.open("wb") as file:
        shutil.copyfileobj(source, file)
    partial.replace(path)
