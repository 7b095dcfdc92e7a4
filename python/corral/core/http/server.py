"""Deadlines, a connection limit and a memory limit for the aiohttp servers.

When a limit is reached, the client that has been silent longest is dropped to make room. A stalled
client therefore never blocks one that makes progress. Requests being processed are never dropped.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from typing import Any, ClassVar, Final, cast

from aiohttp import StreamReader, web

from corral.core.errors import CorralError
from corral.core.http.error_log import wire_logger
from corral.core.http.limits import HttpLimits as HttpLimits  # noqa: PLC0414  re-exported

READ_BYTES: Final = 32 * 1024  # per system call; bounds the memory used by a burst of uploads
HEADERS_MAX_BYTES: Final = 32 * 1024  # aiohttp alone would buffer a megabyte per connection
UPLOAD_MIN_BYTES_PER_S: Final = 16 * 1024
_BUSY: Final = (
    b"HTTP/1.1 503 Service Unavailable\r\n"
    b"Retry-After: 1\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
)


class BodyError(CorralError):
    """An HTTP request's body was malformed, too slow or too large, or the server had no room.

    `status` is the HTTP status: 400, 408, 413 or 503.
    """

    code: ClassVar[str] = "body_refused"

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


@dataclass(eq=False, slots=True)
class _Upload:
    deadline: asyncio.Timeout
    max_bytes: int
    chunks: list[bytes] = field(default_factory=list)
    size: int = 0
    evicted: bool = False

    def check_size(self, size: int) -> None:
        if size > self.max_bytes:
            raise BodyError(413, f"request body is larger than {self.max_bytes} bytes")


class BodyReader:
    """Reads request bodies of up to `max_bytes` each, within one shared memory limit."""

    def __init__(self, max_bytes: int, limits: HttpLimits) -> None:
        self._max_bytes = max_bytes
        self._timeout_s = limits.body_timeout_s
        self._free_bytes = max(limits.memory_max_bytes, 2 * max_bytes)
        self._incomplete: dict[_Upload, None] = {}  # longest silence first

    @contextlib.asynccontextmanager
    async def read(
        self, request: web.BaseRequest, max_bytes: int | None = None
    ) -> AsyncIterator[bytes]:
        """Yield the body, which counts against the limit inside the block. Raises `BodyError`."""
        upload = _Upload(asyncio.timeout(self._timeout_s), max_bytes or self._max_bytes)
        upload.check_size(request.content_length or 0)
        try:
            yield await self._receive(request, upload)
        finally:
            self._release(upload)

    async def _receive(self, request: web.BaseRequest, upload: _Upload) -> bytes:
        try:
            if request.content.is_eof():  # all of it has arrived, so it needs no timer
                self._store(upload, request.content.read_nowait())
            if not request.content.at_eof():
                await self._wait_for_chunks(request.content, upload)
        except TimeoutError:
            if not upload.evicted:
                raise BodyError(408, f"request body timed out ({self._timeout_s:g} s)") from None
        except web.RequestPayloadError, ConnectionError:
            raise BodyError(400, "request body is incomplete or wrongly encoded") from None
        if upload.evicted:
            raise _no_memory()
        self._incomplete.pop(upload, None)
        body = b"".join(upload.chunks)
        upload.chunks.clear()
        return body

    async def _wait_for_chunks(self, content: StreamReader, upload: _Upload) -> None:
        clock = asyncio.get_running_loop().time
        started = clock()
        async with upload.deadline:
            async for chunk in content.iter_any():
                if upload.evicted or upload.deadline.expired():
                    raise TimeoutError
                self._store(upload, chunk)
                # A trickle of bytes must not extend the deadline for ever.
                earned = started + upload.size / UPLOAD_MIN_BYTES_PER_S
                upload.deadline.reschedule(min(clock(), earned) + self._timeout_s)

    def _store(self, upload: _Upload, chunk: bytes) -> None:
        """Buffer a chunk. If memory is short, evict the uploads that have been silent longest."""
        upload.check_size(upload.size + len(chunk))
        self._incomplete.pop(upload, None)
        while len(chunk) > self._free_bytes:
            if not self._incomplete:
                raise _no_memory()
            stalled = next(iter(self._incomplete))
            self._release(stalled)
            stalled.evicted = True
            if not stalled.deadline.expired():
                stalled.deadline.reschedule(0)  # wakes its reader, which responds with 503
        self._incomplete[upload] = None
        self._free_bytes -= len(chunk)
        upload.size += len(chunk)
        upload.chunks.append(chunk)

    def _release(self, upload: _Upload) -> None:
        self._incomplete.pop(upload, None)
        self._free_bytes += upload.size
        upload.size = 0
        upload.chunks.clear()


def _no_memory() -> BodyError:
    return BodyError(503, "too many uploads in progress; retry the request")


class LimitedRunner(web.AppRunner):
    """An `AppRunner` that enforces `limits`. It logs no request line, which may hold a token."""

    def __init__(
        self, app: web.Application, limits: HttpLimits, *, logger: str, **options: Any
    ) -> None:
        super().__init__(app, **options)
        self._limits = limits
        self._logger = logger

    async def _make_server(self) -> web.Server:
        return _Server(await super()._make_server(), self._limits, self._logger)


class _Server(web.Server):
    def __init__(self, plain: web.Server, limits: HttpLimits, logger: str) -> None:
        super().__init__(
            self._handle,
            request_factory=plain.request_factory,
            handler_cancellation=plain.handler_cancellation,
        )
        self._application = plain.request_handler
        self.limits = limits
        self.logger = wire_logger(logger)
        self.buffer = memoryview(bytearray(READ_BYTES))
        self.clients: dict[_Connection, None] = {}  # longest silence first
        self.unsent: dict[_Connection, int] = {}  # response bytes that a client has yet to read

    def __call__(self) -> web.RequestHandler:
        return _Connection(self)

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        connection = cast(_Connection, request.protocol)
        connection.serve(request)
        try:
            return await self._application(request)
        finally:
            connection.serve(None)

    def admit(self, connection: _Connection) -> bool:
        """Register a connection. At the limit, drop a silent client, or else return False."""
        if len(self.clients) >= self.limits.connections_max:
            stalled = next((client for client in self.clients if client.waits_for_client), None)
            if stalled is None:
                return False
            stalled.drop()
        self.clients[connection] = None
        return True

    def touch(self, connection: _Connection) -> None:
        """Move the connection to the end of `clients`, as the most recently active."""
        if connection in self.clients:
            self.clients[connection] = self.clients.pop(connection)


class _Connection(web.RequestHandler, asyncio.BufferedProtocol):
    def __init__(self, server: _Server) -> None:
        super().__init__(
            server,
            loop=asyncio.get_running_loop(),
            access_log=cast(Any, None),
            logger=server.logger,
            read_bufsize=READ_BYTES,
        )
        self._owner = server
        self._serving: web.BaseRequest | None = None
        self._header_timer: asyncio.TimerHandle | None = None
        self._write_timer: asyncio.TimerHandle | None = None
        self._body: StreamReader | None = None  # of the newest request
        self._header_bytes = 0

    @property
    def waits_for_client(self) -> bool:
        return self._serving is None or not self._serving.content.is_eof()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._wire = cast(asyncio.Transport, transport)
        super().connection_made(transport)
        if self._owner.admit(self):
            self._expect_headers()
        else:
            self._wire.write(_BUSY)
            self._wire.close()

    def connection_lost(self, exc: BaseException | None) -> None:
        self._unregister()
        super().connection_lost(exc)

    def get_buffer(self, _sizehint: int, /) -> memoryview:
        return self._owner.buffer

    def buffer_updated(self, nbytes: int) -> None:
        self._owner.touch(self)
        if self._serving is None:
            self._expect_headers()
        self.data_received(bytes(self._owner.buffer[:nbytes]))

    def data_received(self, data: bytes) -> None:
        """Count data that yields neither a request nor body bytes: headers and trailers."""
        before = self._parsed()
        super().data_received(data)
        if self._messages:
            _, self._body = self._messages[-1]
        if self._parsed() == before:
            self._header_bytes += len(data)
        else:
            self._header_bytes = 0
        if self._header_bytes > HEADERS_MAX_BYTES:
            self.drop()

    def _parsed(self) -> tuple[int, int]:
        """Return the parser's progress: the requests so far, and the newest one's body bytes."""
        return self._request_count, getattr(self._body, "total_bytes", 0)

    def pause_writing(self) -> None:
        super().pause_writing()
        unsent = self._owner.unsent
        while sum(unsent.values()) > self._owner.limits.memory_max_bytes:
            stalled = next(iter(unsent))
            stalled.drop()
        self._watch_writes()

    def resume_writing(self) -> None:
        self._unwatch_writes()
        super().resume_writing()

    def serve(self, request: web.BaseRequest | None) -> None:
        """Record the start of a request's handler, or with None its end."""
        self._serving = request
        self._owner.touch(self)
        if self._header_timer is not None:
            self._header_timer.cancel()
            self._header_timer = None

    def drop(self) -> None:
        self._unregister()
        self._wire.abort()

    def _expect_headers(self) -> None:
        if self._header_timer is None:
            timeout_s = self._owner.limits.header_timeout_s
            self._header_timer = asyncio.get_running_loop().call_later(timeout_s, self.drop)

    def _watch_writes(self) -> None:
        """Drop the client if it has read nothing since the previous check."""
        size = self._wire.get_write_buffer_size()
        previous_size = self._owner.unsent.pop(self, None)
        if previous_size is not None and size >= previous_size:
            self.drop()
            return
        self._owner.unsent[self] = size
        timeout_s = self._owner.limits.body_timeout_s
        self._write_timer = asyncio.get_running_loop().call_later(timeout_s, self._watch_writes)

    def _unwatch_writes(self) -> None:
        self._owner.unsent.pop(self, None)
        if self._write_timer is not None:
            self._write_timer.cancel()

    def _unregister(self) -> None:
        self._owner.clients.pop(self, None)
        self._unwatch_writes()
        self.serve(None)
