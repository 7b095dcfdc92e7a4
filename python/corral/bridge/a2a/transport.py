"""HTTP over TCP and Unix sockets that records whether a request was possibly sent.

aiohttp signals before it writes the first header byte; without that signal, nothing was sent.
A request with side effects (`fresh`) gets a new connection, because a reused one can be closed by
the server just as the request starts, which would leave the outcome unknown.

Redirects, cookies, proxies from the environment and compression are all off.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from types import SimpleNamespace
from typing import Final

import aiohttp
from aiohttp import ClientTimeout, TraceConfig

from corral.bridge.a2a.target import Address
from corral.core import logs
from corral.core.http.client import VerifiedRequest

CONNECTIONS_MAX: Final = 100
HEADERS_MAX_BYTES: Final = 8190  # of each line
EVENT_MAX_BYTES: Final = 256 * 1024  # of a stream event; the rest is discarded
STREAM_IDLE_S: Final = 300.0

_log = logs.get(__name__)


@dataclass(frozen=True, slots=True)
class Response:
    """A complete HTTP response."""

    status: int
    body: bytes


@dataclass(frozen=True, slots=True)
class NoResponse:
    """A call without a complete response. `left` means that the request was possibly sent."""

    code: str
    left: bool


@dataclass(frozen=True, slots=True)
class CallLimits:
    """The timeouts and size limit of one call."""

    connect_s: float  # includes waiting for a free connection
    total_s: float
    answer_max_bytes: int
    long_poll: bool = False  # outside the connection limit, so that it never delays another call


class Transport:
    """The connections of one process. Belongs to one event loop; `close` when done."""

    def __init__(self, *, connections_max: int = CONNECTIONS_MAX) -> None:
        self._connections_max = connections_max
        self._sessions: dict[tuple[str | None, bool, int], aiohttp.ClientSession] = {}

    async def close(self) -> None:
        """Close all connections. Calls in progress get no response."""
        sessions = list(self._sessions.values())
        self._sessions = {}
        for session in sessions:
            await session.close()

    async def call(
        self,
        method: str,
        address: Address,
        *,
        headers: dict[str, str],
        limits: CallLimits,
        body: bytes | None = None,
        fresh: bool = False,
    ) -> Response | NoResponse:
        """Make one request. Raises only on cancellation."""
        progress = SimpleNamespace(sent=False)
        try:
            session = self._session(address.socket, fresh, limited=not limits.long_poll)
            async with session.request(
                method,
                address.url,
                data=body,
                headers=headers,
                timeout=ClientTimeout(total=limits.total_s, connect=limits.connect_s),
                allow_redirects=False,
                ssl=_choose_verification(address.fingerprint),
                trace_request_ctx=progress,
            ) as response:
                if response.headers.get("Content-Encoding", "identity").lower() != "identity":
                    return NoResponse("a2a_answer_encoded", progress.sent)
                content = await _read_body(response, limits.answer_max_bytes)
                if content is None:
                    return NoResponse("a2a_answer_too_large", progress.sent)
                return Response(response.status, content)
        except Exception as error:  # for any error, `progress` shows if it was possibly sent
            code = classify_exception(error)
            if code == "a2a_fault":
                _log.warning("unexpected error in an A2A request", kind=type(error).__name__)
            return NoResponse(code, progress.sent)

    async def stream(
        self,
        address: Address,
        headers: dict[str, str],
        body: bytes,
        connect_s: float,
        event: Callable[[bytes], None],
    ) -> None:
        """POST, and pass the data of each server-sent event to `event`. Any failure returns."""
        try:
            # A separate pool, so that open streams never delay calls. A job has at most one.
            session = self._session(address.socket, fresh=True, limited=False)
            async with session.post(
                address.url,
                data=body,
                headers=headers,
                timeout=ClientTimeout(connect=connect_s, sock_read=STREAM_IDLE_S),
                allow_redirects=False,
                ssl=_choose_verification(address.fingerprint),
                trace_request_ctx=SimpleNamespace(),
            ) as response:
                if response.status == 200 and response.content_type == "text/event-stream":
                    await _read_events(response, event)
        except Exception as error:  # polling continues without the stream
            _log.debug("task subscription failed", code=classify_exception(error))

    def _session(
        self, socket: str | None, fresh: bool, *, limited: bool = True
    ) -> aiohttp.ClientSession:
        limit = self._connections_max if limited else 0
        key = (socket, fresh, limit)
        if key not in self._sessions:
            self._sessions[key] = _new_session(socket, fresh, limit)
        return self._sessions[key]


@cache  # aiohttp reuses a connection only for the same object
def _choose_verification(fingerprint: bytes | None) -> aiohttp.Fingerprint | bool:
    """Accept only the pinned certificate, or else any that a trusted authority has issued."""
    return aiohttp.Fingerprint(fingerprint) if fingerprint else True


async def _read_events(response: aiohttp.ClientResponse, event: Callable[[bytes], None]) -> None:
    """Pass on the data of each server-sent event. An empty line ends an event."""
    unfinished = b""  # the start of the next line
    data = b""
    async for chunk in response.content.iter_any():
        *lines, unfinished = (unfinished + chunk).split(b"\n")
        unfinished = unfinished[:EVENT_MAX_BYTES]
        for line in lines:
            if line.startswith(b"data:"):
                data += line.removeprefix(b"data:")[: EVENT_MAX_BYTES - len(data)]
            elif data and not line.strip():
                event(data)
                data = b""


def _new_session(socket: str | None, fresh: bool, limit: int) -> aiohttp.ClientSession:
    connector: aiohttp.BaseConnector
    if socket is None:
        connector = aiohttp.TCPConnector(limit=limit, force_close=fresh)
    else:
        connector = aiohttp.UnixConnector(socket, limit=limit, force_close=fresh)
    trace = TraceConfig()
    trace.on_request_headers_sent.append(_mark_sent)
    return aiohttp.ClientSession(
        connector=connector,
        request_class=VerifiedRequest,
        cookie_jar=aiohttp.DummyCookieJar(),
        trace_configs=[trace],
        auto_decompress=False,
        trust_env=False,
        max_line_size=HEADERS_MAX_BYTES,
        max_field_size=HEADERS_MAX_BYTES,
        headers={"Accept-Encoding": "identity", "User-Agent": "corral-bridge"},
    )


async def _mark_sent(_session: object, context: SimpleNamespace, _params: object) -> None:
    context.trace_request_ctx.sent = True


async def _read_body(response: aiohttp.ClientResponse, max_bytes: int) -> bytes | None:
    """Read the body. Stop and return None once it exceeds the limit."""
    parts = []
    size = 0
    async for part in response.content.iter_any():
        size += len(part)
        if size > max_bytes:
            response.close()
            return None
        parts.append(part)
    return b"".join(parts)


def classify_exception(error: Exception) -> str:
    """Map an aiohttp or system exception to a stable error code."""
    match error:
        case aiohttp.ConnectionTimeoutError():
            return "a2a_connect_timeout"
        case TimeoutError():
            return "a2a_timeout"
        case aiohttp.ClientConnectorDNSError():
            return "a2a_dns"
        case aiohttp.ClientSSLError() | aiohttp.ServerFingerprintMismatch():
            return "a2a_tls"
        case aiohttp.ClientConnectorError():
            return "a2a_connect"
        case aiohttp.ClientPayloadError() | aiohttp.ServerConnectionError() | OSError():
            return "a2a_disconnected"
        case aiohttp.ClientResponseError():
            return "a2a_bad_http"
    return "a2a_fault"
