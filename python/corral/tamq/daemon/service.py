"""`tamq serve`: start, run and stop one user's queue."""

import asyncio
import os
import resource
import signal
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from corral.core import logs
from corral.core.clock import SystemClock
from corral.core.errors import ConfigError, CorralError, StorageError, UnavailableError
from corral.core.notify import Notifier
from corral.core.sqlite import loss
from corral.core.system import sockets
from corral.core.system.garbage import limit_collections
from corral.tamq.daemon import metrics
from corral.tamq.daemon.capture import Capture
from corral.tamq.daemon.handlers import Operations, TerminalCheck
from corral.tamq.daemon.server import LINGERING_MAX, Handler, Limits, Server, listen
from corral.tamq.delivery.deliverer import Deliverer
from corral.tamq.delivery.endpoint_worker import Opener, Pace
from corral.tamq.registry import Registry
from corral.tamq.settings import TamqSettings
from corral.tamq.storage import endpoints, messages

PURGE_INTERVAL_S: Final = 600.0
PURGE_BATCH_ROWS: Final = 200
MS_PER_DAY: Final = 86_400_000
GC_AFTER_OBJECTS: Final = 50_000
SOCKET_CHECK_S: Final = 5.0  # between checks that the socket file still exists
DESCRIPTORS_OWN: Final = 64  # for the database, its readers, locks and logs
DESCRIPTORS_OF_SESSION: Final = 8  # while its screen is read: a tmux client and three pipes

_log = logs.get("tamq.daemon")


def lock_file(path: Path, what: str) -> int:
    """Lock a file and return the descriptor that holds the lock. Blocking.

    Raises `UnavailableError` if it is already locked, and `StorageError` on other failures.
    """
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        handle = sockets.lock(path)
    except FileExistsError, NotADirectoryError:
        raise StorageError(
            f"{path.parent} is not a folder",
            hint="TAMQ_STATE_DIR and TAMQ_SOCKET need folders: name another, or move the file away",
            ids={"path": str(path.parent)},
        ) from None
    except OSError as error:
        raise StorageError(
            f"{path}: {error.strerror}",
            hint="check that the folder belongs to this user and can be written to",
            ids={"path": str(path)},
        ) from error
    if handle is None:
        with suppress(OSError, ValueError):
            # The holder has written its pid into the file.
            what = f"{what}: process {int(path.read_text(encoding='ascii'))}"
        raise UnavailableError(
            f"another TAMQ serves {what}",
            hint="stop it first; 'tamq ping' shows whether it responds",
        )
    with suppress(OSError):  # on a full disk, the lock file has no pid
        os.ftruncate(handle, 0)
        os.pwrite(handle, f"{os.getpid()}\n".encode(), 0)
    return handle


def check_state(folder: Path, database: Path) -> None:
    """Refuse a state directory that other users can write, or a lost database. Blocking."""
    status = folder.stat()
    hint = f"chmod 700 {folder}"
    writable_by_others = status.st_mode & 0o022
    readable_by_others = status.st_mode & 0o055
    if status.st_uid != os.getuid() or writable_by_others:
        raise ConfigError(
            f"state_dir: the folder {folder} must be yours, and writable only by you",
            hint=hint,
        )
    if readable_by_others:
        _log.warning("other users can read the state folder", path=str(folder), hint=hint)
    loss.check_not_lost(database)
    with suppress(FileNotFoundError):
        if database.stat().st_size == 0:
            _log.warning("the database file was empty; starting a new queue", path=str(database))


def allow_connections(wanted: int) -> int:
    """Raise the open file limit and return how many connections fit.

    If the hard limit is too low, half of the descriptors are reserved for reading sessions.
    """
    others = DESCRIPTORS_OWN + DESCRIPTORS_OF_SESSION * endpoints.ENDPOINTS_MAX
    needed = wanted + LINGERING_MAX + others
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != resource.RLIM_INFINITY and soft < needed:
        with suppress(OSError, ValueError):
            raised = needed if hard == resource.RLIM_INFINITY else min(needed, hard)
            resource.setrlimit(resource.RLIMIT_NOFILE, (raised, hard))
        soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= needed:
        return wanted
    allowed = max(1, min(wanted, (soft - DESCRIPTORS_OWN) // 2))
    _log.warning("the open file limit is low", limit=soft, wanted=needed, connections=allowed)
    return allowed


def _inode_of(path: Path) -> int | None:
    try:
        return path.lstat().st_ino
    except OSError:
        return None


class Daemon:
    """One TAMQ. `open_terminal` opens a session from its registered address."""

    def __init__(
        self,
        settings: TamqSettings,
        open_terminal: Opener,
        check_terminal: TerminalCheck,
    ) -> None:
        self.settings = settings
        self.clock = SystemClock()
        self.notifier = Notifier.from_environment()
        self.writer = messages.open_writer(settings.database)
        self.capture = Capture.from_settings(settings)
        self.registry = Registry(settings.gita_repos)
        self.deliverer = Deliverer(
            self.writer,
            self.clock,
            open_terminal,
            times=settings.times,
            pace=Pace(idle_look_s=settings.idle_look_s),
            open_messages_max=settings.open_messages_max,
            observe=self.capture.note,
        )
        self._check_terminal = check_terminal
        self._connections_max = settings.connections_max
        self._inode = 0  # of the socket's file

    async def run(self) -> None:
        """Serve until SIGTERM or SIGINT. Open messages resume at the next start."""
        settings = self.settings
        sockets.check_path(settings.socket, "socket")
        self._connections_max = allow_connections(settings.connections_max)
        locks = [
            await asyncio.to_thread(lock_file, settings.state_dir / "lock", str(settings.state_dir))
        ]
        try:
            socket_lock = settings.socket.with_name(settings.socket.name + ".lock")
            locks.append(await asyncio.to_thread(lock_file, socket_lock, str(settings.socket)))
            await asyncio.to_thread(check_state, settings.state_dir, settings.database)
            async with self.writer, self.capture:
                await asyncio.to_thread(loss.mark_created, settings.database)
                await self._serve()
        finally:
            for handle in locks:
                os.close(handle)

    async def _serve(self) -> None:
        stop = asyncio.Event()
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, stop.set)
        now_ms = self.clock.wall_ms()
        instance = await self.writer.submit(lambda conn: messages.ensure_instance_id(conn, now_ms))
        await self.deliverer.load()
        operations = Operations(
            self.writer, self.deliverer, self.registry, self.clock, self._check_terminal, instance
        )
        limits = Limits(self._connections_max, self.settings.read_timeout_s)
        if self.capture.enabled:  # the fast path would bypass the capture
            handle: Handler = partial(self.capture.around, operations.handle)
            server = Server(handle, limits)
        else:
            server = Server(operations.handle, limits, operations.quick)
        path = self.settings.socket
        listener, self._inode = await asyncio.to_thread(listen, path)
        await server.start(listener)
        try:
            await self._run_tasks(stop, instance, server)
        finally:
            await server.stop()
            await asyncio.to_thread(sockets.unlink_own, path, self._inode)

    async def _run_tasks(self, stop: asyncio.Event, instance: str, server: Server) -> None:
        async with asyncio.TaskGroup() as group:
            tasks = [
                group.create_task(self.deliverer.run()),
                group.create_task(self._purge()),
                group.create_task(self._watchdog()),
                group.create_task(metrics.export(self.deliverer, self.settings.metrics_dir)),
                group.create_task(self._keep_socket(server)),
            ]
            # Exempt startup objects from garbage collection, and collect less often. Open messages
            # are long-lived and have no cycles, but each full collection would scan them all and
            # block responses for 10 ms or more.
            limit_collections(GC_AFTER_OBJECTS)
            self.notifier.ready(f"{len(self.deliverer.schedule)} open messages")
            _log.info("ready", socket=str(self.settings.socket), instance=instance)
            await stop.wait()
            self.notifier.stopping()
            for task in tasks:
                task.cancel()

    async def _watchdog(self) -> None:
        interval_s = self.notifier.watchdog_interval_s
        if interval_s is None:
            return
        while True:
            self.notifier.watchdog()
            await self.clock.sleep(interval_s)

    async def _keep_socket(self, server: Server) -> None:
        """Recreate the socket if its file is removed."""
        path = self.settings.socket
        logged = ""
        while True:
            await self.clock.sleep(SOCKET_CHECK_S)
            try:
                if await asyncio.to_thread(_inode_of, path) == self._inode:
                    continue
                listener, self._inode = await asyncio.to_thread(listen, path)
            except CorralError as error:
                if logged != error.message:
                    logged = error.message
                    _log.error("cannot recreate the socket", **error.as_dict())
                continue
            await server.start(listener)
            logged = ""
            _log.warning("the socket was removed; listening again", socket=str(path))

    async def _purge(self) -> None:
        """Purge expired bodies in small batches, so that sends are not delayed."""
        keep_ms = int(self.settings.retention_days * MS_PER_DAY)
        while True:
            before_ms = self.clock.wall_ms() - keep_ms
            try:
                purge = partial(messages.purge, before_ms=before_ms, limit=PURGE_BATCH_ROWS)
                purged = await self.writer.submit(purge)
            except StorageError as error:
                _log.warning("purge failed", **error.as_dict())
                purged = 0
            if purged < PURGE_BATCH_ROWS:
                await self.clock.sleep(PURGE_INTERVAL_S)
