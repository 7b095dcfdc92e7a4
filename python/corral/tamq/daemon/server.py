"""The Unix socket server: one request line and one response line per connection.

Only the server's own user is served. An invalid, oversized or slow request gets an error. At the
connection limit, the oldest silent connection is dropped. A complete request is executed even if
its client has disconnected.

Connection set-up dominates the cost of a request, so this uses sockets directly instead of asyncio
transports. A request that arrives with its connection never touches the selector.
"""

import asyncio
import os
import socket
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from corral.core import logs
from corral.core.errors import CorralError, StorageError
from corral.core.system import sockets
from corral.tamq.errors import (
    BusyError,
    InvalidRequestError,
    TamqError,
    UnauthorizedError,
    UnavailableTamqError,
)
from corral.tamq.protocol import frames
from corral.tamq.storage.messages import Peer

CONNECTIONS_MAX: Final = 1_024
READ_TIMEOUT_S: Final = 10.0
WRITE_TIMEOUT_S: Final = 10.0
STOP_TIMEOUT_S: Final = 10.0
LINGER_S: Final = 1.0  # lets a refused client that is still writing receive the error
LINGERING_MAX: Final = 128
BACKLOG: Final = 1_024
ACCEPTED_MAX: Final = 64  # per loop iteration, so that other work is not starved
ACCEPT_PAUSE_S: Final = 1.0  # backoff after running out of descriptors
ACCEPT_LOG_INTERVAL_S: Final = 60.0  # between log lines about accept errors
READ_BYTES: Final = 16_384  # per read
OVERFLOW_UID: Final = 65_534  # the uid of users not mapped in this user namespace


Handler = Callable[[dict[str, Any], Peer], Awaitable[Mapping[str, object]]]
# Receives a response (as fields or an encoded frame) or an error.
Respond = Callable[[Mapping[str, object] | bytes | None, BaseException | None], None]
# The fast path, without a task. If it returns True, it calls back once. It raises to refuse.
FastPath = Callable[[dict[str, Any], Peer, Respond], bool]

_TELLS_PEERS: Final = hasattr(socket, "SO_PEERCRED")
_log = logs.get("tamq.transport")


@dataclass(frozen=True)
class Limits:
    """Connection limits of one server."""

    connections_max: int = CONNECTIONS_MAX
    read_timeout_s: float = READ_TIMEOUT_S
    frame_max_bytes: int = frames.FRAME_MAX_BYTES


class Server:
    """Serves a socket from `listen`. Each request is offered to `quick`, then to `handle`."""

    def __init__(
        self, handle: Handler, limits: Limits = Limits(), quick: FastPath | None = None
    ) -> None:
        self.handle = handle
        self.quick = quick
        self.limits = limits
        self.own_uid = os.getuid()
        self.reading: dict[Connection, None] = {}  # in order of arrival
        self.working: set[Connection] = set()
        self.lingering: set[Connection] = set()
        self.loop: asyncio.AbstractEventLoop
        self._listener: socket.socket | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._idle = asyncio.Event()
        self._crowd = 1  # estimated number of simultaneous new connections
        self._complain_at_s = 0.0

    @property
    def count(self) -> int:
        """The number of connections being read or served."""
        return len(self.reading) + len(self.working)

    async def start(self, listener: socket.socket) -> None:
        self.loop = asyncio.get_running_loop()
        self._close_listener()
        self._listener = listener
        self.loop.add_reader(listener.fileno(), self._accept)

    async def stop(self) -> None:
        """Stop accepting, and finish the requests already read."""
        self._close_listener()
        if self._timer is not None:
            self._timer.cancel()
        for connection in [*self.reading, *self.lingering]:
            connection.abort()
        with suppress(TimeoutError):
            async with asyncio.timeout(STOP_TIMEOUT_S):
                while self.working:
                    self._idle.clear()
                    await self._idle.wait()
        cancelled = []
        for connection in self.working:
            task = connection.cancel()
            if task is not None:
                cancelled.append(task)
        await asyncio.gather(*cancelled, return_exceptions=True)

    def done(self, connection: Connection) -> None:
        """Record that a connection has its response, or that its client has disconnected."""
        self.working.discard(connection)
        if not self.working:
            self._idle.set()

    def make_room(self) -> None:
        """At the limit, drop the oldest silent connection. Raise `BusyError` if there is none."""
        if self.count < self.limits.connections_max:
            return
        oldest = next(iter(self.reading), None)
        if oldest is None:
            raise BusyError(
                f"connection limit reached ({self.limits.connections_max}, TAMQ_CONNECTIONS_MAX)"
            )
        oldest.refuse(BusyError("idle connection dropped at the limit (TAMQ_CONNECTIONS_MAX)"))

    def read_later(self, connection: Connection) -> None:
        """Start the read timeout for an incomplete request."""
        self.reading[connection] = None
        if self._timer is None:
            self._timer = self.loop.call_at(connection.until_s, self._refuse_timed_out)

    def _refuse_timed_out(self) -> None:
        """Refuse timed-out connections. They expire in order of arrival."""
        self._timer = None
        now_s = self.loop.time()
        limit_s = self.limits.read_timeout_s
        for connection in list(self.reading):
            if connection.until_s > now_s:
                self._timer = self.loop.call_at(connection.until_s, self._refuse_timed_out)
                return
            connection.refuse(InvalidRequestError(f"no complete line within {limit_s:g} s"))

    def _accept(self) -> None:
        listener = self._listener
        if listener is None:
            return
        # Finding the backlog empty costs a system call, so accept only as many as are expected.
        for number in range(self._crowd):
            try:
                accepted, _ = listener.accept()
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                self._crowd = max(number, 1)
                return
            except OSError as error:  # out of descriptors or memory
                self._log_accept_error(error)
                self.loop.remove_reader(listener.fileno())
                self.loop.call_later(ACCEPT_PAUSE_S, self._accept_again)
                return
            accepted.setblocking(False)
            Connection(self, accepted).begin()
        self._crowd = min(2 * self._crowd, ACCEPTED_MAX)

    def _log_accept_error(self, error: OSError) -> None:
        now_s = self.loop.time()
        if now_s >= self._complain_at_s:
            self._complain_at_s = now_s + ACCEPT_LOG_INTERVAL_S
            _log.error("cannot accept connections; retrying", why=error.strerror, count=self.count)

    def _accept_again(self) -> None:
        if self._listener is not None:
            self.loop.add_reader(self._listener.fileno(), self._accept)

    def _close_listener(self) -> None:
        listener = self._listener
        self._listener = None
        if listener is not None:
            self.loop.remove_reader(listener.fileno())
            listener.close()


class Connection:
    """One request and its response."""

    __slots__ = (
        "_buffer",
        "_peer",
        "_server",
        "_socket",
        "_timer",
        "_unsent",
        "_watched",
        "task",
        "until_s",
    )

    def __init__(self, server: Server, accepted: socket.socket) -> None:
        self.task: asyncio.Task[None] | None = None  # if its request needs one
        self.until_s = 0.0  # read deadline, in loop time
        self._server = server
        self._socket = accepted
        self._buffer = bytearray()
        self._unsent = b""
        self._watched = False
        self._timer: asyncio.TimerHandle | None = None

    def begin(self) -> None:
        server = self._server
        try:
            server.make_room()
            self._peer = peer_of(self._socket, server.own_uid)
        except TamqError as error:
            if isinstance(error, UnauthorizedError):
                _log.warning("peer refused", why=error.message)
            self.refuse(error)
            return
        self.until_s = server.loop.time() + server.limits.read_timeout_s
        self._on_readable()

    def refuse(self, error: TamqError) -> None:
        """Send an error, then linger: closing while the client writes would discard it."""
        server = self._server
        server.reading.pop(self, None)
        lingering_max = min(LINGERING_MAX, 8 + server.limits.connections_max // 8)
        if len(server.lingering) >= lingering_max:
            self._write_frame(frames.encode_error(error))
            return
        try:
            self._socket.send(frames.encode_error(error))
            self._socket.shutdown(socket.SHUT_WR)
        except OSError:
            self.abort()
            return
        server.lingering.add(self)
        self._watch(self._drain)
        self._timer = server.loop.call_later(LINGER_S, self.abort)

    def abort(self) -> None:
        """Close without a response. Only valid while no request is running."""
        self._server.reading.pop(self, None)
        self._server.lingering.discard(self)
        self._close()

    def cancel(self) -> asyncio.Task[None] | None:
        """Disconnect and cancel the request. Return its task, if any."""
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        if self.task is not None:
            self.task.cancel()
        return self.task

    def _on_readable(self) -> None:
        try:
            data = self._socket.recv(READ_BYTES)
        except BlockingIOError, InterruptedError:
            data = None
        except OSError:
            self.abort()
            return
        if data == b"":
            self._on_eof()
            return
        finished = data is not None and self._buffer_line(data)
        if not finished and not self._watched:
            self._server.read_later(self)
            self._watch(self._on_readable)

    def _buffer_line(self, data: bytes) -> bool:
        """Buffer `data`. Return True once the line is complete or exceeds the limit."""
        buffer = self._buffer
        searched = len(buffer)
        limit = self._server.limits.frame_max_bytes
        buffer += data
        end = buffer.find(b"\n", searched)
        if end < 0 and len(buffer) < limit:
            return False
        if end < 0 or end >= limit:
            self.refuse(InvalidRequestError(f"a line is at most {limit} bytes"))
        elif end + 1 < len(buffer):
            self.refuse(InvalidRequestError("send only one line per connection"))
        else:
            self._dispatch(bytes(buffer))
        return True

    def _on_eof(self) -> None:
        self._server.reading.pop(self, None)
        self._write_frame(
            frames.encode_error(InvalidRequestError("the connection ended within a line"))
        )

    def _drain(self) -> None:
        """Discard input from a refused client."""
        try:
            data = self._socket.recv(READ_BYTES)
        except BlockingIOError, InterruptedError:
            return
        except OSError:
            data = b""
        if not data:
            self.abort()

    def _dispatch(self, line: bytes) -> None:
        server = self._server
        if self._watched:
            server.reading.pop(self, None)
            self._unwatch()
        server.working.add(self)
        try:
            fields = frames.decode(line)
            handled = server.quick is not None and server.quick(fields, self._peer, self._respond)
            if not handled:
                self.task = server.loop.create_task(self._run_handler(fields))
        except Exception as error:
            self._write_frame(_encode_error(error))

    async def _run_handler(self, fields: dict[str, Any]) -> None:
        try:
            answer = await self._server.handle(fields, self._peer)
        except Exception as error:
            self._respond(None, error)
        except BaseException:
            self._close()
            raise
        else:
            self._respond(answer, None)

    def _respond(
        self, answer: Mapping[str, object] | bytes | None, error: BaseException | None
    ) -> None:
        try:
            if isinstance(answer, bytes):
                frame = answer
            elif answer is not None:
                frame = frames.encode({"ok": True, **answer})
            else:
                frame = _encode_error(error)
        except Exception as unforeseen:
            frame = _encode_error(unforeseen)
        self._write_frame(frame)

    def _write_frame(self, frame: bytes) -> None:
        """Write the frame and close, within the write timeout."""
        try:
            sent = self._socket.send(frame)
        except BlockingIOError, InterruptedError:
            sent = 0
        except OSError:
            sent = len(frame)  # the client has disconnected
        if sent == len(frame):
            self._close()
            return
        self._unsent = frame[sent:]
        loop = self._server.loop
        if self._timer is None:  # the first partial write
            self._server.working.add(self)
            self._unwatch()
            loop.add_writer(self._socket.fileno(), lambda: self._write_frame(self._unsent))
            self._timer = loop.call_later(WRITE_TIMEOUT_S, self._close)

    def _watch(self, callback: Callable[[], None]) -> None:
        self._watched = True
        self._server.loop.add_reader(self._socket.fileno(), callback)

    def _unwatch(self) -> None:
        if self._watched:
            self._watched = False
            self._server.loop.remove_reader(self._socket.fileno())

    def _close(self) -> None:
        self._unwatch()
        if self._unsent:
            self._unsent = b""
            self._server.loop.remove_writer(self._socket.fileno())
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._socket.close()
        self._server.done(self)


def _encode_error(error: BaseException | None) -> bytes:
    """Encode any exception as an error frame."""
    if isinstance(error, TamqError):
        return frames.encode_error(error)
    if isinstance(error, CorralError):
        return frames.encode_error(_to_protocol_error(error))
    # The text of an unforeseen exception may quote content, so it is left out.
    name = type(error).__name__
    _log.error("request failed", error=name, exc_info=error)
    return frames.encode_error(
        UnavailableTamqError(f"internal error in TAMQ: {name}", hint="see its log")
    )


def _to_protocol_error(error: CorralError) -> TamqError:
    """Convert another layer's error to a protocol error."""
    if isinstance(error, StorageError):
        return UnavailableTamqError(
            f"nothing was stored: {error.message}", hint=error.hint, ids=error.ids
        )
    if error.exit_code == InvalidRequestError.exit_code:
        return InvalidRequestError(error.message, hint=error.hint, ids=error.ids)
    return UnavailableTamqError(error.message, hint=error.hint, ids=error.ids)


def peer_of(connection: socket.socket, own_uid: int) -> Peer:
    """Identify the peer. Raise `UnauthorizedError` unless it is our own user."""
    if not _TELLS_PEERS:
        return Peer(own_uid, 0)  # only the socket's mode restricts access
    try:
        pid, uid, _ = sockets.credentials(connection)
    except OSError:
        raise UnauthorizedError("cannot read the peer's credentials") from None
    return authorize_peer(uid, pid, own_uid)


def authorize_peer(uid: int, pid: int, own_uid: int) -> Peer:
    """Return the peer. Raise `UnauthorizedError` for another user or an unmapped uid."""
    if uid == OVERFLOW_UID:
        raise UnauthorizedError(f"user {uid} is the overflow uid and cannot be identified")
    if uid != own_uid:
        raise UnauthorizedError(
            f"user {uid} is not user {own_uid}, who owns this TAMQ", hint="connect as that user"
        )
    return Peer(uid, pid)


def listen(path: Path) -> tuple[socket.socket, int]:
    """Like `sockets.listen`, but require a private directory. Blocking."""
    sockets.check_path(path, "socket")
    sockets.private_folder(path.parent, "socket")
    return sockets.listen(path, "socket", backlog=BACKLOG)
