"""A single SQLite writer with group commit.

`SqliteWriter` runs one thread with one connection. It runs up to `group_max` waiting requests in
one transaction and completes them after the COMMIT, so they share one disk flush.

A result, or an exception from the request's own function, means that its group is durable or that
the request changed nothing. After `StorageError` the request is not in the database, although a
crash may bring it back if the COMMIT failed during its flush. Cancelling the caller does not cancel
the request.

Deleted rows are overwritten in the database, but remain in its write-ahead log. So the writer
empties the log every `COMPACT_INTERVAL_S`, even when idle, and releases free pages.
"""

import asyncio
import contextlib
import math
import sqlite3
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from queue import Empty, SimpleQueue
from types import TracebackType
from typing import Any, Final, Self

from corral.core.crashpoints import crashpoint, register
from corral.core.errors import StorageError
from corral.core.sqlite.compaction import release_free_pages
from corral.core.sqlite.files import (
    Schema,
    check_database,
    copy_database,
    open_database,
    truncate_wal,
)
from corral.core.sqlite.request import Callback, Request, TransactionEndedError, answer

COMMIT_BEFORE: Final = register(
    "core.sqlite.commit.before", "a group's requests have run; COMMIT has not started"
)
COMMIT_AFTER: Final = register(
    "core.sqlite.commit.after", "a group is committed; no caller has its result"
)
JOURNAL_SIZE_LIMIT_BYTES: Final = 16 * 1024 * 1024
COMPACT_INTERVAL_S: Final = 30.0
COMPACT_STEP_INTERVAL_S: Final = 0.1  # while there are more pages to release
REWRITE_MAX_BYTES: Final = 64 * 1024 * 1024  # a larger old file is rewritten only when it is opened

# After these errors the connection is still usable; after others it is reopened.
_HARMLESS: Final = frozenset(
    {sqlite3.SQLITE_FULL, sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED, sqlite3.SQLITE_CONSTRAINT}
)


class SqliteWriter:
    """The only writer of one database file. Belongs to the event loop in which it is opened.

    `temp_in_memory` keeps the undo data of statements and savepoints out of temporary files. Set it
    only if no request changes more than a few MiB.
    """

    def __init__(
        self,
        path: Path,
        *,
        application_id: int,
        migrations: Sequence[str],
        group_max: int = 64,
        busy_timeout_ms: int = 5000,
        journal_size_limit_bytes: int = JOURNAL_SIZE_LIMIT_BYTES,
        temp_in_memory: bool = False,
    ) -> None:
        if group_max < 1:
            raise ValueError(f"group_max must be at least 1, not {group_max}")
        self.path = path
        self.commits = 0
        self.version = 0  # the schema version (migrations applied), once open
        self._schema = Schema(application_id, tuple(migrations))
        self._group_max = group_max
        self._busy_timeout_ms = busy_timeout_ms
        self._journal_size_limit_bytes = journal_size_limit_bytes
        self._temp_in_memory = temp_in_memory
        self._backup_lock = threading.Lock()
        self._queue: SimpleQueue[Request[Any] | None] = SimpleQueue()  # None stops the thread
        # Used by the event loop:
        self._loop: asyncio.AbstractEventLoop
        self._closed: asyncio.Future[None] | None = None  # not None while the thread runs
        self._accepting = False
        self._closing = False
        # Used by the thread:
        self._connection: sqlite3.Connection | None = None
        self._loop_gone = False
        self._identity: tuple[int, int] | None = None  # the file's device and inode
        self._bytes = 0  # the file's size when last seen; a smaller one was truncated
        self._shrinking = False  # the next checkpoint may make the file smaller
        self._compact_at_s = 0.0
        self._wal_path = Path(f"{path}-wal")
        self._wal_inode: int | None = None  # of the log that the connection has open
        self._wal_bytes = 0
        self._truncate_at_bytes = journal_size_limit_bytes

    async def open(self) -> None:
        """Create (mode 0600) or open the file, apply missing migrations and start the thread.

        Raises `ForeignDatabaseError` if the file is not ours or too new, and `StorageError` for
        disk errors. After either, `open` may be called again.
        """
        if self._closed is not None:
            raise self._error("is open already")
        loop = asyncio.get_running_loop()
        opened: asyncio.Future[None] = loop.create_future()
        closed: asyncio.Future[None] = loop.create_future()
        self._loop = loop
        self._loop_gone = False
        self._closed = closed
        self._closing = False
        self._identity = None
        self._bytes = 0
        self._queue = SimpleQueue()
        # A daemon thread, so that exiting without close() does not hang. SQLite recovers from that.
        threading.Thread(
            target=self._run, args=(opened, closed), name=f"sqlite {self.path.name}", daemon=True
        ).start()
        await opened

    async def submit[T](self, fn: Callable[[sqlite3.Connection], T]) -> T:
        """Run `fn(connection)` in the writer's thread, and return its value after the COMMIT.

        If `fn` raises, only its own changes are rolled back and the exception is raised here. A
        `sqlite3.Error` is wrapped in `StorageError`. `fn` must not begin, commit or roll back a
        transaction, or keep the connection or a cursor.
        """
        if not self._accepting:
            raise self._error("is not open")
        future: asyncio.Future[T] = self._loop.create_future()
        self._queue.put(Request(fn, future))
        try:
            return await future
        finally:
            del future  # break the reference cycle through an exception's traceback

    def ask[T](
        self,
        fn: Callable[[sqlite3.Connection], T],
        call: Callable[[T | None, BaseException | None], None],
    ) -> None:
        """Like `submit`, but pass the value or exception to `call`, in the event loop.

        Raises at once if the writer is not open. An exception from `call` goes to the loop's
        exception handler.
        """
        if not self._accepting:
            raise self._error("is not open")
        self._queue.put(Request(fn, Callback(call)))

    async def close(self) -> None:
        """Finish the submitted requests, truncate the write-ahead log and close. Idempotent."""
        closed = self._closed
        if closed is None:
            return
        if not self._closing:
            self._closing = True
            self._accepting = False
            self._queue.put(None)
        await asyncio.shield(closed)
        if self._closed is closed:
            self._closed = None

    async def __aenter__(self) -> Self:
        await self.open()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.close()

    def wal_bytes(self) -> int:
        """Size of the write-ahead log after the last group; no system call."""
        return self._wal_bytes

    async def integrity(self) -> list[str]:
        """Return SQLite's integrity errors, one line each. Reads the whole file."""
        if not self._accepting:
            raise self._error("is not open")
        return await asyncio.to_thread(check_database, self.path)

    async def backup(self, dest: Path) -> None:
        """Write a consistent copy to `dest` (mode 0600, flushed, verified) while writes continue.

        `dest` is replaced atomically. Raises `StorageError` on failure.
        """
        if not self._accepting:
            raise self._error("is not open")
        await asyncio.to_thread(self._copy, dest)

    def _error(self, problem: str, hint: str = "") -> StorageError:
        return StorageError(f"{self.path}: {problem}", hint=hint, ids={"path": str(self.path)})

    def _copy(self, dest: Path) -> None:
        with self._backup_lock:
            copy_database(self.path, dest)

    # In the event loop, on behalf of the thread.

    def _finish_opening(self, opened: asyncio.Future[None]) -> None:
        self._accepting = not self._closing
        _resolve_future(opened)

    def _not_opened(
        self,
        opened: asyncio.Future[None],
        closed: asyncio.Future[None],
        error: BaseException,
    ) -> None:
        self._closed = None
        _resolve_future(closed)
        if not opened.done():
            opened.set_exception(error)

    # In the thread.

    def _run(self, opened: asyncio.Future[None], closed: asyncio.Future[None]) -> None:
        try:
            self._connect(create=True)
        except BaseException as error:
            self._call_in_loop(self._not_opened, opened, closed, error)
            return
        self._compact(rewrite_max_bytes=math.inf)
        self._call_in_loop(self._finish_opening, opened)
        exiting = False
        while not exiting:
            group, exiting = self._next_group()
            if group:
                self._serve_group(group)
                self._bound_wal()
            if time.monotonic() >= self._compact_at_s:
                self._compact(rewrite_max_bytes=REWRITE_MAX_BYTES)
            del group  # a waiting thread must not keep values and callers alive
        self._disconnect()
        self._call_in_loop(_resolve_future, closed)

    def _next_group(self) -> tuple[list[Request[Any]], bool]:
        """Return the waiting requests, none if compaction is due, and whether the thread exits."""
        group: list[Request[Any]] = []
        try:
            # A closed loop submits nothing more: finish the queued requests.
            timeout_s = max(self._compact_at_s - time.monotonic(), 0)
            request = self._queue.get(block=not self._loop_gone, timeout=timeout_s)
            while request is not None:
                group.append(request)
                if len(group) == self._group_max:
                    return group, False
                request = self._queue.get_nowait()
        except Empty:
            exiting = self._loop_gone and not group
            return group, exiting
        return group, True  # `close` has queued its None

    def _serve_group(self, group: list[Request[Any]]) -> None:
        try:
            self._commit(group)
        except BaseException as error:  # no caller may be left waiting
            self._fail_group(group, error)
        self._call_in_loop(answer, group)

    def _commit(self, group: list[Request[Any]]) -> None:
        """Run the group in one transaction. A request that fails is rolled back alone."""
        connection = self._connection or self._connect(create=False)
        connection.execute("BEGIN IMMEDIATE")
        if len(group) == 1:  # a request that is alone needs no savepoint
            if not group[0].attempt(connection, self.path):
                connection.execute("ROLLBACK")
                return
        else:
            for request in group:
                connection.execute("SAVEPOINT request")
                if not request.attempt(connection, self.path):
                    connection.execute("ROLLBACK TO request")
                connection.execute("RELEASE request")
        crashpoint(COMMIT_BEFORE)
        connection.execute("COMMIT")
        crashpoint(COMMIT_AFTER)
        self._wal_bytes = self._same_file()
        self.commits += 1

    def _fail_group(self, group: list[Request[Any]], error: BaseException) -> None:
        """Fail every request of a group that was not committed, and reset the connection."""
        cause = error.__cause__ if isinstance(error, TransactionEndedError) else error
        for request in group:
            if cause is None:
                request.error = self._error("a request ended the transaction of its group")
            else:
                request.fail(cause, self.path)
        connection = self._connection
        if connection is None:
            return
        try:
            if connection.in_transaction:
                connection.execute("ROLLBACK")
        except sqlite3.Error:
            self._disconnect()
            return
        # The low byte of an extended result code is its primary code.
        primary_code = getattr(cause, "sqlite_errorcode", -1) & 0xFF
        if cause is not None and primary_code not in _HARMLESS:
            self._disconnect()

    def _connect(self, *, create: bool) -> sqlite3.Connection:
        if not create:
            self._same_file()
        self._wal_inode = None
        self._connection = open_database(
            self.path,
            self._schema,
            busy_timeout_ms=self._busy_timeout_ms,
            journal_size_limit_bytes=self._journal_size_limit_bytes,
            create=create,
        )
        if self._temp_in_memory:  # after the migrations, which may be large
            self._connection.execute("PRAGMA temp_store = MEMORY")
        self.version = int(self._connection.execute("PRAGMA user_version").fetchone()[0])
        self._wal_bytes = self._same_file()
        return self._connection

    def _disconnect(self) -> None:
        connection = self._connection
        self._connection = None
        if connection is not None:
            # Truncate before closing, while this connection knows which log frames were committed.
            truncate_wal(connection, busy_timeout_ms=self._busy_timeout_ms)
            with contextlib.suppress(sqlite3.Error):
                connection.close()

    def _same_file(self) -> int:
        """Return the log's size. Raise if the database was removed, replaced or truncated."""
        try:
            file = self.path.stat()
            identity = (file.st_dev, file.st_ino)
            if self._identity is None:
                self._identity = identity
            if file.st_size < self._bytes:  # only compaction shrinks the file
                self._identity = (-1, -1)  # keep failing even if it grows again
            self._bytes = 0 if self._shrinking else file.st_size
            if identity == self._identity:
                if self._connection is None:  # the last connection to close removes the log
                    return 0
                # If the log is removed, the next process to open the database creates another.
                wal = self._wal_path.stat()
                if not self._wal_inode:
                    self._wal_inode = wal.st_ino
                if wal.st_ino == self._wal_inode:
                    return wal.st_size
        except FileNotFoundError:
            pass
        raise self._error(
            "was removed, replaced or truncated while in use",
            "stop the service, restore its database and start it again",
        )

    def _compact(self, *, rewrite_max_bytes: float) -> None:
        """Release free pages and empty the log. After a failure, the next interval retries."""
        connection = self._connection
        released = False
        if connection is not None:
            with contextlib.suppress(StorageError, OSError):
                self._same_file()
                with contextlib.suppress(sqlite3.Error):
                    released = release_free_pages(connection, rewrite_max_bytes=rewrite_max_bytes)
                if released:
                    self._shrinking = True
                    self._bytes = 0
                if released or self._wal_bytes:
                    if truncate_wal(connection, busy_timeout_ms=self._busy_timeout_ms):
                        self._shrinking = False
                    self._wal_bytes = self._same_file()
        delay_s = COMPACT_STEP_INTERVAL_S if released else COMPACT_INTERVAL_S
        self._compact_at_s = time.monotonic() + delay_s

    def _bound_wal(self) -> None:
        """Truncate an oversized log. Readers can prevent SQLite from resetting it."""
        if self._wal_bytes <= self._truncate_at_bytes or self._connection is None:
            return
        if truncate_wal(self._connection, busy_timeout_ms=self._busy_timeout_ms):
            self._truncate_at_bytes = self._journal_size_limit_bytes
        else:
            # A reader blocks the checkpoint and wastes its flushes, so do not try at every commit.
            self._truncate_at_bytes = self._wal_bytes + self._journal_size_limit_bytes

    def _call_in_loop(self, callback: Callable[..., None], *arguments: object) -> None:
        try:
            self._loop.call_soon_threadsafe(callback, *arguments)
        except RuntimeError:  # the loop is closed, so no caller is waiting
            self._loop_gone = True


def _resolve_future(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
