"""Run a deployment in a locked directory until Ctrl-C, and let `corral say` find it.

The lock file is empty while the deployment starts. After that it names the default agent.
"""

import asyncio
import fcntl
import os
import signal
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from corral.core.errors import CorralError, UnavailableError
from corral.local import hints
from corral.local.notes import print_error, print_note
from corral.local.servers import wait
from corral.local.servers.supervisor import Supervisor
from corral.local.stack import location

LOCK_FILE = "lock"
LOCK_WAIT_S = 0.5  # `running` holds the lock for an instant


@contextmanager
def locked(directory: Path) -> Iterator[None]:
    """Create the directory (0700) and hold its lock. Raises UnavailableError if it is taken."""
    from corral.local.stack import trust  # not in the resident process

    try:
        location.create(directory)
        trust.record_trust(directory)
        fd = os.open(directory / LOCK_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as error:
        raise UnavailableError(
            f"cannot use {directory}: {error.strerror}", hint="choose another one with --dir"
        ) from error
    try:
        try:
            wait.until(lambda: _try_lock(fd, fcntl.LOCK_EX), LOCK_WAIT_S, "the lock")
        except wait.WaitTimeoutError:
            raise UnavailableError(
                f"another `corral up` uses {directory}", hint="stop it, or choose another --dir"
            ) from None
        os.ftruncate(fd, 0)
        os.set_inheritable(fd, True)  # for `resident`; child processes close it
        yield
    finally:
        os.close(fd)


def _try_lock(fd: int, kind: int) -> bool:
    try:
        fcntl.flock(fd, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def running(directory: Path) -> bool:
    """Whether a process holds the deployment's lock."""
    try:
        with (directory / LOCK_FILE).open() as lock:
            return not _try_lock(lock.fileno(), fcntl.LOCK_SH)
    except FileNotFoundError, NotADirectoryError:
        return False


def announce(directory: Path, agent: str) -> None:
    """Mark the deployment as ready."""
    (directory / LOCK_FILE).write_text(agent)


def default_agent(directory: Path) -> str:
    """Return the announced agent, or "" while the deployment starts."""
    if not running(directory):
        raise UnavailableError(
            f"no deployment is running in {directory}",
            hint=f"start one with `{hints.program()} up`, or name its --dir",
        )
    return (directory / LOCK_FILE).read_text()


async def print_events(supervisor: Supervisor) -> None:
    """Print process starts and exits to standard error."""
    printed = len(supervisor.timeline)
    while True:
        for event in supervisor.timeline[printed:]:
            detail = ""
            if event.code is not None:
                detail = f" (status {event.code})"
            elif event.cause:
                detail = f" ({event.cause})"
            print_note(f"{event.process} {event.what}{detail}")
        printed = len(supervisor.timeline)
        await supervisor.next_event()


async def cancel_on_sigterm[T](work: Awaitable[T]) -> T:
    """Run `work`. SIGTERM stops all its processes, like Ctrl-C."""
    task = asyncio.ensure_future(work)
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    return await task


def run_until_interrupted(
    directory: Path, work: Callable[[], Coroutine[Any, Any, None]], see: str
) -> int:
    """Run a deployment in its locked directory until it is interrupted. Return the exit status.

    `see` names the log to read if a process does not start in time.
    """

    def run_locked() -> None:
        with locked(directory):
            run(work)

    return run_to_exit_status(directory, run_locked, see)


def run(work: Callable[[], Coroutine[Any, Any, None]]) -> None:
    # A shell script's background job inherits SIGINT as ignored.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    asyncio.run(cancel_on_sigterm(work()))


def run_to_exit_status(directory: Path, deployment: Callable[[], None], see: str) -> int:
    """Call `deployment`, and print why it ended. `see` is as in `run_until_interrupted`."""
    try:
        deployment()
    except KeyboardInterrupt, asyncio.CancelledError:
        print_note(f"stopped; everything is kept in {directory}")
        return 0
    except wait.WaitTimeoutError as error:
        print_error(f"{error}; see {see}")
        return UnavailableError.exit_code
    except CorralError as error:
        print_error(error)
        return error.exit_code
    return 0
