"""JSON-RPC client: find an agent's endpoint from its card and call it.

A call is one request, unless the agent rejects it before execution for one of two reasons. If the
protocol version is wrong and not pinned, the request is repeated in the other version, which is
then remembered. If an OAuth2 token has expired, it is repeated with a new token.
"""

import asyncio
import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from corral.bridge.a2a import card as cards
from corral.bridge.a2a import errors, requests, responses
from corral.bridge.a2a.card import AgentCard
from corral.bridge.a2a.credentials import Credentials
from corral.bridge.a2a.errors import Fault, Kind
from corral.bridge.a2a.requests import Request, Version
from corral.bridge.a2a.responses import BadResponseError, RpcError
from corral.bridge.a2a.target import Address, Target
from corral.bridge.a2a.transport import CallLimits, NoResponse, Response, Transport
from corral.core import logs
from corral.core.clock import Clock
from corral.core.ids import new_uuid
from corral.core.wire import a2a

ON_LOOP_MAX_BYTES: Final = 64 * 1024  # a larger response is parsed in a thread
CARD_FRESH_S: Final = 300.0
CARD_MAX_BYTES: Final = 1024 * 1024

_UNDERSTOOD: Final = frozenset({Kind.GONE, Kind.NOT_CANCELABLE})  # errors that confirm the version
_NO_CONNECTION: Final = NoResponse(errors.CONNECT_TIMEOUT_CODE, left=False)
_JSON: Final = {"Content-Type": "application/json", "Accept": "application/json"}
_log = logs.get(__name__)


@dataclass(slots=True)
class Endpoint:
    """An agent's resolved address and protocol version."""

    card: AgentCard
    address: Address
    version: Version
    tenant: str
    fetched_s: float


@dataclass(slots=True)
class Peer:
    """A target and its cached endpoint."""

    target: Target
    address: Address
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    endpoint: Endpoint | None = None
    fault: Fault | None = None  # of the latest card request
    fetches: int = 0
    # After a connect timeout, only one request at a time waits for another: the next at this time.
    next_connect_s: float | None = None


class RpcClient:
    """Belongs to one event loop. Raises `ConfigError` if a target's URL is invalid."""

    def __init__(self, targets: Mapping[str, Target], clock: Clock) -> None:
        self._clock = clock
        self._transport = Transport()
        self._credentials = {
            name: Credentials(target, self._transport, clock) for name, target in targets.items()
        }
        self._peers = {
            name: Peer(target, Address.parse(target.url)) for name, target in targets.items()
        }

    async def close(self) -> None:
        await self._transport.close()

    def target(self, agent: str) -> Target:
        """Raises `KeyError` for an unknown agent."""
        return self._peers[agent].target

    # ---- the card ------------------------------------------------------------------------

    def cached_card(self, agent: str) -> AgentCard | None:
        endpoint = self._peers[agent].endpoint
        return endpoint.card if endpoint else None

    async def endpoint(self, agent: str) -> Endpoint | Fault:
        """Resolve the agent's endpoint. A fault here means that no message was sent."""
        peer = self._peers.get(agent)
        if peer is None:
            return Fault(Kind.REFUSED, "a2a_agent_unknown")
        fetches = peer.fetches
        async with peer.lock:
            cached = peer.endpoint
            if cached and self._is_fresh(cached):
                return cached
            if peer.fault and peer.fetches != fetches:  # it failed while we waited for the lock
                fetched: Endpoint | Fault = peer.fault
            else:
                fetched = await self._fetch_endpoint(peer)
                peer.fault = fetched if isinstance(fetched, Fault) else None
                peer.fetches += 1
            if isinstance(fetched, Fault):
                # Fall back to the stale card: its endpoint may still work.
                if cached and fetched.kind is Kind.NEVER_LEFT:
                    return cached
                return fetched
            if cached and cached.card == fetched.card:
                fetched.version = cached.version  # `call` may have corrected the card's version
            peer.endpoint = fetched
            return fetched

    def _is_fresh(self, endpoint: Endpoint) -> bool:
        if endpoint.card.is_outdated_gateway:  # so that `!retry` works right after its upgrade
            return False
        return self._clock.mono_s() - endpoint.fetched_s < CARD_FRESH_S

    async def _fetch_endpoint(self, peer: Peer) -> Endpoint | Fault:
        body = await self.fetch_card(peer.target)
        if isinstance(body, Fault):
            return body
        try:
            card = cards.parse(body)
        except BadResponseError:
            return Fault(Kind.NEVER_LEFT, "a2a_card_invalid")
        return choose_endpoint(peer.target, card, self._clock.mono_s())

    async def fetch_card(self, target: Target) -> bytes | Fault:
        """Fetch the card. Only 404, 405 and 410 lead on to the next well-known path."""
        cached = self._peers[target.agent].endpoint
        credentials = self._credentials[target.agent]
        headers = await credentials.build_headers(cached.card.security if cached else None)
        if isinstance(headers, Fault):
            return headers
        limits = CallLimits(target.connect_timeout_s, target.request_timeout_s, CARD_MAX_BYTES)
        address = Address.parse(target.url)
        paths = cards.candidate_paths(address.path)
        if paths != (address.path,):  # the URL may be the RPC endpoint, with the card at the origin
            paths = tuple(dict.fromkeys((*paths, *cards.WELL_KNOWN_PATHS)))
        for path in paths:
            response = await self._request(
                target, "GET", address.with_path(path), headers=headers, limits=limits
            )
            if isinstance(response, NoResponse):
                return Fault(Kind.NEVER_LEFT, response.code)
            if response.status == 200:
                return response.body
            if response.status not in {404, 405, 410}:
                fault = errors.classify_status(response.status)
                credentials.discard_token(response.status)
                return fault if fault.kind is Kind.AUTH else replace(fault, kind=Kind.NEVER_LEFT)
        return Fault(Kind.NEVER_LEFT, "a2a_card_missing")

    # ---- calls ---------------------------------------------------------------------------

    async def call[Result](
        self,
        agent: str,
        request: Callable[[Endpoint], Request],
        read: Callable[[dict[str, Any]], Result],
        *,
        effect: bool,
    ) -> Result | Fault:
        """Make one call. `read` parses the result, or raises `BadResponseError`.

        A call with side effects (`effect`) gets a new connection.
        """
        endpoint = await self.endpoint(agent)
        if isinstance(endpoint, Fault):
            return endpoint
        target = self._peers[agent].target
        version = endpoint.version
        response = await self._post(target, endpoint, request(endpoint), read, effect=effect)
        if not isinstance(response, Fault) or response.code not in errors.OTHER_VERSION:
            return response
        # The agent rejected the version before execution, so the other one is safe to try.
        is_pinned = target.version is not None
        was_switched = endpoint.version is not version  # by another call, during this one
        if is_pinned or was_switched:
            return response
        other = replace(endpoint, version=version.other)
        retry = await self._post(target, other, request(other), read, effect=effect)
        if isinstance(retry, Fault) and retry.code in errors.OTHER_VERSION:
            return response
        if not isinstance(retry, Fault) or retry.kind in _UNDERSTOOD:
            _log.warning("agent's protocol version differs from its card", agent=agent)
            endpoint.version = other.version
        return retry  # only the second request can have had an effect

    async def subscribe(self, agent: str, task_id: str, event: Callable[[bytes], None]) -> None:
        """Pass each event of the task's stream to `event`, until the stream ends or fails."""
        endpoint = await self.endpoint(agent)
        if isinstance(endpoint, Fault):
            return
        target = self.target(agent)
        request = requests.build_subscribe(endpoint.version, task_id)
        headers = await self._build_headers(target, endpoint, request)
        if not isinstance(headers, Fault):
            body = _build_body(request, new_uuid(), endpoint.tenant)
            await self._transport.stream(
                endpoint.address, headers, body, target.connect_timeout_s, event
            )

    async def probe(self, agent: str, version: Version) -> Fault | None:
        """Request a nonexistent task in one version, for `doctor`. None means healthy."""
        endpoint = await self.endpoint(agent)
        if isinstance(endpoint, Fault):
            return endpoint
        pinned = replace(endpoint, version=version)
        request = requests.build_get(version, f"corral-probe-{new_uuid()}")
        response = await self._post(
            self.target(agent), pinned, request, responses.parse_task, effect=False
        )
        if isinstance(response, Fault) and response.kind is not Kind.GONE:
            return response
        return None

    async def _post[Result](
        self,
        target: Target,
        endpoint: Endpoint,
        request: Request,
        read: Callable[[dict[str, Any]], Result],
        *,
        effect: bool,
    ) -> Result | Fault:
        request_id = new_uuid()
        body = _build_body(request, request_id, endpoint.tenant)
        timeout_s = max(target.request_timeout_s, request.timeout_s)
        max_bytes = target.answer_max_bytes
        if "answer_max_bytes" in target.unset:
            max_bytes = max(max_bytes, endpoint.card.response_max_bytes or 0)
        limits = CallLimits(target.connect_timeout_s, timeout_s, max_bytes, request.long_poll)
        renewed = False
        while True:  # a 401 comes before execution, so a new token may repeat the request
            headers = await self._build_headers(target, endpoint, request)
            if isinstance(headers, Fault):
                return headers
            response = await self._request(
                target,
                "POST",
                endpoint.address,
                headers=headers,
                limits=limits,
                body=body,
                fresh=effect,
            )
            if isinstance(response, NoResponse):
                return Fault(Kind.AMBIGUOUS if response.left else Kind.NEVER_LEFT, response.code)
            may_renew = self._credentials[target.agent].discard_token(response.status)
            if renewed or not may_renew:
                break
            renewed = True
        if len(response.body) > ON_LOOP_MAX_BYTES:
            return await asyncio.to_thread(_parse_response, response, request_id, read)
        return _parse_response(response, request_id, read)

    async def _request(
        self, target: Target, method: str, address: Address, **options: Any
    ) -> Response | NoResponse:
        """Make one request. A host that drops connections must not occupy every worker."""
        peer = self._peers[target.agent]
        if peer.next_connect_s is not None:
            if self._clock.mono_s() < peer.next_connect_s:
                return _NO_CONNECTION
            peer.next_connect_s = self._clock.mono_s() + target.connect_timeout_s
        response = await self._transport.call(method, address, **options)
        if response != _NO_CONNECTION:
            peer.next_connect_s = None
        elif peer.next_connect_s is None:
            peer.next_connect_s = self._clock.mono_s()
        return response

    async def _build_headers(
        self, target: Target, endpoint: Endpoint, request: Request
    ) -> dict[str, str] | Fault:
        headers = await self._credentials[target.agent].build_headers(endpoint.card.security)
        if isinstance(headers, Fault):
            return headers
        if endpoint.version is Version.V1_0:
            headers[a2a.VERSION_HEADER] = Version.V1_0.value
        return headers | _JSON | request.headers


def choose_endpoint(target: Target, card: AgentCard, now_s: float) -> Endpoint | Fault:
    """Choose a target's endpoint from its card. No I/O.

    A configured version overrides the card's. A configured endpoint overrides the card's URL.
    """
    interface = card.choose_interface(target.version) or card.choose_interface(None)
    if interface is None or interface.version is None:
        return Fault(Kind.REFUSED, "a2a_card_no_interface")
    version = target.version or interface.version
    if target.endpoint is not None:
        address: Address | None = Address.parse(target.endpoint)
    else:
        address = Address.parse(target.url).resolve_link(interface.url)
    if address is None:
        return Fault(Kind.REFUSED, "a2a_card_other_server")
    return Endpoint(card, address, version, interface.tenant, now_s)


def _parse_response[Result](
    response: Response, request_id: str, read: Callable[[dict[str, Any]], Result]
) -> Result | Fault:
    """Return the parsed result, or the fault. An unreadable 200 leaves the outcome unknown."""
    if not errors.body_decides(response.status):
        return errors.classify_status(response.status)
    try:
        result = responses.parse_envelope(response.body, request_id)
        if isinstance(result, RpcError):
            return errors.classify_rpc_error(result.code, result.reason)
        if response.status == 200:
            return read(result)
    except BadResponseError as error:
        if response.status == 200:
            return Fault(Kind.AMBIGUOUS, error.code)
    return errors.classify_status(response.status)


def _build_body(request: Request, request_id: str, tenant: str) -> bytes:
    params = dict(request.params)
    if tenant:
        params["tenant"] = tenant
    call = {"jsonrpc": "2.0", "id": request_id, "method": request.method, "params": params}
    return json.dumps(call).encode()
