"""The HTTP server: JSON-RPC and event streams at `/a2a/AGENT/`, agent cards and health checks.

Each client has its own bearer token and sees only its own tasks. A request is committed before the
response starts, and a disconnect does not affect the task. Cards and health checks need a token
only on the network.
"""

import asyncio
import contextlib
import hashlib
import hmac
import json
import re
import socket
from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import replace
from email.utils import formatdate
from typing import Any, Final

from aiohttp import web
from aiohttp.typedefs import Handler

from corral.core import logs
from corral.core.errors import CorralError
from corral.core.http.server import BodyError, BodyReader, HttpLimits, LimitedRunner
from corral.core.text import without_control
from corral.core.wire import a2a
from corral.gateway import card, wire
from corral.gateway.addresses import SOCKET_URL
from corral.gateway.domain import ENDED, Send, Task
from corral.gateway.errors import (
    ContentTypeError,
    GatewayError,
    InvalidRequestError,
    ParseError,
    UnsupportedOperationError,
)
from corral.gateway.metrics import NO_METHOD, GatewayMetrics
from corral.gateway.network import NetworkListener
from corral.gateway.service import Gateway
from corral.gateway.store import Caller, Page, TaskFilter
from corral.gateway.wire import Call, Method

CARD_PATH: Final = ".well-known/agent-card.json"
USER_MAX_CHARS: Final = 512
SHUTDOWN_TIMEOUT_S: Final = 2.0  # for blocking calls; their tasks continue
KEEP_ALIVE_S: Final = 15.0
CARD_MAX_AGE_S: Final = 300
BRIEF_WAIT_S: Final = 0.25  # less than the shortest wait that a client can prefer
_PREFERS_WAIT: Final = re.compile(r'(?:^|,)\s*wait\s*=\s*"?0*[1-9]', re.IGNORECASE)

_log = logs.get(__name__)


class Server:
    """The HTTP handlers.

    `clients` maps names to bearer tokens and `agents` maps names to descriptions. `trouble`
    returns an error code for each failing publisher or reader.
    """

    def __init__(
        self,
        gateway: Gateway,
        *,
        agents: Mapping[str, str],
        clients: Mapping[str, str],
        base_url: str = SOCKET_URL,
        trouble: Callable[[], Mapping[str, str]] = dict,
        figures: GatewayMetrics | None = None,
        profiles: Mapping[str, card.Profile] | None = None,
        http_limits: HttpLimits | None = None,
        stream_repeats_reply: bool = False,
    ) -> None:
        self._gateway = gateway
        self._repeat_reply = stream_repeats_reply
        self._agents = dict(agents)
        self._clients = {name: _sha256(token.encode()) for name, token in clients.items()}
        self._base_url = base_url.rstrip("/")
        self._trouble = trouble
        self._metrics = figures
        self._profiles = dict(profiles or {})
        self._started = formatdate(usegmt=True)
        self.http_limits = http_limits or HttpLimits()
        request_max_bytes = gateway.limits.body_max_bytes + gateway.limits.attachments_max_bytes
        self._bodies = BodyReader(request_max_bytes, self.http_limits)

    def app(self) -> web.Application:
        app = web.Application()
        for path in ("/a2a/{agent}", "/a2a/{agent}/"):
            app.router.add_post(path, self._rpc)
        app.router.add_get(f"/a2a/{{agent}}/{CARD_PATH}", self._card)
        app.router.add_get("/healthz", _healthy)
        app.router.add_get("/readyz", self._readiness)
        app.router.add_post("/probe", self._probe)
        app.on_shutdown.append(self._end_waits)
        return app

    @web.middleware
    async def guard_network(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Refuse every request from the network that lacks a client's token."""
        authorization = request.headers.get("Authorization", "")
        if not _is_local(request) and self._authenticate(authorization) is None:
            return self._refuse_client()
        return await handler(request)

    def _refuse_client(self) -> web.Response:
        if self._metrics is not None:
            self._metrics.count_unauthorized()
        return web.Response(status=401, headers={"WWW-Authenticate": "Bearer"})

    def _choose_base_url(self, request: web.Request) -> str:
        """Behind a forwarded port or a tunnel, only the client knows the gateway's address."""
        if self._base_url != SOCKET_URL or _is_local(request) or "Host" not in request.headers:
            return self._base_url
        return f"{request.scheme}://{request.host}"

    async def _end_waits(self, _app: web.Application) -> None:
        self._gateway.end_late_waits()

    async def _probe(self, request: web.Request) -> web.StreamResponse:
        """Test the database for `doctor`. It writes to disk, so it needs a client's token."""
        if self._authenticate(request.headers.get("Authorization", "")) is None:
            return web.Response(status=401, headers={"WWW-Authenticate": "Bearer"})
        try:
            await self._gateway.probe()
        except CorralError as error:
            _log.error("test commit failed", code=error.code, error=str(error))
            return web.Response(status=503)
        return web.Response(status=204)

    async def _readiness(self, _request: web.Request) -> web.StreamResponse:
        problems = dict(self._trouble())
        return web.json_response(
            {"ready": not problems, "trouble": problems}, status=503 if problems else 200
        )

    async def _card(self, request: web.Request) -> web.StreamResponse:
        agent = request.match_info["agent"]
        if agent not in self._agents:
            return web.Response(status=404)
        document = card.build_card(
            agent,
            f"{self._choose_base_url(request)}/a2a/{agent}/",
            retention_s=self._gateway.limits.retention_s,
            description=self._agents[agent],
            profile=self._profiles.get(agent),
            wait_timeout_s=self._gateway.limits.task_timeout_s,
        )
        strict = _version(request).startswith("1.")
        body = json.dumps(card.without_old_fields(document) if strict else document)
        tag = _sha256(body.encode()).hex()[:32]
        headers = {
            "Cache-Control": f"max-age={CARD_MAX_AGE_S}",
            "ETag": f'"{tag}"',
            "Last-Modified": self._started,
            "Vary": a2a.VERSION_HEADER,
        }
        if any(etag.value in {tag, "*"} for etag in request.if_none_match or ()):
            return web.Response(status=304, headers=headers)
        return web.json_response(text=body, headers=headers)

    async def _rpc(self, request: web.Request) -> web.StreamResponse:
        agent = request.match_info["agent"]
        client = self._authenticate(request.headers.get("Authorization", ""))
        if client is None:
            return self._refuse_client()
        if agent not in self._agents:
            return web.Response(status=404)
        caller = Caller(client, agent, self._clients[client])
        envelope: wire.Envelope | None = None
        method = NO_METHOD
        try:
            async with self._bodies.read(request) as body:
                envelope = self._parse_envelope(request, body)
                call = self._parse_call(request, envelope, len(body))
                method = call.method.value
                del body  # the call has its own copy of the upload
                envelope.params.clear()
                if call.send is not None:
                    # The message gets no local, which would keep its upload during the response.
                    task_id = await self._gateway.accept_message(
                        caller, _message_from_request(request, call)
                    )
                    call = replace(call, send=None, task_id=task_id)
            response = await self._respond(request, caller, call)
        except BodyError as error:
            self._count_call(method, error.code)
            return web.Response(status=error.status, text=error.message)
        except GatewayError as error:
            self._count_call(method, error.code)
            return _error_response(envelope, error)
        except CorralError as error:
            self._count_call(method, error.code)
            _log.error("request failed", code=error.code, client=client, agent=agent)
            return _error_response(
                envelope, GatewayError("storage error; retry with the same message id")
            )
        self._count_call(method, "ok")
        return response

    def _count_call(self, method: str, result: str) -> None:
        if self._metrics is not None:
            self._metrics.count_call(method, result)

    def _parse_envelope(self, request: web.Request, body: bytes) -> wire.Envelope:
        if len(body) > self._gateway.limits.body_max_bytes:
            # The allowance for attachments must not admit millions of JSON values: they cost more.
            values_max = sum(body.count(mark) for mark in b",[{")
            self._check_size(2 * values_max)  # a value and its separator take at least two bytes
        try:
            return wire.parse_envelope(body)
        except ParseError:
            self._check_size(len(body))
            if request.content_type.endswith(("json", "octet-stream", "form-urlencoded")):
                raise  # the last two are the defaults of HTTP tools, and state no format
            raise ContentTypeError("the body must be JSON (application/json)") from None

    def _parse_call(self, request: web.Request, envelope: wire.Envelope, size: int) -> Call:
        call = wire.parse_call(envelope, _version(request), self._gateway.limits)
        if call.send and call.send.attachments:  # they have their own limit
            size = len(call.send.text.encode())
        self._check_size(size)
        return call

    def _check_size(self, size: int) -> None:
        limit = self._gateway.limits.body_max_bytes
        if size > limit:
            raise BodyError(413, f"request too large ({limit} bytes, GATEWAY_BODY_MAX_BYTES)")

    async def _respond(
        self, request: web.Request, caller: Caller, call: Call
    ) -> web.StreamResponse:
        if call.method in {Method.STREAM, Method.SUBSCRIBE}:
            return await self._respond_streaming(request, caller, call)
        if call.method is Method.SEND and call.wait:
            return await self._respond_blocking(request, caller, call)
        result = await self._result(caller, call, waits_briefly=_prefers_wait(request))
        return web.json_response(result, headers=_extension_headers(request))

    async def _result(
        self, caller: Caller, call: Call, *, waits_briefly: bool = False
    ) -> dict[str, Any]:
        match call.method:
            case Method.LIST if call.listing is not None:
                return wire.build_result(call.request_id, await self._list(caller, call.listing))
            case Method.SEND if call.wait:
                task = await self._gateway.wait_until_resting(caller, call.task_id)
            case Method.SEND if waits_briefly:
                task = await self._gateway.wait_until_resting(caller, call.task_id, BRIEF_WAIT_S)
            case Method.CANCEL:
                task = await self._gateway.cancel(caller, call.task_id)
            case _:
                task = await self._gateway.get(caller, call.task_id)
        self._gateway.mark_read(task)
        if call.method is Method.SEND:
            return wire.build_result(call.request_id, wire.build_send_result(task, call))
        return wire.build_result(
            call.request_id, wire.build_task(task, old=call.old, history=call.history)
        )

    async def _list(self, caller: Caller, listing: wire.Listing) -> dict[str, Any]:
        if listing.late_after is not None:
            tasks = await self._gateway.list_late(
                caller,
                listing.late_after,
                listing.count,
                listing.wait_s,
                with_labels=listing.with_labels,
            )
            return wire.build_late_page(tasks, listing)
        filters = TaskFilter(
            count=listing.count,
            before=int(listing.token or 0),
            context_id=listing.context_id,
            state=listing.state,
            since_ms=listing.since_ms,
            attachments=listing.artifacts,
        )
        if listing.impossible:
            page = Page(tasks=(), next_token="", total=0)
        else:
            page = await self._gateway.page(caller, filters)
        for task in page.tasks:
            # A result counts as read only if the listing leaves out none of its files.
            has_files = any(message.attachments != b"" for message in task.messages)
            if listing.artifacts or not has_files:
                self._gateway.mark_read(task)
        return {
            "tasks": [
                wire.build_task(
                    task, old=False, history=listing.history, artifacts=listing.artifacts
                )
                for task in page.tasks
            ],
            "nextPageToken": page.next_token,
            "pageSize": listing.count,
            "totalSize": page.total,
        }

    async def _respond_blocking(
        self, request: web.Request, caller: Caller, call: Call
    ) -> web.StreamResponse:
        """Serve a blocking SendMessage. Its keep-alives are white space before the JSON."""
        # This response is used only if a keep-alive has started it.
        slow = web.StreamResponse(headers=_extension_headers(request))
        slow.content_type = "application/json"
        try:
            async with _keep_alive(request, slow, b"\n"):
                result = await self._result(caller, call)
        except CorralError as error:
            if not slow.prepared:
                raise
            result = _interruption_error(call, error)
        if not slow.prepared:
            return web.json_response(result, headers=_extension_headers(request))
        await slow.write_eof(json.dumps(result).encode())
        return slow

    async def _respond_streaming(
        self, request: web.Request, caller: Caller, call: Call
    ) -> web.StreamResponse:
        """Send server-sent events until the task finishes or asks a question."""
        if call.method is Method.SUBSCRIBE:
            state = (await self._gateway.get(caller, call.task_id)).state
            if state in ENDED and not call.old:  # required since 1.0
                raise UnsupportedOperationError(f"the task is {state}; use GetTask to read it")
        response = web.StreamResponse(
            headers={
                "Content-Type": "text/event-stream",
                "Cache-Control": "no-store",
                "X-Accel-Buffering": "no",
                **_extension_headers(request),
            }
        )
        await response.prepare(request)
        try:
            async with _keep_alive(request, response, b": keep-alive\n\n"):
                await self._send_events(response, caller, call)
        except CorralError as error:
            await _send_event(response, _interruption_error(call, error))
        await response.write_eof()
        return response

    async def _send_events(self, response: web.StreamResponse, caller: Caller, call: Call) -> None:
        past_question = call.method is Method.SUBSCRIBE and not call.old
        changes = self._gateway.follow(caller, call.task_id, past_question)
        async with contextlib.aclosing(changes) as tasks:
            before: Task | None = None
            async for task in tasks:
                for event in wire.build_events(before, task, call, repeat_reply=self._repeat_reply):
                    await _send_event(response, wire.build_result(call.request_id, event))
                self._gateway.mark_read(task)
                before = task

    def _authenticate(self, authorization: str) -> str | None:
        """Return the token's client. Comparing every hash keeps the timing constant."""
        scheme, _, token = authorization.partition(" ")
        digest = _sha256(token.strip().encode("utf-8", "surrogateescape"))
        client = None
        for name, expected in self._clients.items():
            if hmac.compare_digest(digest, expected):
                client = name
        return client if scheme.lower() == "bearer" else None


def _is_local(request: web.Request) -> bool:
    return getattr(request.get_extra_info("socket"), "family", None) == socket.AF_UNIX


def _version(request: web.Request) -> str:
    return request.headers.get(a2a.VERSION_HEADER) or request.query.get(a2a.VERSION_HEADER, "")


def _sha256(token: bytes) -> bytes:
    return hashlib.sha256(token).digest()


async def _healthy(_request: web.Request) -> web.StreamResponse:
    return web.json_response({"healthy": True})


@contextlib.asynccontextmanager
async def _keep_alive(
    request: web.Request, response: web.StreamResponse, filler: bytes
) -> AsyncIterator[None]:
    """Write `filler` periodically. Proxies and Node's fetch close a silent connection."""

    async def write() -> None:
        with contextlib.suppress(ConnectionError):
            while True:
                await asyncio.sleep(KEEP_ALIVE_S)
                await response.prepare(request)
                await response.write(filler)

    writer = asyncio.create_task(write())
    try:
        yield
    finally:
        writer.cancel()


def _interruption_error(call: Call, error: CorralError) -> dict[str, Any]:
    _log.error("response interrupted", code=error.code, task_id=call.task_id)
    return wire.build_error(
        call.request_id, GatewayError("could not read the task; retry the request")
    )


async def _send_event(response: web.StreamResponse, value: dict[str, Any]) -> None:
    await response.write(f"data: {json.dumps(value)}\n\n".encode())


def _error_response(envelope: wire.Envelope | None, error: GatewayError) -> web.Response:
    """Build an error response: JSON, or a server-sent event if the client expects one."""
    body = json.dumps(wire.build_error(envelope.request_id if envelope else None, error))
    if envelope is not None and envelope.wants_events:
        return web.Response(text=f"data: {body}\n\n", content_type="text/event-stream")
    return web.Response(text=body, content_type="application/json")


def _extension_headers(request: web.Request) -> dict[str, str]:
    """Build the header that confirms the idempotency extension, if the client requested it."""
    for name in a2a.EXTENSION_HEADERS:
        named = ",".join(request.headers.getall(name, ())).split(",")
        if a2a.IDEMPOTENT_URI in {uri.strip() for uri in named}:
            return {name: a2a.IDEMPOTENT_URI}
    return {}


def _prefers_wait(request: web.Request) -> bool:
    """Whether the client would rather wait briefly than poll for a quick result."""
    preferences = request.headers.getall(a2a.PREFER_HEADER, ())
    return any(_PREFERS_WAIT.search(preference) for preference in preferences)


def _message_from_request(request: web.Request, call: Call) -> Send:
    """Add the user and trace context from the request headers to the message."""
    if call.send is None:
        raise InvalidRequestError("there is no message")
    trace = request.headers.get("traceparent", "")
    return replace(
        call.send,
        user=without_control(request.headers.get(a2a.USER_HEADER, ""))[:USER_MAX_CHARS],
        traceparent=trace if a2a.TRACEPARENT.match(trace) else "",
    )


@contextlib.asynccontextmanager
async def listening(
    server: Server, listener: socket.socket, remote: NetworkListener | None = None
) -> AsyncIterator[None]:
    """Serve on a bound socket. A handler is cancelled when its client disconnects."""
    app = server.app()
    if remote:
        app.middlewares.append(server.guard_network)
    runner = LimitedRunner(
        app,
        server.http_limits,
        logger="corral.gateway.wire",
        handler_cancellation=True,
        shutdown_timeout=SHUTDOWN_TIMEOUT_S,
    )
    await runner.setup()
    try:
        await web.SockSite(runner, listener).start()
        async with contextlib.AsyncExitStack() as stack:
            if remote and runner.server:
                await stack.enter_async_context(remote.accepting(runner.server))
            yield
    finally:
        await runner.cleanup()
