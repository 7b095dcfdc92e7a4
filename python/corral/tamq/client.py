"""Synchronous and asynchronous TAMQ clients. Each request uses its own connection.

    client = Client(Path("/run/user/1000/tamq/tamq.sock"))
    client.request({"op": "send", …})  ->  the response's fields, without `ok`

`UnavailableTamqError` is raised if TAMQ is not listening or does not respond in time. After a
timeout the outcome is unknown: repeat a send with the same key.
"""

import os
import socket
import time
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Final

from corral.core.system import sandbox
from corral.tamq import host_config
from corral.tamq.errors import InvalidRequestError, UnavailableTamqError
from corral.tamq.protocol import frames

TIMEOUT_S: Final = 10.0


class NoResponseError(UnavailableTamqError):
    """The request was sent and may have been carried out, but no valid response came."""


def default_socket() -> Path:
    """Return this user's socket path."""
    if override := os.environ.get("TAMQ_SOCKET"):
        return Path(override).absolute()
    configured = host_config.socket_of(host_config.own_name())
    return configured or host_config.runtime_dir() / "tamq.sock"


class Client:
    """The synchronous client."""

    def __init__(self, path: Path | None = None, timeout_s: float = TIMEOUT_S) -> None:
        self.path = path or default_socket()
        self.timeout_s = timeout_s

    def request(self, fields: Mapping[str, object]) -> dict[str, Any]:
        """Return the response's fields. Raise `TamqError` on a refusal or timeout."""
        frame = frames.encode({"protocol": frames.PROTOCOL, **fields})
        deadline = time.monotonic() + self.timeout_s
        with ExitStack() as stack:
            try:  # a sandbox may refuse even to create the socket
                connection = stack.enter_context(socket.socket(socket.AF_UNIX))
                connection.settimeout(self.timeout_s)
                connection.connect(os.fspath(self.path))
            except OSError as error:
                raise _connect_error(self.path, error) from error
            try:
                # A server that refuses early may close mid-request. Still read its response.
                with suppress(BrokenPipeError, ConnectionResetError):
                    connection.sendall(frame)
                line = _read_line(connection, deadline)
            except OSError as error:
                raise _no_response_error(self.path, self.timeout_s) from error
        return _parse_response(line, self.path, self.timeout_s)


class AsyncClient:
    """The asynchronous client."""

    def __init__(self, path: Path | None = None, timeout_s: float = TIMEOUT_S) -> None:
        self.path = path or default_socket()
        self.timeout_s = timeout_s

    async def request(self, fields: Mapping[str, object]) -> dict[str, Any]:
        """As `Client.request`."""
        import asyncio  # it would take a third of the time of `tamq ack`

        frame = frames.encode({"protocol": frames.PROTOCOL, **fields})
        try:
            async with asyncio.timeout(self.timeout_s):
                try:
                    reader, writer = await asyncio.open_unix_connection(
                        self.path, limit=frames.FRAME_MAX_BYTES
                    )
                except OSError as error:
                    raise _connect_error(self.path, error) from error
                try:
                    with suppress(BrokenPipeError, ConnectionResetError):
                        writer.write(frame)
                        await writer.drain()
                    line = await reader.readline()
                finally:
                    writer.close()
        except (OSError, ValueError) as error:  # TimeoutError is an OSError
            raise _no_response_error(self.path, self.timeout_s) from error
        return _parse_response(line, self.path, self.timeout_s)


def _read_line(connection: socket.socket, deadline: float) -> bytes:
    """Read a line. It lacks its newline if the server closed early or sent too much."""
    data = bytearray()
    while not data.endswith(b"\n") and len(data) <= frames.FRAME_MAX_BYTES:
        left_s = deadline - time.monotonic()
        if left_s <= 0:
            raise TimeoutError
        connection.settimeout(left_s)
        chunk = connection.recv(65_536)
        if not chunk:
            break
        data += chunk
    return bytes(data)


def _parse_response(line: bytes, path: Path, timeout_s: float) -> dict[str, Any]:
    if not line.endswith(b"\n"):
        raise _no_response_error(path, timeout_s)
    try:
        return frames.parse_response(line)
    except InvalidRequestError:
        try:
            frames.decode(line)
        except InvalidRequestError as garbled:  # not a refusal: the request may have succeeded
            raise _no_response_error(path, timeout_s) from garbled
        raise


def _connect_error(path: Path, error: OSError) -> UnavailableTamqError:
    if isinstance(error, FileNotFoundError | ConnectionRefusedError):
        return UnavailableTamqError(
            f"no TAMQ listens at {path}", hint="start it: tamq serve; or set TAMQ_SOCKET"
        )
    if blocked := sandbox.explain(error, path):
        return UnavailableTamqError(blocked.message, hint=blocked.hint)
    if isinstance(error, PermissionError):
        return UnavailableTamqError(
            f"no permission to use {path}", hint="it belongs to another user"
        )
    if error.errno is None:  # raised by Python itself: the path is too long
        return UnavailableTamqError(f"{path} cannot be a socket: {error}", hint="set TAMQ_SOCKET")
    return UnavailableTamqError(
        f"cannot connect to {path}: {error.strerror or error}",
        hint="check TAMQ_SOCKET, or run 'tamq doctor'",
    )


def _no_response_error(path: Path, timeout_s: float) -> UnavailableTamqError:
    return NoResponseError(
        f"TAMQ at {path} did not respond within {timeout_s:g} s",
        hint="the outcome is unknown: repeat the request with the same idempotency_key",
    )
