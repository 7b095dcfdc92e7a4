"""Run one request in the writer's thread and return its result to the caller."""

import asyncio
import sqlite3
import traceback
from collections.abc import Callable
from pathlib import Path
from types import CoroutineType, GeneratorType
from typing import Any

from corral.core.sqlite.files import storage_error


class TransactionEndedError(Exception):
    """The group's transaction was lost midway. The cause is chained, if known."""


class Callback[T]:
    """Used in place of a future, to deliver a result without an extra event loop iteration.

    It calls `call(value, None)` or `call(None, error)`. An exception from `call` goes to the loop's
    exception handler.
    """

    __slots__ = ("_call",)

    def __init__(self, call: Callable[[T | None, BaseException | None], None]) -> None:
        self._call = call

    def done(self) -> bool:
        return False

    def set_result(self, value: T, /) -> None:
        self._invoke(value, None)

    def set_exception(self, error: BaseException, /) -> None:
        self._invoke(None, error)

    def _invoke(self, value: T | None, error: BaseException | None) -> None:
        try:
            self._call(value, error)
        except Exception as fault:  # the rest of the group must still get their results
            context = {"message": "a result callback failed", "exception": fault}
            asyncio.get_running_loop().call_exception_handler(context)


class Request[T]:
    """The arguments of `submit()`, and later its result or exception."""

    __slots__ = ("error", "fn", "future", "value")

    def __init__(
        self, fn: Callable[[sqlite3.Connection], T], future: asyncio.Future[T] | Callback[T]
    ) -> None:
        self.fn = fn
        self.future = future
        self.value: T | None = None
        self.error: BaseException | None = None

    def attempt(self, connection: sqlite3.Connection, path: Path) -> bool:
        """Run the request in the open transaction, and return whether it succeeded.

        Raises `TransactionEndedError` if the transaction has ended, because a full disk made SQLite
        roll back or the request ended it. The rest of the group would otherwise run outside a
        transaction.
        """
        cause: BaseException | None = None
        try:
            self.value = _check_result(self.fn(connection))
        except sqlite3.Error as error:
            cause = error
            self.fail(error, path)
        except BaseException as error:
            cause = error
            self.error = error
        if cause is not None:
            _let_go(cause)
        try:
            if not connection.in_transaction:
                raise TransactionEndedError from cause
            return cause is None
        finally:
            del cause  # break the reference cycle through its traceback

    def fail(self, cause: BaseException, path: Path) -> None:
        """Fail with a new `StorageError`, so that callers never share an exception object."""
        self.error = storage_error(cause, path)
        self.error.__cause__ = cause

    def answer(self) -> None:
        """Deliver the result or exception and drop all references. Runs in the event loop."""
        future = self.future
        error = self.error
        if future.done():  # its caller was cancelled
            pass
        elif error is None:
            future.set_result(self.value)  # type: ignore[arg-type]  # a T after `attempt`
        elif isinstance(error, StopIteration):  # a future rejects StopIteration
            future.set_exception(RuntimeError("a request raised StopIteration"))
        else:
            future.set_exception(error)
        # Break the reference cycle: a traceback's frames refer to this object.
        del self.future, self.fn, self.value, self.error


def answer(group: list[Request[Any]]) -> None:
    """Deliver the results of a whole group in one event loop callback."""
    for request in group:
        request.answer()


def _let_go(error: BaseException) -> None:
    """Clear a failed request's local variables: an open cursor would block the COMMIT."""
    link: BaseException | None = error
    while link is not None:
        traceback.clear_frames(link.__traceback__)
        link = link.__cause__ or link.__context__


def _check_result[T](value: T) -> T:
    """Return `value`. Raise `TypeError` for a lazy one, which would run after the COMMIT."""
    if isinstance(value, sqlite3.Cursor | CoroutineType | GeneratorType):
        if not isinstance(value, sqlite3.Cursor):
            value.close()
        raise TypeError(f"a request must return values, not a {type(value).__name__}")
    return value
