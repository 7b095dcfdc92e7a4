"""The headers that authenticate the bridge to one agent: bearer token, API key or OAuth2.

Secrets are read from their files on each use, so that rotating one needs no restart.
"""

import asyncio
import base64
import math
import re
import urllib.parse
from pathlib import Path
from typing import Final

from corral.bridge.a2a.card import Security
from corral.bridge.a2a.errors import Fault, Kind
from corral.bridge.a2a.responses import BadResponseError, parse_body
from corral.bridge.a2a.target import LOOPBACK, Address, OAuthClient, Target, read_token
from corral.bridge.a2a.transport import CallLimits, NoResponse, Response, Transport
from corral.bridge.matrix.fields import as_dict
from corral.core import files
from corral.core.clock import Clock
from corral.core.errors import ConfigError

RESPONSE_MAX_BYTES: Final = 64 * 1024
RENEW_AT_SHARE: Final = 0.9  # of a token's lifetime
_FORM: Final = {"Content-Type": "application/x-www-form-urlencoded", "Accept": "application/json"}
_REFUSALS: Final = (400, 401, 403)


class Credentials:
    """A fault means that the agent was not called. Raises `ConfigError` for a bad token URL."""

    def __init__(self, target: Target, transport: Transport, clock: Clock) -> None:
        self._target = target
        self._transport = transport
        self._clock = clock
        self._lock = asyncio.Lock()
        self._token: str | None = None
        self._scopes: tuple[str, ...] = ()  # of the token
        self._renew_at_s = 0.0
        pinned = target.oauth.token_url if target.oauth else None
        self._token_endpoint = Address.parse(pinned) if pinned else None

    async def build_headers(self, declared: Security | None) -> dict[str, str] | Fault:
        """`declared` is None until the card is known; then only the settings apply.

        A token endpoint may refuse a request without scopes. The card is then read without a token.
        """
        target = self._target
        headers = {}
        try:
            if target.token_file is not None:
                headers["Authorization"] = f"Bearer {await _read_token(target.token_file)}"
            if target.api_key_file is not None:
                name = target.api_key_header
                if not name and declared:
                    name = declared.api_key_header
                if name:
                    headers[name] = await _read_token(target.api_key_file)
                elif declared:
                    return Fault(Kind.AUTH, "a2a_api_key_undeclared")
            if target.oauth is not None and (declared or target.oauth.token_url):
                token = await self._get_token(target.oauth, declared or Security())
                if isinstance(token, Fault):
                    needs_scopes = declared is None and target.oauth.scopes is None
                    return headers if needs_scopes and token.kind is Kind.AUTH else token
                headers["Authorization"] = f"Bearer {token}"
        except ConfigError, files.FileError:
            return Fault(Kind.AUTH, "a2a_token_unreadable")
        return headers

    def discard_token(self, status: int) -> bool:
        """Drop an OAuth2 token that the agent rejected. Returns whether a new one may help."""
        if status in {401, 403}:
            self._token = None
        return status == 401 and self._target.oauth is not None

    async def _get_token(self, client: OAuthClient, declared: Security) -> str | Fault:
        """A token that was requested to read the card is replaced if the card names scopes."""
        scopes = declared.scopes if client.scopes is None else client.scopes
        async with self._lock:
            is_fresh = self._clock.mono_s() < self._renew_at_s
            if self._token is not None and is_fresh and set(scopes) <= set(self._scopes):
                return self._token
            address = self._token_endpoint or self._find_token_endpoint(declared)
            if address is None:
                return Fault(Kind.AUTH, "a2a_oauth_undeclared")
            started_s = self._clock.mono_s()
            response = await self._request_token(client, address, scopes)
            if isinstance(response, Response) and response.status in _REFUSALS:
                return Fault(Kind.AUTH, "a2a_oauth_refused")
            self._token, lifetime_s = _parse_token(response)
            self._scopes = scopes
            self._renew_at_s = started_s + lifetime_s * RENEW_AT_SHARE
            return self._token or Fault(Kind.NEVER_LEFT, "a2a_oauth_unavailable")

    def _find_token_endpoint(self, declared: Security) -> Address | None:
        """A card may name its own server, an `https:` URL or, for a local agent, this host."""
        if declared.token_url is None:
            return None
        agent = Address.parse(self._target.url)
        try:
            named = Address.parse(urllib.parse.urljoin(agent.url, declared.token_url))
        except ConfigError, ValueError:
            return None
        if named.socket is not None or named.fingerprint:
            return None
        if named.origin == Address.parse(agent.url).origin:
            return agent.with_path(named.path)
        hosts = {urllib.parse.urlsplit(address.origin).hostname for address in (agent, named)}
        return named if named.origin.startswith("https:") or hosts <= LOOPBACK else None

    async def _request_token(
        self, client: OAuthClient, address: Address, scopes: tuple[str, ...]
    ) -> Response | NoResponse:
        """RFC 6749 requires servers to accept HTTP Basic. Some accept only form fields."""
        text = await asyncio.to_thread(files.read_text, client.secret_file, RESPONSE_MAX_BYTES)
        login = {"client_id": client.client_id, "client_secret": text.strip(files.PADDING)}
        quoted = [urllib.parse.quote_plus(value) for value in login.values()]
        basic = base64.b64encode(":".join(quoted).encode())
        form = {"grant_type": "client_credentials"}
        if scopes:
            form["scope"] = " ".join(scopes)
        target = self._target
        limits = CallLimits(target.connect_timeout_s, target.request_timeout_s, RESPONSE_MAX_BYTES)

        async def post(headers: dict[str, str], fields: dict[str, str]) -> Response | NoResponse:
            body = urllib.parse.urlencode(form | fields).encode()
            return await self._transport.call(
                "POST", address, headers=_FORM | headers, limits=limits, body=body, fresh=True
            )

        response = await post({"Authorization": f"Basic {basic.decode()}"}, {})
        refused = isinstance(response, Response) and response.status in _REFUSALS
        return await post({}, login) if refused else response


async def _read_token(path: Path) -> str:
    return (await asyncio.to_thread(read_token, path)).decode()


def _parse_token(response: Response | NoResponse) -> tuple[str | None, float]:
    """Return the access token, if there is one, and its lifetime."""
    if isinstance(response, NoResponse) or response.status != 200:
        return None, 0.0
    try:
        fields = as_dict(parse_body(response.body))
    except BadResponseError:
        return None, 0.0
    token = fields.get("access_token")
    lifetime = str(fields.get("expires_in"))
    if not isinstance(token, str) or not re.fullmatch("[!-~]+", token):
        token = None
    # Without a valid lifetime, the token is kept until the agent rejects it.
    if not re.fullmatch(r"[0-9]{1,10}(\.[0-9]+)?", lifetime):
        return token, math.inf
    return token, float(lifetime)
