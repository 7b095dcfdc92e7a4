"""The runner's Unix socket: peer checks and connection fencing.

One daemon is served at a time. A valid ``hello`` closes all earlier connections and discards their
unread input.
"""

import asyncio
import socket
from collections.abc import Callable, Collection
from pathlib import Path
from typing import cast

from corral.core import logs
from corral.core.errors import UnavailableError
from corral.core.system import sockets
from corral.runner.active_runs import RunRequest
from corral.runner.protocol import messages as protocol
from corral.runner.protocol.frames import FrameError, FrameSplitter
from corral.runner.protocol.messages import Event, Hello, Rejected, Welcome

# Drop the connection of a daemon that stops reading. It queries again after reconnecting.
SEND_BUFFER_MAX_BYTES = 64 * 1024 * 1024
CONNECTIONS_MAX = 16
LOCK_WAIT_S = 2.0

_log = logs.get("cowboy.runner")


def lock(path: Path) -> int:
    """Acquire the agent's exclusive runner lock and return its descriptor.

    A killed runner's last child holds the lock until it notices the runner's death, so this blocks
    for up to `LOCK_WAIT_S`. Raises `UnavailableError` if another runner holds it.
    """
    fd = sockets.lock(path, wait_s=LOCK_WAIT_S)
    if fd is None:
        raise UnavailableError(
            f"another runner holds {path}", hint="stop it first; one runner serves an agent"
        )
    return fd


class RunnerServer:
    """Serves one agent's daemon. ``on_lost`` is called when the live connection is gone."""

    def __init__(
        self,
        listener: socket.socket,
        agent: str,
        welcome: Welcome,
        allowed_uids: Collection[int],
        on_lost: Callable[[], None],
    ) -> None:
        self.agent = agent
        self.welcome = welcome
        self.allowed_uids = frozenset(allowed_uids)
        self.handle: Callable[[RunRequest], None] | None = None
        self._on_lost = on_lost
        self._connections = 0
        self._listener = listener
        self._server: asyncio.AbstractServer | None = None
        self._live: _Connection | None = None

    @property
    def connected(self) -> bool:
        return self._live is not None

    async def start(self, handle: Callable[[RunRequest], None]) -> None:
        """Accept connections, and pass the live connection's requests to ``handle`` in order."""
        self.handle = handle
        loop = asyncio.get_running_loop()
        self._server = await loop.create_unix_server(lambda: _Connection(self), sock=self._listener)

    def stop_accepting(self) -> None:
        """Stop accepting connections, but keep the live one."""
        if self._server is not None:
            self._server.close()

    def close(self) -> None:
        self.stop_accepting()
        if self._live is not None:
            self._live.abort()

    def send(self, event: Event) -> None:
        """Send to the live connection, or drop the event: a daemon queries after its hello."""
        if self._live is not None:
            self._live.send(event)

    def activate(self, connection: _Connection, ledger: str) -> None:
        """Make this the live connection, close the previous one, and respond to the hello."""
        former = self._live
        self._live = connection
        if former is not None and former is not connection:
            _log.warning("connection_fenced", why="a daemon opened a new connection")
            former.abort()
        if former is not connection:  # a repeated hello is a ping
            _log.info("daemon_connected", ledger=ledger)
        connection.send(self.welcome)

    def count_connection(self) -> bool:
        """Count a new connection, and return whether it is within the limit."""
        self._connections += 1
        return self._connections <= CONNECTIONS_MAX

    def disconnect(self, connection: _Connection) -> None:
        self._connections -= 1
        if self._live is connection:
            self._live = None
            _log.info("daemon_disconnected")
            self._on_lost()


class _Connection(asyncio.Protocol):
    def __init__(self, server: RunnerServer) -> None:
        self._server = server
        self._frames = FrameSplitter(protocol.FRAME_MAX_BYTES)
        self._transport: asyncio.Transport | None = None
        self._open = False
        self._greeted = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._open = True
        uid = _peer_uid(transport.get_extra_info("socket"))
        if not self._server.count_connection():
            _log.warning("connections_max", connections_max=CONNECTIONS_MAX)
            self.abort()
        elif uid not in self._server.allowed_uids:
            _log.warning("peer_refused", uid=uid)
            self._reject(f"uid {uid} is not served here")

    def data_received(self, data: bytes) -> None:
        try:
            for line in self._frames.feed(data):
                if not self._open:  # fenced, or rejected
                    return
                self._dispatch(protocol.decode_request(line))
        except FrameError as error:
            if self._open:
                _log.error("frame_invalid", error=str(error))
                self._reject(str(error))

    def connection_lost(self, exc: Exception | None) -> None:
        self._open = False
        self._server.disconnect(self)

    def send(self, event: Event) -> None:
        if not self._open or self._transport is None:
            return
        self._transport.write(protocol.encode_event(event))
        if self._transport.get_write_buffer_size() > SEND_BUFFER_MAX_BYTES:
            _log.error("daemon_not_reading", buffered_bytes=SEND_BUFFER_MAX_BYTES)
            self.abort()

    def abort(self) -> None:
        self._open = False
        if self._transport is not None:
            self._transport.abort()

    def _dispatch(self, request: protocol.Request) -> None:
        match request:
            case Hello(version, agent, ledger):
                self._check_hello(version, agent, ledger)
            case _ if self._greeted and self._server.handle is not None:
                self._server.handle(request)
            case _:
                raise FrameError("op: a connection begins with a hello")

    def _check_hello(self, version: int, agent: str, ledger: str) -> None:
        if version != protocol.PROTOCOL_VERSION:
            self._reject(f"protocol {version} is not supported; use {protocol.PROTOCOL_VERSION}")
        elif agent != self._server.agent:
            self._reject(f"this runner serves {self._server.agent!r}, not {agent!r}")
        else:
            self._greeted = True
            self._server.activate(self, ledger)

    def _reject(self, reason: str) -> None:
        self.send(Rejected(reason))
        self._open = False
        if self._transport is not None:
            self._transport.close()


def _peer_uid(peer: socket.socket) -> int:
    return sockets.credentials(peer).uid
