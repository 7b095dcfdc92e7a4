"""Forward HTTP requests: to a model's API with the real key, or in plain to an allowed host."""

import contextlib
import re
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from functools import partial
from http import HTTPStatus
from typing import Final
from urllib.parse import unquote

import aiohttp
from aiohttp import web
from yarl import URL

from corral.core.failures.waits import parse_retry_after
from corral.core.http import client
from corral.core.http.proxies import find_proxy
from corral.runner.network.api_errors import ApiErrorLog
from corral.runner.network.counting.counter import Call, CallRefusedError, Counter
from corral.runner.network.counting.requests import ModelRequest
from corral.runner.network.hosts import Host, parse_url
from corral.runner.network.placeholders import hide_copies, restore_secrets
from corral.runner.network.policy import Policy, ProxyError
from corral.runner.network.spec import MeterSpec, Route
from corral.runner.network.tunnels import CONNECT_TIMEOUT_S, NEXT_ADDRESS_S
from corral.runner.protocol.forge_route import ForgeRoute

ERROR_MAX_BYTES: Final = 1024 * 1024
BODY_MAX_BYTES: Final = 64 * 1024 * 1024  # of a request that is read before it is sent
HEADER_MAX_BYTES: Final = 16 * 1024
API_METHODS: Final = ("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE")  # TRACE echoes the key
_HOP_HEADER: Final = re.compile(
    r"connection|keep-alive|proxy-.*|te|trailer|transfer-encoding|upgrade|expect|host",
    re.IGNORECASE,
)
# With its own credential, an agent could store data in somebody else's account.
_CREDENTIAL_HEADER: Final = re.compile(
    r"authorization|cookie|.*api[-_]?key|x-goog-(user-project|iam-.*)|x-(http-)?method.*",
    re.IGNORECASE,
)
_CREDENTIAL_PARAMETER: Final = re.compile(
    r"\$?(key|api[-_]?key|(access|oauth|bearer)_token|userproject|httpheaders)", re.IGNORECASE
)

Handler = Callable[[web.BaseRequest], Awaitable[web.StreamResponse]]
ForgeHandler = Callable[
    [ForgeRoute, aiohttp.ClientSession, web.BaseRequest], Awaitable[web.StreamResponse]
]
Headers = list[tuple[str, str]]
Body = AsyncIterator[bytes] | None


class Forwarder:
    """It follows no redirect, and keeps no cookie."""

    def __init__(self, policy: Policy, api_errors: str, meter: MeterSpec | None) -> None:
        self._counter = Counter(meter) if meter else None
        self._errors = ApiErrorLog(api_errors)
        self._policy = policy
        self._http = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=0),
            request_class=client.VerifiedRequest,
            cookie_jar=aiohttp.DummyCookieJar(),
            skip_auto_headers=("Accept", "Accept-Encoding", "Content-Type", "User-Agent"),
        )

    def create_protocol(self, routes: Sequence[Route]) -> web.RequestHandler:
        """Serve one connection to the port of these routes, or without any, to the proxy's."""
        return _create_protocol(partial(self._handle, routes))

    def create_forge_protocol(self, serve: ForgeHandler, route: ForgeRoute) -> web.RequestHandler:
        return _create_protocol(partial(serve, route, self._http))

    async def _handle(
        self, routes: Sequence[Route], request: web.BaseRequest
    ) -> web.StreamResponse:
        try:
            if routes:
                return await self._call_api(_choose_routes(routes, request), request)
            return await self._fetch_plain(request)
        except ProxyError as error:
            return web.Response(status=error.status, reason=str(error), text=f"{error}\n")
        except CallRefusedError as error:
            return _refuse_call(str(error))
        except (aiohttp.ClientError, OSError, ValueError) as error:
            if routes:
                self._errors.record_error(HTTPStatus.BAD_GATEWAY)
            cause = client.find_cause(error)
            text = f"{cause.text} ({cause.code})" if cause else "the server is unreachable"
            return web.Response(status=HTTPStatus.BAD_GATEWAY, text=f"Corral's proxy: {text}\n")

    async def _call_api(
        self, routes: Sequence[Route], request: web.BaseRequest
    ) -> web.StreamResponse:
        body = _open_body(request)
        call = None
        if self._counter is not None:
            body, described = await _read_request(request)
            call = await self._counter.open_call(described, routes[0]["origin"] + routes[0]["path"])
        if call is None:
            return await self._relay_call(routes, request, body)
        with contextlib.closing(call):
            try:
                return await self._relay_call(routes, request, body, call)
            except aiohttp.ClientError, OSError, ValueError:
                if request.transport:  # otherwise the agent has hung up, which is never free
                    call.fail()
                raise

    async def _relay_call(
        self,
        routes: Sequence[Route],
        request: web.BaseRequest,
        body: Body,
        call: Call | None = None,
    ) -> web.StreamResponse:
        route = routes[0]
        secrets = _list_secrets(route)
        headers = _replace_credentials(routes, _copy_headers(request.headers, "accept-encoding"))
        path, _, query = request.raw_path.partition("?")
        parameters = [
            parameter
            for parameter in re.split("[&;]", query)
            if not _CREDENTIAL_PARAMETER.fullmatch(unquote(parameter.partition("=")[0]))
        ]
        url = f"{route['origin']}{path}?{'&'.join(parameters)}".removesuffix("?")
        proxy = find_proxy(route["origin"])
        async with await self._send(request, url, headers, body, proxy, decodes=True) as response:
            copied = _copy_headers(response.headers, "content-encoding", "content-length")
            headers = [(name, hide_copies(value, secrets)) for name, value in copied]
            if response.status < HTTPStatus.MULTIPLE_CHOICES:
                self._errors.record_success()
                return await _stream(request, response, headers, call)
            if call is not None:
                call.fail()
            self._record_error(response)
            # Some servers quote a key that they reject.
            text = hide_copies((await _read_error(response)).decode("latin-1"), secrets)
            return web.Response(
                status=response.status, headers=headers, body=text.encode("latin-1")
            )

    def _record_error(self, response: aiohttp.ClientResponse) -> None:
        headers = response.headers
        wait_s = parse_retry_after(headers.get("Retry-After", ""), headers.get("Date", ""))
        self._errors.record_error(response.status, time.time() + wait_s if wait_s > 0 else 0)

    async def _fetch_plain(self, request: web.BaseRequest) -> web.StreamResponse:
        target = request.raw_path
        if not target.startswith("http://"):
            raise ProxyError(HTTPStatus.BAD_REQUEST, "Expected CONNECT or an http:// URL")
        host, addresses, proxy = await self._policy.admit(parse_url(target), "http")
        headers = [*_copy_headers(request.headers), ("Host", host.authority.removesuffix(":80"))]
        path = URL(target, encoded=True).raw_path_qs
        body = _open_body(request)
        for name in [host.name] if proxy else addresses:
            url = f"http://{Host(name, host.port).authority}{path}"
            wait_s = CONNECT_TIMEOUT_S if proxy or name == addresses[-1] else NEXT_ADDRESS_S
            # After these errors, nothing was sent.
            with contextlib.suppress(aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError):
                response = await self._send(request, url, headers, body, proxy, connect_s=wait_s)
                async with response:
                    return await _stream(request, response, _copy_headers(response.headers))
        raise ProxyError(HTTPStatus.BAD_GATEWAY, "Host unreachable")

    async def _send(
        self,
        request: web.BaseRequest,
        url: str,
        headers: Headers,
        body: Body,
        proxy: str | None,
        *,
        decodes: bool = False,
        connect_s: float = CONNECT_TIMEOUT_S,
    ) -> aiohttp.ClientResponse:
        return await self._http.request(
            request.method,
            URL(url, encoded=True),
            headers=headers,
            data=body,
            proxy=proxy,
            timeout=aiohttp.ClientTimeout(connect=connect_s),
            allow_redirects=False,
            auto_decompress=decodes,
        )


def _create_protocol(handler: Handler) -> web.RequestHandler:
    server = web.Server(
        handler,
        handler_cancellation=True,  # a model stops when its client has left
        auto_decompress=False,
        access_log=None,
        max_field_size=HEADER_MAX_BYTES,
    )
    return server()


def _open_body(request: web.BaseRequest) -> Body:
    if request.transport and request.headers.get("Expect", "").lower() == "100-continue":
        request.transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")
    return request.content.iter_any() if request.body_exists else None


async def _read_request(request: web.BaseRequest) -> tuple[Body, ModelRequest]:
    """Return the body to send, and what the counter needs to know of the request."""
    path = request.raw_path.partition("?")[0]
    chunks = []
    size = 0
    async for chunk in request.content.iter_any():
        chunks.append(chunk)
        size += len(chunk)
        if size > BODY_MAX_BYTES:
            return _chain(chunks, request), ModelRequest(request.method, path, None, size)
    body = b"".join(chunks)
    is_plain = set(request.headers.getall("Content-Encoding", ())) <= {"identity"}
    described = ModelRequest(request.method, path, body if is_plain else None, size)
    return _chain([body], request) if request.body_exists else None, described


async def _chain(chunks: Sequence[bytes], request: web.BaseRequest) -> AsyncIterator[bytes]:
    for chunk in chunks:
        yield chunk
    async for chunk in request.content.iter_any():
        yield chunk


def _refuse_call(reason: str) -> web.Response:
    """Agents retry a 429 for minutes. All protocols' clients find the text in this body."""
    status = HTTPStatus.PAYMENT_REQUIRED
    error = {"type": "billing_error", "code": status.value, "message": f"Corral's proxy: {reason}"}
    body = {"type": "error", "error": error}
    return web.json_response(body, status=status, headers={"x-should-retry": "false"})


def _choose_routes(routes: Sequence[Route], request: web.BaseRequest) -> list[Route]:
    """Several keys can share a server. The one whose placeholder the client sends comes first."""
    if request.headers.get("Upgrade", "").lower() == "websocket":
        raise ProxyError(HTTPStatus.UPGRADE_REQUIRED)  # Codex then uses plain requests
    path = request.raw_path.partition("?")[0]
    below = [route for route in routes if f"{path}/".startswith(f"{route['path']}/")]
    may_climb = ".." in re.split(r"[/\\;]", unquote(unquote(path)))
    if request.method not in API_METHODS or may_climb or not below:
        raise ProxyError(HTTPStatus.FORBIDDEN, "Method or path outside the API")
    sent = {value.removeprefix("Bearer ") for value in request.headers.values()}
    return sorted(below, key=lambda route: route["placeholder"] not in sent)


def _replace_credentials(routes: Sequence[Route], sent: Headers) -> Headers:
    """A placeholder becomes its secret only if that gives exactly one of the operator's headers."""
    known = set()
    for route in routes:
        for name, value in (_format_key(route), *route.get("extra_headers", ())):
            known.add((name.lower(), value))
    secrets = _list_secrets(routes[0])
    headers = []
    for name, value in sent:
        restored = restore_secrets(value, secrets)
        if (name.lower(), restored) in known:
            headers.append((name, restored))
        elif not _CREDENTIAL_HEADER.fullmatch(name):
            headers.append((name, value))
    if routes[0]["header"].lower() not in {name.lower() for name, _ in headers}:
        headers.append(_format_key(routes[0]))
    return headers


def _format_key(route: Route) -> tuple[str, str]:
    scheme = "Bearer " if route["header"] == "Authorization" else ""
    return route["header"], scheme + route["key"]


def _list_secrets(route: Route) -> dict[str, str]:
    return {route["placeholder"]: route["key"], **route.get("secrets", {})}


def _copy_headers(headers: Mapping[str, str], *omitted: str) -> Headers:
    return [
        (name, value)
        for name, value in headers.items()
        if not _HOP_HEADER.fullmatch(name) and name.lower() not in omitted
    ]


async def _read_error(response: aiohttp.ClientResponse) -> bytes:
    body = b""
    async for chunk in response.content.iter_any():
        body += chunk
        if len(body) > ERROR_MAX_BYTES:
            return b""
    return body


async def _stream(
    request: web.BaseRequest,
    response: aiohttp.ClientResponse,
    headers: Headers,
    call: Call | None = None,
) -> web.StreamResponse:
    stream = web.StreamResponse(status=response.status, headers=headers)
    try:
        await stream.prepare(request)
        async for chunk in response.content.iter_any():
            if call is not None:
                call.observe(chunk)
            await stream.write(chunk)
            if call is not None:
                call.record_progress()
        if call is not None:
            call.finish()
    except aiohttp.ClientError, OSError:
        if request.transport:  # a response that was cut must not look complete
            request.transport.close()
    return stream
