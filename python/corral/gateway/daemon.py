"""Start and stop the gateway process."""

import asyncio
import contextlib
import os
import signal
from typing import NoReturn

from corral.core import logs
from corral.core.errors import StorageError, UnavailableError
from corral.core.notify import Notifier
from corral.core.redis.connection import ClusterError
from corral.core.system import sockets
from corral.core.system.allocator import release_large_blocks
from corral.core.system.garbage import limit_collections
from corral.gateway import network, tokens
from corral.gateway.metrics import GatewayMetrics
from corral.gateway.plain_settings import Settings
from corral.gateway.relay import Relay
from corral.gateway.server import Server, listening
from corral.gateway.service import Gateway

GC_AFTER_OBJECTS = 700
SWEEP_EVERY_S = 5.0
METRICS_EVERY_S = 5.0
METRICS_FILE = "gateway.prom"

_log = logs.get(__name__)


async def run(settings: Settings) -> None:
    """Serve until SIGTERM or SIGINT. Open tasks continue at the next start.

    Raises `ConfigError`, `StorageError`, or `UnavailableError` if another gateway holds the state
    directory or the socket. An unexpected error in any component stops the process.
    """
    release_large_blocks()
    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    clients = await asyncio.to_thread(tokens.read, settings.clients)
    # An unreadable password file fails the start.
    for stream in settings.streams.values():
        await asyncio.to_thread(stream.password)
    with contextlib.ExitStack() as held:
        await asyncio.to_thread(_lock, settings, held)
        async with Gateway(settings.database, limits=settings.limits) as gateway:
            metrics = await asyncio.to_thread(
                GatewayMetrics, list(settings.descriptions), list(clients), settings.limits
            )
            await Daemon(settings, gateway, clients, metrics).serve(stop)


class Daemon:
    """Runs the HTTP server, each agent's relay, expiry and metrics concurrently."""

    def __init__(
        self,
        settings: Settings,
        gateway: Gateway,
        clients: dict[str, str],
        figures: GatewayMetrics,
    ) -> None:
        self._settings = settings
        self._gateway = gateway
        self._clients = clients
        self._notifier = Notifier.from_environment()
        self._metrics = figures
        self._relays = [Relay(gateway, stream) for stream in settings.streams.values()]

    async def serve(self, stop: asyncio.Event) -> None:
        settings = self._settings
        remote = await asyncio.to_thread(network.open_listener, settings)
        listener, inode = await asyncio.to_thread(
            sockets.listen, settings.socket, "socket", mode=settings.socket_mode
        )
        server = Server(
            self._gateway,
            agents=settings.descriptions,
            clients=self._clients,
            base_url=settings.base_url,
            trouble=self.relay_errors,
            figures=self._metrics,
            profiles=settings.profiles,
            http_limits=settings.http_limits,
            stream_repeats_reply=settings.stream_repeats_reply,
        )
        try:
            async with listening(server, listener, remote), asyncio.TaskGroup() as group:
                parts = [
                    *(relay.run() for relay in self._relays),
                    self._expire_forever(),
                    self._ping_watchdog(),
                ]
                if settings.metrics_dir is not None:
                    parts.append(self._write_metrics())
                tasks = [group.create_task(part) for part in parts]
                status = f"{len(self._relays)} agents, {len(self._clients)} clients"
                limit_collections(GC_AFTER_OBJECTS)
                self._notifier.ready(status)
                _log.info("serving", socket=str(settings.socket), agents=len(self._relays))
                await stop.wait()
                self._notifier.stopping()
                for task in tasks:
                    task.cancel()
        except ExceptionGroup as errors:
            # A `ClusterError` is for the operator to read, so raise it without its groups.
            refusal: BaseException | None = errors.subgroup(ClusterError)
            while isinstance(refusal, ExceptionGroup):
                refusal = refusal.exceptions[0]
            raise refusal or errors from None
        finally:
            await asyncio.to_thread(sockets.unlink_own, settings.socket, inode)

    def relay_errors(self) -> dict[str, str]:
        """Return error codes of failing relays, keyed by `AGENT.publish` or `AGENT.read`."""
        errors = {}
        for relay in self._relays:
            for role, code in relay.trouble.items():
                if code:
                    errors[f"{relay.agent}.{role}"] = code
        return errors

    async def _expire_forever(self) -> NoReturn:
        while True:
            try:
                done = await self._gateway.sweep()
            except StorageError as error:
                _log.warning("could not expire tasks; retrying", code=error.code)
            else:
                self._metrics.count_sweep(done)
                if done.ended:
                    _log.info("tasks timed out", tasks=len(done.ended))
            await asyncio.sleep(SWEEP_EVERY_S)

    async def _ping_watchdog(self) -> NoReturn:
        interval_s = self._notifier.watchdog_interval_s or 3600.0
        while True:
            self._notifier.watchdog()
            await asyncio.sleep(interval_s)

    async def _write_metrics(self) -> NoReturn:
        folder = self._settings.metrics_dir
        while True:
            try:
                counts = await self._gateway.count_tasks()
                self._metrics.update(
                    counts,
                    self._relays,
                    wal_bytes=self._gateway.wal_bytes(),
                    now_ms=self._gateway.clock.wall_ms(),
                )
                self._metrics.update_late(self._gateway.late_results)
                if folder is not None:
                    path = folder / METRICS_FILE
                    await asyncio.to_thread(self._metrics.metrics.write_textfile, path)
            except (OSError, StorageError) as error:
                _log.warning("could not write metrics", kind=type(error).__name__)
            await asyncio.sleep(METRICS_EVERY_S)


def _lock(settings: Settings, held: contextlib.ExitStack) -> None:
    """Lock the state directory and the socket until `held` is closed. Blocks."""
    sockets.check_path(settings.socket, "socket")
    state_lock = settings.state_dir / "lock"
    socket_lock = settings.socket.with_name(settings.socket.name + ".lock")
    for path, what in ((state_lock, settings.state_dir), (socket_lock, settings.socket)):
        try:
            handle = sockets.lock(path)
        except OSError as error:
            raise StorageError(
                f"{path}: {error.strerror}", hint="check that its directory exists and is writable"
            ) from error
        if handle is None:
            raise UnavailableError(f"another gateway serves {what}", hint="stop it first")
        held.callback(os.close, handle)
