"""The web server of `corral console`: one page, and the JSON that it shows. It only reads.

The token is required for every request. The Host check keeps a web page that resolves its own name
to 127.0.0.1 from reaching the server at all.
"""

import asyncio
import contextlib
import hmac
import os
import re
import secrets
import signal
import socket
import time
from collections.abc import Awaitable, Callable, Sequence
from importlib import resources
from pathlib import Path
from typing import Any, Final

from aiohttp import web
from aiohttp.typedefs import Handler

from corral.core.clock import wall_ms
from corral.core.errors import UnavailableError, UsageError
from corral.core.http.server import HttpLimits, LimitedRunner
from corral.overview import dismissals, tracing
from corral.overview.filters import parse_filters
from corral.overview.lines import lines_of
from corral.overview.messages import Messages
from corral.overview.readers import Readers
from corral.overview.timeline import build_timeline, identify_request
from corral.programs import Question

LOOPBACK: Final = "127.0.0.1"
# With any port, because SSH may forward another one.
HOST: Final = re.compile(r"(127\.0\.0\.1|localhost|\[::1\])(:[0-9]{1,5})?")
FILES: Final = {
    "/": ("index.html", "text/html"),
    "/console.css": ("console.css", "text/css"),
    "/console.js": ("console.js", "text/javascript"),
}
HEADERS: Final = {
    "Cache-Control": "no-store",
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; "
    "connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; "
    "frame-ancestors 'none'",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}
# The length of a bucket in milliseconds, and their number.
SPANS: Final = {"1h": (120_000, 30), "24h": (3_600_000, 24)}
# A result is reused for this many times as long as it took, up to the limit.
KEPT_FACTOR: Final = 20
KEPT_MAX_S: Final = 15.0
STATUS_KEPT_MAX_S: Final = 1.0  # the page must show a fault within 15 s
TABLE_ROWS: Final = 20
TABLES: Final = {
    "schedules": ("schedules", "list", "--limit", str(TABLE_ROWS + 1)),
    "webhooks": ("webhooks",),
    "budgets": ("budgets",),
}
ID_MAX_CHARS: Final = 512
IDLE_S: Final = 300.0
CONNECTIONS_MAX: Final = 64

Json = dict[str, Any]


class Console:
    """The routes. `token` must be safe in a URL. `directories` are those of a `corral up`."""

    def __init__(self, readers: Readers, token: str, directories: Sequence[Path]) -> None:
        self._readers = readers
        self._directories = directories
        self._messages = Messages(readers, dismissals.locate_file(directories, readers.variables))
        self._token = token
        self._used_at_s = time.monotonic()
        self._kept: dict[str, tuple[float, Json]] = {}
        folder = resources.files("corral.overview").joinpath("static")
        self._files = {
            path: folder.joinpath(name).read_text(encoding="utf-8").replace("=TOKEN", f"={token}")
            for path, (name, _) in FILES.items()
        }

    def build_app(self) -> web.Application:
        app = web.Application(middlewares=[self._guard])
        for path in FILES:
            app.router.add_get(path, self._get_file)
        app.router.add_get("/api/messages", self._get_messages)
        app.router.add_get("/api/status", self._get_status)
        app.router.add_get("/api/activity", self._get_activity)
        app.router.add_get("/api/tables", self._get_tables)
        app.router.add_get("/api/timeline", self._get_timeline)
        return app

    async def wait_until_idle(self, stop: asyncio.Event) -> None:
        """Return when `stop` is set, or after `IDLE_S` without a request."""
        while not stop.is_set():
            left_s = self._used_at_s + IDLE_S - time.monotonic()
            if left_s <= 0:
                return
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(stop.wait(), left_s)

    @web.middleware
    async def _guard(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        response: web.StreamResponse
        if not HOST.fullmatch(request.headers.get("Host", "").lower()):
            response = web.Response(status=403, text="The Host header is not a loopback name.\n")
        elif not self._has_token(request):
            text = "Open the link that corral console printed: it has the token.\n"
            response = web.Response(status=401, text=text, headers={"WWW-Authenticate": "Bearer"})
        else:
            self._used_at_s = time.monotonic()
            try:
                response = await handler(request)
            except UsageError as error:
                response = web.json_response({"ok": False, "error": error.as_dict()}, status=400)
        response.headers.update(HEADERS)
        return response

    def _has_token(self, request: web.Request) -> bool:
        """A browser cannot send a header for the page's own files, so their URLs may have it."""
        scheme, _, token = request.headers.get("Authorization", "").partition(" ")
        if scheme.lower() != "bearer":
            token = request.query.get("token", "") if request.path in FILES else ""
        return hmac.compare_digest(token.strip().encode(errors="replace"), self._token.encode())

    async def _get_file(self, request: web.Request) -> web.Response:
        _, content_type = FILES[request.path]
        return web.Response(text=self._files[request.path], content_type=content_type)

    async def _get_messages(self, request: web.Request) -> web.Response:
        query = parse_filters(request.query, wall_ms())
        return web.json_response(await self._messages.list_page(query))

    async def _get_status(self, _request: web.Request) -> web.Response:
        return await self._reuse("status", self._read_status, STATUS_KEPT_MAX_S)

    async def _read_status(self) -> Json:
        here = self._readers.here
        answers = await asyncio.gather(
            *(self._readers.ask(program.name, program.status[0]) for program in here)
        )
        lines = []
        for program, answer in zip(here, answers, strict=True):
            lines += [line.as_dict() for line in lines_of(program.name, [answer])]
        return {"healthy": all(line["level"] != "bad" for line in lines), "lines": lines}

    async def _get_activity(self, request: web.Request) -> web.Response:
        span = request.query.get("span", "24h")
        if span not in SPANS:
            raise UsageError(f"span must be one of {', '.join(SPANS)}")
        bucket_ms, buckets = SPANS[span]
        return await self._reuse(
            span, lambda: self._messages.count_activity(wall_ms(), bucket_ms, buckets)
        )

    async def _get_tables(self, _request: web.Request) -> web.Response:
        return await self._reuse("tables", self._read_tables)

    async def _read_tables(self) -> Json:
        if tracing.BRIDGE not in self._readers:
            return {}
        tables: Json = {}
        error = ""
        for name, words in TABLES.items():
            if not error:  # the next command would fail in the same way
                answer = await self._readers.ask(tracing.BRIDGE, Question(name, words))
                rows = (answer.data or {}).get(name, [])
                error = answer.trouble
                rows.sort(key=lambda row: not row.get("exhausted"))  # exhausted budgets first
                tables[name] = {"rows": rows[:TABLE_ROWS], "more": len(rows) > TABLE_ROWS}
            if error:
                tables[name] = {"error": error}
        return tables

    async def _reuse(
        self, key: str, read: Callable[[], Awaitable[Json]], kept_max_s: float = KEPT_MAX_S
    ) -> web.Response:
        """Keep a result for a while, so that open pages put little load on a large ledger."""
        started_s = time.monotonic()
        until_s, result = self._kept.get(key, (0.0, {}))
        if started_s >= until_s:
            result = await read()
            ended_s = time.monotonic()
            kept_s = min(KEPT_FACTOR * (ended_s - started_s), kept_max_s)
            self._kept[key] = (ended_s + kept_s, result)
        return web.json_response(result)

    async def _get_timeline(self, request: web.Request) -> web.Response:
        any_id = request.query.get("id", "")
        if not 0 < len(any_id) <= ID_MAX_CHARS or any_id[0] == "-" or not any_id.isprintable():
            raise UsageError("that is not the id of a message")
        try:
            records = await tracing.collect_records(any_id, self._readers)
        except tracing.JoblessError:  # only its row knows such an issue task
            records = tracing.Records()
            if not (message := await self._messages.find_issue_task(any_id, wall_ms())):
                raise
        else:
            message = await self._messages.find(*identify_request(records), wall_ms())
            if not message and (issue := (records.job or {}).get("issue_status")):
                message = await self._messages.find_issue_task(issue["task_id"], wall_ms())
        timeline = build_timeline(any_id, records, self._directories, message)
        return web.json_response({"message": message, **timeline})


async def serve(
    readers: Readers,
    port: int,
    directories: Sequence[Path],
    announce: Callable[[str], None],
    inherited: tuple[socket.socket, str] | None = None,
) -> None:
    """Serve until SIGTERM or SIGINT. `announce` gets the link. Raises `UnavailableError`.

    `inherited` are the socket and token of a `corral up`. It starts the console on demand, so this
    one also stops when it is idle.
    """
    if inherited:
        listener, token = inherited
    else:
        listener = None
        token = secrets.token_urlsafe(24)
    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    limits = HttpLimits(connections_max=CONNECTIONS_MAX)
    console = Console(readers, token, directories)
    app = console.build_app()
    runner = LimitedRunner(app, limits, logger="console.http", shutdown_timeout=1.0)
    await runner.setup()
    async with readers:
        retiring = asyncio.create_task(readers.stop_old())
        try:
            try:
                if listener is None:
                    await web.TCPSite(runner, LOOPBACK, port).start()
                else:
                    await web.SockSite(runner, listener).start()
            except OSError as error:
                raise UnavailableError(
                    f"cannot listen on {LOOPBACK}:{port}: {os.strerror(error.errno or 0)}",
                    hint="choose another --port",
                ) from None
            announce(f"http://{LOOPBACK}:{runner.addresses[0][1]}/?token={token}")
            if inherited:
                await console.wait_until_idle(stop)
            else:
                await stop.wait()
        finally:
            retiring.cancel()
            await runner.cleanup()
