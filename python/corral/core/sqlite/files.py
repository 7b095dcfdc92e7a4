"""Create, identify, migrate and back up SQLite files. All functions block."""

import contextlib
import functools
import os
import re
import sqlite3
import stat
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from corral.core.errors import ForeignDatabaseError, StorageError
from corral.core.files import sync_path
from corral.core.ids import digest
from corral.core.sqlfiles import load_sql, statements

_MIGRATION_TAG: Final = "corral.core.migration"
_WAL_FRAME_HEADER_BYTES: Final = 24
_FULL_SYNCHRONOUS: Final = 2
_OLDEST: Final = re.compile(r"-- oldest: ([1-9][0-9]*)\n")


def _keep_value(value: bytes | None) -> bytes | None:
    return value


# sqlite3 looks for an adapter for each `bytes` and `None` parameter. A search that fails formats
# and discards an exception, which costs more than the binding. These adapters change no value.
sqlite3.register_adapter(bytes, _keep_value)
sqlite3.register_adapter(type(None), _keep_value)


@dataclass(frozen=True)
class Schema:
    """A database's `application_id` (32 bits) and its migrations, in order.

    A backward-compatible migration starts with `-- oldest: N`: any release with at least N
    migrations can use the result. Without that line, a release needs the migration itself.
    """

    application_id: int
    migrations: tuple[str, ...]

    def __post_init__(self) -> None:
        if not 0 < self.application_id < 2**31:
            raise ValueError("application_id must be a positive signed 32-bit number")


class GuardedConnection(sqlite3.Connection):
    """Rejects calls by which one request would end the transaction of its whole group."""

    def commit(self) -> None:
        raise sqlite3.ProgrammingError("the writer commits, not the request")

    def rollback(self) -> None:
        raise sqlite3.ProgrammingError("raise an exception to roll a request back")

    def __enter__(self) -> Self:
        raise sqlite3.ProgrammingError("a with statement commits: the writer does that")

    def executescript(self, sql_script: str, /) -> sqlite3.Cursor:
        raise sqlite3.ProgrammingError("executescript() commits: use execute()")


def storage_error(error: BaseException, path: Path) -> StorageError:
    """Convert a SQLite or system error into a `StorageError` with a hint."""
    if isinstance(error, StorageError):
        return type(error)(error.message, hint=error.hint, ids=error.ids)
    if isinstance(error, OSError):
        text = error.strerror or str(error)
        name = ""
    elif isinstance(error, sqlite3.Error):
        text = str(error)
        name = getattr(error, "sqlite_errorname", "")
    else:
        text = type(error).__name__  # its text may hold content
        name = ""
    message = f"{path}: {text}"
    if name:
        message += f" [{name}]"
    return StorageError(message, hint=_hint_for(name, error), ids={"path": str(path)})


def _hint_for(name: str, error: BaseException) -> str:
    if name == "SQLITE_FULL":
        return "the disk is full: free space, work resumes automatically"
    if name.startswith("SQLITE_IOERR"):
        return "the write failed: check for a full disk, a quota or a limit, then the kernel log"
    if name.startswith(("SQLITE_BUSY", "SQLITE_LOCKED")):
        return "another program holds the database: only one may write"
    if name.startswith(("SQLITE_CANTOPEN", "SQLITE_READONLY", "SQLITE_PERM", "SQLITE_AUTH")):
        return "check that the directory exists and belongs to the service"
    if name.startswith(("SQLITE_CORRUPT", "SQLITE_NOTADB")):
        return "stop the service and restore the newest backup"
    if isinstance(error, OSError):
        return "check that the directory exists, belongs to the service and has space"
    return ""


def open_database(
    path: Path,
    schema: Schema,
    *,
    busy_timeout_ms: int,
    journal_size_limit_bytes: int,
    create: bool = True,
) -> sqlite3.Connection:
    """Check that the file is ours, open it for writing and migrate its schema.

    Raises `ForeignDatabaseError` for another application's file, an edited migration or an
    incompatible newer schema. A compatible newer schema is used unchanged. Raises `StorageError`
    for disk and lock errors, and for a missing file if `create` is false.
    """
    try:
        _prepare_file(path, create=create)
        connection = sqlite3.connect(
            f"{path.absolute().as_uri()}?mode=rw",
            uri=True,
            timeout=busy_timeout_ms / 1000,
            isolation_level=None,
            check_same_thread=False,
            cached_statements=256,
            factory=GuardedConnection,
        )
    except (OSError, sqlite3.Error) as error:
        raise storage_error(error, path) from error
    try:
        _check_identity(connection, path, schema)
        _configure(connection, path, journal_size_limit_bytes)
        _migrate(connection, path, schema)
        _pragma(connection, "foreign_keys = ON")
        # Otherwise repeated kills would make the log grow with each start.
        truncate_wal(connection, busy_timeout_ms=busy_timeout_ms)
    except BaseException as error:
        connection.close()
        if isinstance(error, sqlite3.Error | OSError):
            raise storage_error(error, path) from error
        raise
    return connection


def truncate_wal(connection: sqlite3.Connection, *, busy_timeout_ms: int) -> bool:
    """Checkpoint and truncate the write-ahead log. Return `False` if a reader blocks that.

    Never waits and never raises: data left in the log is still durable.
    """
    try:
        _pragma(connection, "busy_timeout = 0")
        try:
            row = connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
        finally:
            _pragma(connection, f"busy_timeout = {busy_timeout_ms}")
    except sqlite3.Error:
        return False
    is_blocked = row[0]
    return not is_blocked


def check_database(path: Path) -> list[str]:
    """Return the file's integrity errors, one line each."""
    try:
        with contextlib.closing(_read_only(path)) as connection:
            problems = [str(row[0]) for row in connection.execute("PRAGMA integrity_check")]
            broken = connection.execute("PRAGMA foreign_key_check").fetchall()
    except sqlite3.DatabaseError as error:
        if getattr(error, "sqlite_errorname", "").startswith(("SQLITE_CORRUPT", "SQLITE_NOTADB")):
            return [str(error)]
        raise storage_error(error, path) from error
    orphans = [
        f"row {rowid} of {table} refers to a missing {parent}" for table, rowid, parent, _ in broken
    ]
    return [line for line in problems if line != "ok"] + orphans


def examine_database(path: Path, schema: Schema) -> None:
    """Check a database without changing it.

    Raises `ForeignDatabaseError` if it is not ours or too new, and `StorageError` if unreadable.
    """
    try:
        with contextlib.closing(_read_only(path)) as connection:
            _check_identity(connection, path, schema)
    except sqlite3.Error as error:
        raise storage_error(error, path) from error


def copy_database(path: Path, dest: Path) -> None:
    """Copy a live database to one consistent file (mode 0600, flushed and verified).

    `dest` is replaced atomically. Raises `StorageError` on failure.
    """
    partial = dest.with_name(f".{dest.name}.partial")
    try:
        if dest.exists() and dest.samefile(path):
            raise StorageError(f"{dest}: is the database itself", ids={"path": str(dest)})
        _remove_database(partial)  # left behind by a killed process
        try:
            _create_private(partial)
            _copy_into(path, partial)
            sync_path(partial)
            partial.replace(dest)
            sync_path(dest.parent)
        finally:
            _remove_database(partial)
    except (OSError, sqlite3.Error) as error:
        raise storage_error(error, dest) from error


def back_up(path: Path) -> Path:
    """Copy the database into the folder `backups` beside it, and return the copy's path."""
    dest = path.parent / "backups" / f"{path.stem}-{time.time_ns() // 1_000_000}.db"
    try:
        dest.parent.mkdir(mode=0o700, exist_ok=True)
    except OSError as error:
        raise storage_error(error, dest.parent) from error
    copy_database(path, dest)
    return dest


def _copy_into(path: Path, partial: Path) -> None:
    with (
        contextlib.closing(_read_only(path)) as source,
        contextlib.closing(sqlite3.connect(partial, isolation_level=None)) as target,
    ):
        source.backup(target)  # one step gives one snapshot, and does not block writers
        # Without WAL, the copy is a single file that can be read in a read-only folder.
        _pragma(target, "journal_mode = DELETE")
        problem = target.execute("PRAGMA quick_check(1)").fetchone()[0]
        if problem != "ok":
            raise StorageError(f"{path}: the copy is damaged: {problem}", ids={"path": str(path)})


def _read_only(path: Path) -> sqlite3.Connection:
    return sqlite3.connect(
        f"{path.absolute().as_uri()}?mode=ro", uri=True, isolation_level=None, timeout=5.0
    )


def _prepare_file(path: Path, *, create: bool) -> None:
    """Make an existing database and its journals private, or create an empty private file."""
    # Never open() an existing database outside SQLite: closing the descriptor would drop this
    # process's locks on it.
    if not create or path.exists():
        if not path.stat().st_mode & stat.S_IWUSR:
            # SQLite would open it read-only and leave read-only -wal and -shm files behind.
            raise StorageError(
                f"{path}: is read-only", hint=f"chmod 600 {path}", ids={"path": str(path)}
            )
        _make_private(path)
        for file in _journal_files(path):
            with contextlib.suppress(FileNotFoundError):
                _make_private(file)
        return
    with contextlib.suppress(FileExistsError):
        _create_private(path)
        sync_path(path.parent)


def _journal_files(path: Path) -> Iterator[Path]:
    return (path.with_name(path.name + suffix) for suffix in ("-wal", "-shm", "-journal"))


def _remove_database(path: Path) -> None:
    for file in (path, *_journal_files(path)):
        file.unlink(missing_ok=True)


def _make_private(path: Path) -> None:
    mode = path.stat().st_mode
    if mode & 0o077 or not mode & stat.S_IWUSR:
        path.chmod(0o600)


def _create_private(path: Path) -> None:
    # SQLite gives the files that it puts beside a database (-wal, -shm, -journal) the same mode.
    os.close(os.open(path, os.O_CREAT | os.O_EXCL | os.O_RDWR | os.O_CLOEXEC, 0o600))


@functools.cache
def _sql() -> dict[str, str]:
    return load_sql("corral.core", "sql/history.sql")


def _pragma(connection: sqlite3.Connection, text: str) -> object:
    row = connection.execute(f"PRAGMA {text}").fetchone()
    return row[0] if row is not None else None


def _check_identity(connection: sqlite3.Connection, path: Path, schema: Schema) -> None:
    """Check, before the first write, that the file is ours and its schema is not too new."""
    ids = {"path": str(path)}
    try:
        application_id = _pragma(connection, "application_id")
        version = _read_version(connection)
        used = connection.execute(_sql()["used"]).fetchone() is not None
    except sqlite3.DatabaseError as error:
        if getattr(error, "sqlite_errorname", "") != "SQLITE_NOTADB":
            raise
        raise ForeignDatabaseError(
            f"{path}: is not a database", hint="move the file away or restore a backup", ids=ids
        ) from None
    is_new = application_id == 0 and version == 0 and not used
    if application_id != schema.application_id and not is_new:
        raise ForeignDatabaseError(
            f"{path}: application_id is {application_id}, expected {schema.application_id}",
            hint="the file belongs to another program: check the state directory",
            ids=ids,
        )
    supported = len(schema.migrations)
    if version > supported and not _is_compatible(connection, supported):
        raise ForeignDatabaseError(
            f"{path}: the schema is version {version}, this program supports {supported}",
            hint="written by a newer release: run that one, or restore a backup made before it",
            ids=ids,
        )


def _is_compatible(connection: sqlite3.Connection, supported: int) -> bool:
    """Whether this schema is compatible with a release that has `supported` migrations."""
    try:
        (oldest,) = connection.execute(_sql()["oldest"], (supported,)).fetchone()
    except sqlite3.OperationalError:  # its history does not record compatibility
        return False
    return oldest is not None and oldest <= supported


def _configure(connection: sqlite3.Connection, path: Path, journal_size_limit_bytes: int) -> None:
    frame_bytes = connection.execute("PRAGMA page_size").fetchone()[0] + _WAL_FRAME_HEADER_BYTES
    checkpoint_bytes = journal_size_limit_bytes * 3 // 4
    checkpoint_pages = max(checkpoint_bytes // frame_bytes, 1)
    if _pragma(connection, "page_count") == 0:  # it can be set only before the first write
        _pragma(connection, "auto_vacuum = INCREMENTAL")
    settings: tuple[tuple[str, str, object], ...] = (
        ("journal_mode", "WAL", "wal"),
        ("synchronous", "FULL", _FULL_SYNCHRONOUS),
        ("secure_delete", "ON", 1),
        ("journal_size_limit", str(journal_size_limit_bytes), journal_size_limit_bytes),
        # Fewer checkpoints mean fewer writes of pages that change often.
        ("wal_autocheckpoint", str(checkpoint_pages), checkpoint_pages),
    )
    for name, value, expected in settings:
        _pragma(connection, f"{name} = {value}")
        actual = _pragma(connection, name)
        if actual != expected:
            raise StorageError(
                f"{path}: {name} is {actual!r} and not {expected!r}",
                hint="the file system must support shared memory and locks: use a local one",
                ids={"path": str(path)},
            )


def _read_version(connection: sqlite3.Connection) -> int:
    return int(connection.execute("PRAGMA user_version").fetchone()[0])


def _migrate(connection: sqlite3.Connection, path: Path, schema: Schema) -> None:
    digests = [digest(_MIGRATION_TAG, text) for text in schema.migrations]
    # Migrations may rebuild tables, so foreign keys are checked only before each one's commit.
    _pragma(connection, "foreign_keys = OFF")
    if _narrow(connection):
        with _transaction(connection):
            if _narrow(connection):  # another process may have done it meanwhile
                connection.execute(_sql()["widen"])
                connection.execute(_sql()["fill"])
    for number in range(_read_version(connection) + 1, len(digests) + 1):
        with _transaction(connection):
            if _read_version(connection) < number:  # another process may have applied it meanwhile
                _apply_migration(connection, path, schema, number, digests[number - 1])
    _compare_history(connection, path, digests)


def _narrow(connection: sqlite3.Connection) -> bool:
    """Whether the migration history exists, but lacks the column `oldest`."""
    return bool(connection.execute(_sql()["narrow"]).fetchone()[0])


def _apply_migration(
    connection: sqlite3.Connection, path: Path, schema: Schema, number: int, text_digest: bytes
) -> None:
    if number == 1:
        _pragma(connection, f"application_id = {schema.application_id}")
        connection.execute(_sql()["create"])
    for statement in statements(schema.migrations[number - 1]):
        connection.execute(statement)
    orphan = connection.execute("PRAGMA foreign_key_check").fetchone()
    if orphan is not None:
        table, _, parent, _ = orphan
        raise StorageError(
            f"{path}: migration {number} leaves rows of {table} without their {parent}",
            ids={"path": str(path)},
        )
    match = _OLDEST.match(schema.migrations[number - 1])
    oldest = int(match[1]) if match else number
    applied_ms = time.time_ns() // 1_000_000
    connection.execute(_sql()["record"], (number, text_digest, applied_ms, oldest))
    _pragma(connection, f"user_version = {number}")


def _compare_history(connection: sqlite3.Connection, path: Path, digests: Sequence[bytes]) -> None:
    """Raise `ForeignDatabaseError` unless the applied migrations match this release's texts."""
    if not digests:
        return
    applied = dict(connection.execute(_sql()["applied"]).fetchall())
    edited = [
        number for number, expected in enumerate(digests, 1) if applied.get(number) != expected
    ]
    # A compatible newer schema has more entries than this release has migrations.
    if edited or len(applied) != max(len(digests), _read_version(connection)):
        number = edited[0] if edited else len(digests) + 1
        raise ForeignDatabaseError(
            f"{path}: migration {number} changed after it was applied",
            hint="migrations are append-only: run the release that wrote the file",
            ids={"path": str(path)},
        )


@contextlib.contextmanager
def _transaction(connection: sqlite3.Connection) -> Iterator[None]:
    connection.execute("BEGIN IMMEDIATE")
    try:
        yield
        connection.execute("COMMIT")
    except BaseException:
        if connection.in_transaction:
            connection.execute("ROLLBACK")
        raise
