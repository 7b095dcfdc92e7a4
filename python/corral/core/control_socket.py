"""The control socket: one JSON request line and one response line per connection.

    {"op": "status"}  ->  {"ok": true, …}  |  {"ok": false, "error": {"code", "message", "hint"}}

The socket is created with mode 0600, and peer credentials admit only root and the server's user.
`reply.sock` also admits the agent's user, and accepts only replies. An invalid, oversized or slow
request gets an error. A complete request is executed even if its client has disconnected.
"""

import asyncio
import json
import os
import socket
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, ClassVar, Final, Self

from corral.core import logs
from corral.core.errors import CorralError, UnavailableError, UsageError
from corral.core.system import sandbox, sockets

FRAME_MAX_BYTES: Final = 1024 * 1024  # per request or response, newline included
READ_TIMEOUT_S: Final = 10.0
CONNECTIONS_MAX: Final = 64
STOP_TIMEOUT_S: Final = 10.0

Request = Mapping[str, object]
Handler = Callable[[Request], Awaitable[Mapping[str, object]]]


class PeerDeniedError(UnavailableError):
    """The user who connected may not give commands to this daemon."""

    code: ClassVar[str] = "peer_denied"


class FrameError(UsageError):
    """A request or response is not a one-line JSON object within the limits."""

    code: ClassVar[str] = "frame_invalid"


class RemoteError(CorralError):
    """The daemon refused; code, exit code and text are those that it sent."""

    def __init__(self, error: object) -> None:
        fields = error if isinstance(error, dict) else {}
        ids = fields.get("ids")
        exit_code = fields.get("exit_code")
        super().__init__(
            str(fields.get("message", "the daemon gave no reason")),
            hint=str(fields.get("hint", "")),
            ids=ids if isinstance(ids, dict) else {},
        )
        self.code = str(fields.get("code", CorralError.code))  # type: ignore[misc]
        self.exit_code = exit_code if isinstance(exit_code, int) else 70  # type: ignore[misc]


class ControlServer:
    """Serves `handlers`, a map from `op` to coroutine, on a Unix socket.

    A handler receives the request, and returns the response's fields without `ok` or raises
    CorralError. The caller must hold the agent's lock. A stale socket is replaced; a live one is
    not.
    """

    def __init__(
        self,
        path: Path,
        handlers: Mapping[str, Handler],
        *,
        frame_max_bytes: int = FRAME_MAX_BYTES,
        read_timeout_s: float = READ_TIMEOUT_S,
        connections_max: int = CONNECTIONS_MAX,
        also: int | None = None,
    ) -> None:
        """`also` is an extra allowed uid. With it, only peer credentials restrict access."""
        self._also = also if also != os.getuid() else None
        self._path = path
        self._handlers = dict(handlers)
        self._frame_max_bytes = frame_max_bytes
        self._read_timeout_s = read_timeout_s
        self._connections_max = connections_max
        self._server: asyncio.Server | None = None
        self._inode = 0
        self._connections: set[asyncio.Task[None]] = set()
        self._busy: set[asyncio.Task[None]] = set()  # those whose request has been read
        self._log = logs.get("corral.cowboy.control")

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    async def start(self) -> None:
        """Listen. Raises UnavailableError if the socket is in use, ConfigError for a bad path."""
        mode = 0o600 if self._also is None else 0o666
        listener, self._inode = await asyncio.to_thread(_listen, self._path, mode)
        await self.accept(listener)

    async def accept(self, listener: socket.socket) -> None:
        """Serve a socket that already listens. Unlike `start`, this needs no thread."""
        # The limit excludes the newline.
        self._server = await asyncio.start_unix_server(
            self._on_connect, sock=listener, limit=self._frame_max_bytes - 1
        )

    async def stop(self) -> None:
        """Stop accepting, finish the requests already read, and remove the socket."""
        if self._server is None:
            return
        self._server.close()
        for task in self._connections - self._busy:
            task.cancel()
        if self._connections:
            _, late = await asyncio.wait(set(self._connections), timeout=STOP_TIMEOUT_S)
            for task in late:
                task.cancel()
            await asyncio.gather(*late, return_exceptions=True)
        self._server = None
        await asyncio.to_thread(sockets.unlink_own, self._path, self._inode)

    def _on_connect(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.get_running_loop().create_task(self._serve(reader, writer))
        self._connections.add(task)
        task.add_done_callback(self._connections.discard)
        task.add_done_callback(self._busy.discard)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            try:
                self._check_peer(writer)
                frame = await self._dispatch(await self._read_request(reader))
            except CorralError as error:
                frame = _error_response(error)
            async with asyncio.timeout(self._read_timeout_s):
                writer.write(frame)
                await writer.drain()
                writer.close()
                await writer.wait_closed()
        except OSError, TimeoutError:
            pass  # the client disconnected, or is not reading the response
        finally:
            writer.transport.abort()

    async def _dispatch(self, request: Request) -> bytes:
        if task := asyncio.current_task():
            self._busy.add(task)
        op = request.get("op")
        handler = self._handlers.get(op) if isinstance(op, str) else None
        if handler is None:
            known = ", ".join(sorted(self._handlers))
            raise UsageError("no such command", hint=f"op is one of {known}")
        try:
            frame = _encode({"ok": True, **await handler(request)})
        except CorralError:
            raise
        except Exception as error:
            # The text of an unforeseen exception may quote content, so it is left out.
            self._log.error("control request failed", op=op, error=type(error).__name__)
            raise CorralError(f"{op} failed: {type(error).__name__}", hint="see the log") from error
        if len(frame) > self._frame_max_bytes:
            raise FrameError(
                f"the response is longer than {self._frame_max_bytes} bytes",
                hint="request fewer rows",
            )
        return frame

    def _check_peer(self, writer: asyncio.StreamWriter) -> None:
        """Raise an error if the user is not allowed, or if there are too many connections."""
        uid = sockets.credentials(writer.get_extra_info("socket")).uid
        if uid != self._also and not peer_allowed(uid, os.getuid()):
            self._log.warning("control peer denied", uid=uid)
            raise PeerDeniedError(
                f"user {uid} may not control this daemon", hint="run it as root or as its user"
            )
        if len(self._connections) > self._connections_max:
            raise UnavailableError(
                f"more than {self._connections_max} commands at once", hint="try again"
            )

    async def _read_request(self, reader: asyncio.StreamReader) -> dict[str, object]:
        try:
            async with asyncio.timeout(self._read_timeout_s):
                line = await reader.readuntil(b"\n")
        except TimeoutError:
            raise FrameError(f"no complete line within {self._read_timeout_s:g} s") from None
        except asyncio.LimitOverrunError:
            raise FrameError(f"a line is at most {self._frame_max_bytes} bytes") from None
        except asyncio.IncompleteReadError:
            raise FrameError("the connection ended within a line") from None
        return _json_object(line)


def peer_allowed(uid: int, own_uid: int) -> bool:
    """Whether a user may give commands: root, and the user that the daemon runs as."""
    return uid in {0, own_uid}


def ask(path: Path, request: Request, timeout_s: float = 10.0) -> dict[str, Any]:
    """Send a request to the control socket at `path`. Return the response's fields without `ok`.

    Raises UnavailableError if no daemon listens or responds within `timeout_s`. If the daemon
    refuses, raises its error with the same code, message and hint.
    """
    deadline = time.monotonic() + timeout_s
    with ExitStack() as stack:
        try:  # a sandbox may refuse even to create the socket
            connection = stack.enter_context(socket.socket(socket.AF_UNIX))
            connection.settimeout(timeout_s)
            connection.connect(os.fspath(path))
        except OSError as error:
            raise sandbox.explain(error, path) or _not_connected(error, path) from error
        try:
            # A server that refuses early may close mid-request. Still read its response.
            with suppress(BrokenPipeError, ConnectionResetError):
                connection.sendall(_encode(request))
            answer = _json_object(_read_line(connection, deadline))
        except (TimeoutError, OSError, FrameError) as error:
            problem = "closed the connection without a response"
            if isinstance(error, TimeoutError):
                problem = f"did not respond within {timeout_s:g} s"
            raise UnavailableError(
                f"the daemon at {path} {problem}",
                hint="the request may have been executed: check with 'cowboy status'",
            ) from error
    if answer.pop("ok", False) is True:
        return answer
    raise RemoteError(answer.get("error"))


def _not_connected(error: OSError, path: Path) -> UnavailableError:
    if isinstance(error, FileNotFoundError | ConnectionRefusedError):
        return UnavailableError(
            f"no daemon listens at {path}",
            hint="start 'cowboy run AGENT', or check COWBOY_RUNTIME_DIR",
        )
    if isinstance(error, PermissionError):
        return UnavailableError(
            f"no permission to use {path}", hint="run this as root or as the daemon's user"
        )
    return UnavailableError(f"cannot connect to {path}: {error}")


def _read_line(connection: socket.socket, deadline: float) -> bytes:
    data = bytearray()
    while not data.endswith(b"\n"):
        remaining_s = deadline - time.monotonic()
        if remaining_s <= 0:
            raise TimeoutError
        connection.settimeout(remaining_s)
        chunk = connection.recv(65_536)
        if not chunk or len(data) > FRAME_MAX_BYTES:
            raise FrameError("incomplete line")
        data += chunk
    return bytes(data)


def _json_object(line: bytes) -> dict[str, object]:
    try:
        value = json.loads(line)
    except ValueError, RecursionError:
        raise FrameError("a line must be JSON") from None
    if not isinstance(value, dict):
        raise FrameError("a line must be a JSON object")
    return value


def _error_response(error: CorralError) -> bytes:
    fields = {**error.as_dict(), "exit_code": 70 if error.code == "internal" else error.exit_code}
    return _encode({"ok": False, "error": fields})


def _encode(value: Mapping[str, object]) -> bytes:
    return json.dumps(dict(value), separators=(",", ":")).encode() + b"\n"


def _listen(path: Path, mode: int) -> tuple[socket.socket, int]:
    with suppress(OSError):  # listening reports the error
        path.parent.mkdir(mode=0o700)  # the runner may start later, or use another directory
    return sockets.listen(path, "runtime_dir", mode=mode)
