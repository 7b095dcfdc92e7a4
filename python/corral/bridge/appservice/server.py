"""The appservice's HTTP server: transactions, ping, health and metrics.

A transaction is checked in this order: token, size, JSON, classification, ledger. The response is
200 only after the commit. After a 5xx response the homeserver retries.

| status | errcode | when |
| --- | --- | --- |
| 200 | | committed, now or before |
| 400 | `M_NOT_JSON`, `M_BAD_JSON`, `M_INVALID_PARAM` | invalid body or transaction id |
| 401 | `M_MISSING_TOKEN` | no token |
| 403 | `M_FORBIDDEN` | a wrong one |
| 404, 405 | `M_NOT_FOUND`, `M_UNRECOGNIZED` | no such user or alias of ours; no such endpoint |
| 408 | `M_UNKNOWN` | the upload stalled |
| 409 | `CORRAL_TRANSACTION_CONFLICT` | the id was used for other events; a retry may add events |
| 413 | `M_TOO_LARGE` | above `body_max_bytes` |
| 500, 503 | `M_UNKNOWN` | internal error; the ledger or homeserver is unavailable |

The token comes in the `Authorization` header, or, from old servers, in the query. It is never
logged, and neither is any content.
"""

import asyncio
import contextlib
import functools
import hashlib
import hmac
import json
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final, TypeGuard
from weakref import WeakValueDictionary

from aiohttp import web

from corral.bridge.incoming import (
    REFUSED,
    UNTRUSTED,
    Admission,
    Cancel,
    Classified,
    Committed,
    Conflict,
    Edit,
    EncryptedEvents,
    Ignored,
    Incoming,
    Mention,
    NoticeKind,
    Redaction,
    Refusal,
    Replay,
    RoomNotice,
)
from corral.bridge.intake.addressing import Addressing
from corral.bridge.intake.membership.joins import OpenJoins
from corral.bridge.intake.parsing import events
from corral.bridge.intake.parsing.events import Invite, Users
from corral.bridge.intake.rooms import remote_senders
from corral.bridge.intake.stages.loops import LoopBreaker
from corral.bridge.limits import Policy
from corral.core import logs
from corral.core.errors import CorralError
from corral.core.http.server import BodyError, BodyReader, HttpLimits, LimitedRunner
from corral.core.metrics import Metrics

TXN_ID_MAX_BYTES: Final = 255
CONCURRENCY: Final = 4  # transactions that are parsed and stored concurrently
HTTP_LIMITS: Final = HttpLimits(connections_max=256)
PROBE_TIMEOUT_S: Final = 5.0
POWER_TIMEOUT_S: Final = 2.0  # in a transaction, which the homeserver waits for
CONFLICT: Final = "CORRAL_TRANSACTION_CONFLICT"

_MAY_POST_NOTICE: Final = frozenset({RoomNotice, Cancel, Edit})
_WITH_REASON: Final = (Ignored, Refusal)
_BEARER: Final = "bearer "
_JSON_HEADERS: Final = {"Content-Type": "application/json; charset=utf-8"}

_log = logs.get(__name__)


@dataclass(frozen=True)
class Options:
    """`hs_token` authenticates the homeserver. `clock` returns monotonic seconds."""

    hs_token: str = field(repr=False)
    body_max_bytes: int = 16 * 1024 * 1024
    clock: Callable[[], float] = time.monotonic


class _Refused(Exception):
    """Rejects a request with a Matrix error response."""

    def __init__(self, status: int, errcode: str, error: str) -> None:
        super().__init__(errcode)
        self.status = status
        self.errcode = errcode
        self.error = error

    def response(self) -> web.Response:
        return web.json_response({"errcode": self.errcode, "error": self.error}, status=self.status)


def _as_refusal(error: _Refused | BodyError) -> _Refused:
    if isinstance(error, _Refused):
        return error
    errcode = "M_TOO_LARGE" if error.status == 413 else "M_UNKNOWN"
    return _Refused(error.status, errcode, error.message)


class Counts:
    """Intake metrics. No label names a room, user or transaction."""

    def __init__(self, metrics: Metrics) -> None:
        self.transactions = metrics.counter("transactions", "Transactions by result", ["result"])
        self.events = metrics.counter("events", "Events by classification", ["meaning"])
        self.by_result = functools.cache(self.transactions.labels)
        self.by_meaning = functools.cache(self.events.labels)
        self.seconds = metrics.histogram("intake_seconds", "Time to respond to a transaction")
        self.age = metrics.gauge(
            "last_transaction_age_seconds", "Seconds since the last accepted transaction"
        )


class Intake:
    """Serves one appservice.

    `ready` returns why the bridge is not ready, or None. `accepting` tells whether this process
    accepts transactions. `powerful` tells whether a user is an admin of a room.
    Without `addressing`, only explicit mentions start jobs. `noticed` is called after a room
    notice is committed.
    """

    def __init__(
        self,
        options: Options,
        *,
        admission: Admission,
        users: Users,
        policy: Policy,
        metrics: Metrics,
        ready: Callable[[], Awaitable[str | None]],
        invited: Callable[[Sequence[Invite]], None] = lambda _: None,
        accepting: Callable[[], bool] = lambda: True,
        powerful: Callable[[str, str], Awaitable[bool]] | None = None,
        addressing: Addressing | None = None,
        noticed: Callable[[], None] = lambda: None,
        encrypted: EncryptedEvents | None = None,
        loops: LoopBreaker | None = None,
    ) -> None:
        self._loops = loops or LoopBreaker(users.own, 0, 0.0)
        self._encrypted = encrypted
        self._addressing = addressing
        self._noticed = noticed
        self._options = options
        self._admission = admission
        self._users = users
        self._policy = policy
        self._metrics = metrics
        self._ready = ready
        self._invited = invited
        self._accepting = accepting
        self._powerful = powerful
        self.heard: Callable[[Sequence[Any]], None] = lambda _: None  # gets committed events
        self.warnings: Callable[[], list[str]] = list  # problems that leave the bridge ready
        self.joins = OpenJoins()
        self._counts = Counts(metrics)
        self._at_once = asyncio.Semaphore(CONCURRENCY)
        self._syncing: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()  # by room
        self._bodies = BodyReader(options.body_max_bytes, HTTP_LIMITS)
        self._token = _fingerprint(options.hs_token)
        self._last_s = options.clock()
        self._counts.age.set_function(lambda: options.clock() - self._last_s)

    def application(self) -> web.Application:
        """Build the application. Serve it only through `runner`."""
        app = web.Application(middlewares=[_handle_errors])
        v1 = "/_matrix/app/v1"
        # Old homeservers use unprefixed paths. With accounts, no homeserver calls the bridge.
        if self._options.hs_token:
            for prefix in (v1, ""):
                app.router.add_put(f"{prefix}/transactions/{{txn_id}}", self._handle_transaction)
                app.router.add_get(f"{prefix}/users/{{user_id}}", self._handle_user_query)
                app.router.add_get(f"{prefix}/rooms/{{alias}}", self._handle_alias_query)
        app.router.add_post(f"{v1}/ping", self._handle_ping)
        app.router.add_get("/healthz", _handle_health)
        app.router.add_get("/readyz", self._handle_readiness)
        app.router.add_get("/metrics", self._handle_metrics)
        return app

    # ------------------------------------------------------------ transactions

    async def _handle_transaction(self, request: web.Request) -> web.Response:
        began_s = self._options.clock()
        try:
            response, result = await self._admit(request)
        except (_Refused, BodyError) as error:
            self._counts.by_result(_as_refusal(error).errcode.lower()).inc()
            raise
        except Exception:
            self._counts.by_result("failed").inc()
            raise
        self._counts.by_result(result).inc()
        now_s = self._options.clock()
        self._counts.seconds.observe(now_s - began_s)
        if response.status == 200:
            self._last_s = now_s
        return response

    async def _admit(self, request: web.Request) -> tuple[web.Response, str]:
        """Return the response, and its `result` label for the metrics."""
        self._authorize(request)
        if not self._accepting():
            raise _Refused(503, "M_UNKNOWN", "this process is not accepting transactions")
        txn_id = _transaction_id(request.match_info["txn_id"])
        async with self._bodies.read(request) as body, self._at_once:
            received = _parse_events(body)
            await self.joins.wait_for_rooms(received)
            self._loops.observe(received, self._options.clock())
            readable, queued = await self._split(received)
            incoming = await self._classify(txn_id, body, readable)
            # The ledger recognises a replay by all of its events, including the queued ones.
            if queued:
                incoming = replace(incoming, events=events.digest_events(received))
            del body
            admitted = await self._admission.admit(incoming)
        if isinstance(admitted, Conflict):
            error = "this transaction id was already used for other events"
            return _Refused(409, CONFLICT, error).response(), "conflict"
        if isinstance(admitted, Committed):
            self._record_commit(incoming, admitted)
        await self._enqueue(queued)  # on a replay too: the first attempt may have died here
        self.heard(received)
        # Also on a replay: the process that committed it may have died before joining.
        if invitations := events.extract_invites(received, self._users):
            self._invited(invitations)
        return web.Response(body=b"{}", headers=_JSON_HEADERS), _result_label(admitted)

    async def _split(self, received: list[Any]) -> tuple[list[Any], list[Any]]:
        """Return the events to admit now, and those for the queue of encrypted events."""
        if self._encrypted is None:
            return received, []
        return await self._encrypted.split(received)

    async def _enqueue(self, queued: list[Any]) -> None:
        if self._encrypted is not None:
            await self._encrypted.store(queued)

    async def _classify(self, txn_id: str, body: bytes, received: list[Any]) -> Incoming:
        if self._addressing is not None:
            lookups = self._addressing.lookups.for_transaction()
            await remote_senders.identify_senders(self._policy, lookups, received)
        classified = events.classify(received, self._users, self._policy.unwelcome)
        now_s = self._options.clock()
        if self._addressing is None:
            judged = self._policy.judge(classified, now_s)
            classified = tuple(_restrict(item, received) for item in judged)
        else:
            classified = await self._addressing.resolve(classified, received, now_s)
        if any(map(_may_need_power, classified)):
            classified = tuple([await self._with_power(item) for item in classified])
        classified = self._loops.apply(classified, received, now_s)
        return Incoming(
            txn_id=txn_id,
            body_digest=hashlib.sha256(body).digest(),
            events=events.digest_events(received),
            classified=classified,
        )

    async def _with_power(self, item: Classified) -> Classified:
        """Look up whether the sender may cancel or pause for others. A timeout means no."""
        if not _may_need_power(item) or self._powerful is None:
            return item
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(POWER_TIMEOUT_S):
                return replace(item, by_power=await self._powerful(item.room_id, item.sender))
        return item

    def _record_commit(self, incoming: Incoming, committed: Committed) -> None:
        """Refund the rate limits for answers, announce new notices, and count the events."""
        for answer in committed.answers:
            self._policy.refund(answer, self._options.clock())
            self._loops.refund(answer)
        item_types = map(type, incoming.classified)
        if committed.asides or not _MAY_POST_NOTICE.isdisjoint(item_types):
            self._noticed()
        meanings: defaultdict[str, int] = defaultdict(int)
        for item in incoming.classified:
            meaning = item.reason if isinstance(item, _WITH_REASON) else type(item).__name__.lower()
            meanings[meaning] += 1
        for meaning, count in meanings.items():
            self._counts.by_meaning(meaning).inc(count)

    def _authorize(self, request: web.Request) -> None:
        header = request.headers.get("Authorization")
        token = None
        if header is None:
            token = request.query.get("access_token")
        elif header[: len(_BEARER)].lower() == _BEARER:
            token = header[len(_BEARER) :].strip()
        if not token:
            raise _Refused(401, "M_MISSING_TOKEN", "the homeserver's token is missing")
        # Compare digests, so that the timing does not reveal the token's length.
        if not hmac.compare_digest(_fingerprint(token), self._token):
            raise _Refused(403, "M_FORBIDDEN", "the homeserver's token is wrong")

    async def admit_events(self, txn_id: str, received: list[Any]) -> None:
        """Admit events under a `txn_id` that is derived from them. On `CorralError`, retry."""
        incoming = await self._classify(txn_id, txn_id.encode(), received)
        # A digest of decrypted content would let a reader of the ledger confirm a guess.
        only_ids = [{"event_id": event.get("event_id")} for event in received]
        incoming = replace(incoming, events=events.digest_events(only_ids))
        admitted = await self._admission.admit(incoming)
        if isinstance(admitted, Committed):
            self._record_commit(incoming, admitted)

    async def catch_up(self, missed: Sequence[Any]) -> int:
        """Admit those of the events that no transaction delivered, and return their number."""
        fresh = await self._select_undelivered(missed)
        if fresh:
            await self._admit_fresh("catch-up", fresh)
            self._counts.by_result("caught_up").inc()
        return len(fresh)

    async def admit_synced(self, received: Sequence[Any]) -> None:
        """Admit events of one room. A repeated sync, or another account, may have had them."""
        async with self._syncing.setdefault(received[0]["room_id"], asyncio.Lock()):
            self._loops.observe(received, self._options.clock())
            new_ids = {event["event_id"] for event in await self._select_undelivered(received)}
            fresh = [event for event in received if event["event_id"] in new_ids]
            await self._admit_fresh("sync", fresh)
        self._last_s = self._options.clock()

    async def _admit_fresh(self, source: str, fresh: list[Any]) -> None:
        name = hashlib.sha256(json.dumps(fresh).encode()).hexdigest()[:32]
        readable, queued = await self._split(fresh)
        if readable:
            await self.admit_events(f"{source}-{name}", readable)
        await self._enqueue(queued)

    async def _select_undelivered(self, candidates: Sequence[Any]) -> list[Any]:
        if self._addressing is None:
            return await self._safe_to_repeat(candidates)
        return await self._addressing.select_undelivered(candidates)

    async def _safe_to_repeat(self, missed: Sequence[Any]) -> list[Any]:
        """Keep new mentions, cancellations and redactions."""
        classified = events.classify(missed, self._users, self._policy.unwelcome)
        mentions = [item for item in classified if isinstance(item, Mention)]
        wanted = {item.event_id for item in await self._admission.fresh(mentions)}
        wanted |= {item.event_id for item in classified if isinstance(item, Cancel | Redaction)}
        return [item for item in missed if item["event_id"] in wanted]

    # ------------------------------------------------------------ other endpoints

    async def _handle_ping(self, request: web.Request) -> web.Response:
        self._authorize(request)
        async with self._bodies.read(request):
            return web.json_response({})

    async def _handle_user_query(self, request: web.Request) -> web.Response:
        self._authorize(request)
        if request.match_info["user_id"] not in self._users.own:
            raise _Refused(404, "M_NOT_FOUND", "not a user of this bridge")
        return web.json_response({})

    async def _handle_alias_query(self, request: web.Request) -> web.Response:
        self._authorize(request)
        raise _Refused(404, "M_NOT_FOUND", "this bridge has no room aliases")

    async def _handle_readiness(self, _request: web.Request) -> web.Response:
        try:
            async with asyncio.timeout(PROBE_TIMEOUT_S):
                reason = await self._ready()
        except TimeoutError:
            reason = "probe_timeout"
        except CorralError as error:
            reason = error.code
        codes = self.warnings()
        warnings = {"warnings": codes} if codes else {}
        if reason is None:
            return web.json_response({"ready": True, **warnings})
        return web.json_response({"ready": False, "reason": reason, **warnings}, status=503)

    async def _handle_metrics(self, _request: web.Request) -> web.Response:
        return web.Response(text=self._metrics.render(), content_type="text/plain")


def runner(app: web.Application) -> web.AppRunner:
    """Serve the application without logging request lines, which may contain the token."""
    return LimitedRunner(app, HTTP_LIMITS, logger="corral.bridge.wire")


async def _handle_health(_request: web.Request) -> web.Response:
    return web.json_response({"healthy": True})


@web.middleware
async def _handle_errors(
    request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    """Turn every failure into an error response that shows no message content."""
    try:
        return await handler(request)
    except (_Refused, BodyError) as error:
        return _as_refusal(error).response()
    except web.HTTPNotFound:
        return _Refused(404, "M_UNRECOGNIZED", "no such endpoint").response()
    except web.HTTPMethodNotAllowed:
        return _Refused(405, "M_UNRECOGNIZED", "no such method here").response()
    except CorralError as error:
        _log.error("request failed", code=error.code, **error.ids)
        return _Refused(503, "M_UNKNOWN", "not stored: send it again").response()
    except Exception as error:
        _log.error("request failed", code="internal", **logs.fault(error))
        return _Refused(500, "M_UNKNOWN", "not stored: send it again").response()


def _result_label(admitted: Committed | Replay) -> str:
    if isinstance(admitted, Committed):
        return "committed_epoch" if admitted.epoch else "committed"
    return "replay" if admitted.exact else "replay_rewritten"


def _may_need_power(item: Classified) -> TypeGuard[Cancel | Redaction | RoomNotice]:
    if isinstance(item, Cancel):
        return not item.ghost  # otherwise its target is the sender's own request
    if isinstance(item, RoomNotice):
        return bool(item.command) or item.kind in (NoticeKind.PULL_STOP, NoticeKind.ISSUE_STOP)
    return isinstance(item, Redaction)


def _restrict(item: Classified, received: list[Any]) -> Classified:
    """Without `addressing`, apply what the event queue knows about a mention's device."""
    request = item.mention if isinstance(item, Refusal) else item
    if not isinstance(request, Mention):
        return item
    event = received[request.position]
    request.untrusted = event.get(REFUSED) or event.get(UNTRUSTED)
    if event.get(REFUSED) and not isinstance(item, Refusal):
        return Refusal(request, event[REFUSED])
    return item


def _fingerprint(token: str) -> bytes:
    return hashlib.sha256(token.encode("utf-8", "surrogateescape")).digest()


def _transaction_id(txn_id: str) -> str:
    if not txn_id or "\0" in txn_id or len(txn_id.encode("utf-8", "replace")) > TXN_ID_MAX_BYTES:
        raise _Refused(400, "M_INVALID_PARAM", f"1 to {TXN_ID_MAX_BYTES} bytes, without NUL")
    return txn_id


def _parse_events(body: bytes) -> list[Any]:
    try:
        content = _parse_json(body)
    except ValueError, RecursionError:
        raise _Refused(400, "M_NOT_JSON", "the body is not JSON") from None
    received = content.get("events") if isinstance(content, dict) else None
    if not isinstance(received, list):
        raise _Refused(400, "M_BAD_JSON", "the body has no list of events")
    return received


def _parse_json(body: bytes) -> Any:
    try:
        return json.loads(body)
    except json.JSONDecodeError, UnicodeDecodeError:
        raise
    except ValueError:
        # A number with thousands of digits in one event must not fail the transaction.
        return json.loads(body, parse_int=str)
