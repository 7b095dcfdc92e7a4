"""The webhook listener: `POST /hooks/NAME`, and nothing else.

A request is checked in this order: name, size, signature, event filter, rate, ledger. The response
is 2xx only after the commit. Whatever a retry can fix is 503, because senders drop a 4xx.
"""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Iterable, Mapping
from itertools import product
from typing import TYPE_CHECKING, Final

from aiohttp import web

from corral.bridge import periodic
from corral.bridge.config.webhook_settings import BODY_MAX_BYTES
from corral.bridge.errors import LedgerError
from corral.bridge.ledger.database import Ledger
from corral.bridge.limits import Buckets, Rate
from corral.bridge.settings import BridgeSettings
from corral.bridge.webhooks import crashpoints, signatures
from corral.bridge.webhooks.deliveries import Delivery, Hook, Result, load_hook
from corral.bridge.webhooks.rooms import HookRooms
from corral.bridge.webhooks.store import SQL, Receipt, store_delivery
from corral.core import logs
from corral.core.crashpoints import crashpoint
from corral.core.errors import ConfigError, UnavailableError
from corral.core.http.server import BodyError, BodyReader, HttpLimits, LimitedRunner
from corral.core.metrics import Metrics
from corral.core.system import sockets

if TYPE_CHECKING:
    from prometheus_client import Counter

HTTP_LIMITS: Final = HttpLimits(body_timeout_s=10.0, connections_max=256)
STORE_TIMEOUT_S: Final = 8.0  # GitHub waits for 10 s
RETRY_AFTER_S: Final = 30
REPORT_EVERY_S: Final = 2.0
REFRESH_EVERY_S: Final = 60.0
_STATUS: Final[Mapping[Result, int]] = dict.fromkeys(Result, 503) | {
    Result.ACCEPTED: 202,
    Result.OVER_BUDGET: 202,
    Result.DUPLICATE: 200,
    Result.SKIPPED: 200,
    Result.BAD_BODY: 400,
    Result.SIGNATURE_MISSING: 401,
    Result.SIGNATURE_WRONG: 401,
    Result.TIMESTAMP_STALE: 401,
    Result.UPLOAD_STALLED: 408,
    Result.TOO_LARGE: 413,
    Result.COMPRESSED: 415,
}
_STORED: Final = (Result.ACCEPTED, Result.OVER_BUDGET, Result.SKIPPED)
_BODY_ERRORS: Final = {400: Result.BAD_BODY, 408: Result.UPLOAD_STALLED, 413: Result.TOO_LARGE}

_log = logs.get("bridge.webhooks")


def make_counter(metrics: Metrics, hooks: Iterable[str]) -> Counter:
    counter = metrics.counter(
        "webhook_deliveries", "Webhook requests by result", ["hook", "result"]
    )
    for name, result in product(hooks, Result):
        counter.labels(name, result.value)  # Prometheus would miss the first increase otherwise
    return counter


class WebhookServer:
    """Serves the configured hooks while `listen` is entered. `run` does their upkeep."""

    def __init__(
        self,
        settings: BridgeSettings,
        hooks: Mapping[str, Hook],
        ledger: Ledger,
        rooms: HookRooms,
        metrics: Metrics,
    ) -> None:
        self.prompt_limits = settings.room_rules().prompt_max_bytes
        self._settings = settings
        self._hooks = hooks
        self._ledger = ledger
        self._rooms = rooms
        self._limits = settings.limits
        self._bodies = BodyReader(BODY_MAX_BYTES, HTTP_LIMITS)
        self._buckets = {
            name: Buckets(Rate(hook.settings.rate_per_min, hook.settings.burst))
            for name, hook in hooks.items()
        }
        self._storing = asyncio.Lock()  # admissions take turns anyway; this spares the pool
        self._refusals: dict[str, Result] = {}  # the latest of each hook, until it is reported
        self._losses: dict[str, Result] = {}  # likewise, of authenticated requests
        self._counter = make_counter(metrics, hooks)

    @contextlib.asynccontextmanager
    async def listen(self) -> AsyncIterator[None]:
        """Serve on the socket that systemd has passed, or else on the configured address."""
        with contextlib.suppress(LedgerError):
            await self._rooms.load()
        app = web.Application()
        app.router.add_post("/hooks/{name}", self._handle)
        runner = LimitedRunner(app, HTTP_LIMITS, logger="corral.bridge.wire")
        await runner.setup()
        host = self._settings.webhook_host
        port = self._settings.webhook_port
        try:
            if passed := sockets.take_activated():
                await web.SockSite(runner, passed).start()
            else:
                await web.TCPSite(runner, host, port, reuse_address=True).start()
        except OSError as error:
            await runner.cleanup()
            raise UnavailableError(
                f"webhook_port: cannot listen at {host}:{port}: {error.strerror}",
                hint="check for another bridge on this port",
            ) from error
        try:
            yield
        finally:
            await runner.cleanup()

    async def _handle(self, request: web.Request) -> web.Response:
        hook = self._hooks.get(request.match_info["name"])
        if hook is None:
            return web.json_response({"result": "unknown_hook"}, status=404)
        try:
            receipt = await self._receive(hook, request)
        except BodyError as error:
            receipt = Receipt(_BODY_ERRORS.get(error.status, Result.UNAVAILABLE))
        except LedgerError, TimeoutError:
            receipt = Receipt(Result.UNAVAILABLE)
        except Exception as error:
            _log.error("internal error", hook=hook.name, **logs.fault(error))
            receipt = Receipt(Result.UNAVAILABLE)
        result = receipt.result
        status = _STATUS[result]
        self._counter.labels(hook.name, result.value).inc()
        if status >= 400:
            self._refusals[hook.name] = result
        headers = {"Retry-After": str(RETRY_AFTER_S)} if status == 503 else {}
        if status == 401 and hook.settings.auth == "basic":
            headers["WWW-Authenticate"] = 'Basic realm="webhook"'
        body = {"result": result.value}
        if receipt.job_id:
            body["job_id"] = receipt.job_id
        return web.json_response(body, status=status, headers=headers)

    async def _receive(self, hook: Hook, request: web.Request) -> Receipt:
        """Authenticate the request and store its delivery. A hook without a key reloads it."""
        settings = hook.settings
        headers = request.headers
        if not hook.key:
            try:
                reloaded = await asyncio.to_thread(load_hook, hook.name, settings)
                hook.key = reloaded.key
            except ConfigError:
                return Receipt(Result.SECRET_UNUSABLE)
        if headers.get("Content-Encoding", "identity").lower() != "identity":
            return Receipt(Result.COMPRESSED)  # aiohttp would not give us the signed bytes
        async with self._bodies.read(request, settings.body_max_bytes) as body:
            if problem := signatures.verify(settings.auth, hook.key, headers, body, time.time()):
                return Receipt(Result(problem))
            crashpoint(crashpoints.VERIFIED)
            limit = self.prompt_limits.get(settings.agent)
            receipt = Receipt(Result.UNAVAILABLE)
            try:
                delivery = hook.parse(headers, body, limit)
                if limit and len((delivery.prompt or "").encode()) > limit:
                    receipt = Receipt(Result.TOO_LARGE)
                else:
                    receipt = await self._store_within_rate(hook, delivery)
            finally:
                if _STATUS[receipt.result] >= 400:
                    self._losses[hook.name] = receipt.result
            return receipt

    async def _store_within_rate(self, hook: Hook, delivery: Delivery) -> Receipt:
        """Only what is stored uses up the rate. Skipped events have a bucket of their own."""
        kind = "skipped" if delivery.prompt is None else "jobs"
        bucket = self._buckets[hook.name].get_bucket(kind, time.monotonic())
        if bucket is not None:
            if not bucket.has_token:
                return Receipt(Result.RATE_LIMITED)
            bucket.take()
        receipt = Receipt(Result.UNAVAILABLE)
        try:
            async with asyncio.timeout(STORE_TIMEOUT_S):
                receipt = await self._store(hook, delivery)
        finally:
            if bucket is not None and receipt.result not in _STORED:
                bucket.tokens += 1
        return receipt

    async def _store(self, hook: Hook, delivery: Delivery) -> Receipt:
        room_id = self._rooms.known.get(hook.name) or await self._rooms.refresh(hook.name)
        if room_id is None:
            return Receipt(Result.ROOM_UNAVAILABLE)
        async with self._storing:
            receipt = await store_delivery(self._ledger, hook, delivery, room_id, self._limits)
        if receipt.result in _STORED:
            crashpoint(crashpoints.COMMITTED)
        return receipt

    async def run(self) -> None:
        """Report refusals and follow the rooms, until cancelled."""
        await asyncio.gather(
            periodic.repeat(self._report_refusals, REPORT_EVERY_S),
            periodic.repeat(self._refresh_rooms, REFRESH_EVERY_S),
        )

    async def _refresh_rooms(self) -> None:
        for name in self._hooks:
            await self._rooms.refresh(name)

    async def _report_refusals(self) -> None:
        """Only the latest is logged and stored, so that a flood cannot fill the disk."""
        for name, result in list(self._losses.items()):
            await self._ledger.execute(SQL["store_loss"], name, result.value)
            del self._losses[name]
        for name, result in list(self._refusals.items()):
            _log.warning("webhook request refused", hook=name, code=result.value)
            await self._ledger.execute(SQL["store_refusal"], name, result.value)
            # Another refusal may have replaced it during the write.
            if self._refusals[name] is result:
                del self._refusals[name]
