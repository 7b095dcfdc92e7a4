"""Tell a restart from a stop, which both reach a runner as SIGTERM.

Whoever restarts it holds a lock beside its socket. The lock ends with its holder, so a restart that
was abandoned cannot make a later stop look like one. A NixOS switch locks the socket's folder
instead, because root must open no file that the agent could replace with a link.
"""

import fcntl
import os
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

FILE_NAME: Final = "restart.lock"


@contextmanager
def announce_restart(folders: Iterable[Path]) -> Iterator[None]:
    """A runner whose lock cannot be taken sees an ordinary stop."""
    with ExitStack() as locks:
        for folder in folders:
            with suppress(OSError):
                lock = locks.enter_context((folder / FILE_NAME).open("a+b"))
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        yield


def is_restarting(folder: Path) -> bool:
    return _is_locked(folder / FILE_NAME, os.O_RDWR)


def is_switching(folder: Path) -> bool:
    return _is_locked(folder, os.O_RDONLY)


def _is_locked(path: Path, flags: int) -> bool:
    try:
        with ExitStack() as stack:
            lock = os.open(path, flags)
            stack.callback(os.close, lock)
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False
