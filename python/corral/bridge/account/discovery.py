"""Find a homeserver's client API through `/.well-known/matrix/client`."""

import json
from typing import Final

import aiohttp
from yarl import URL

from corral.bridge.matrix.fields import as_dict, as_text
from corral.core.errors import UnavailableError
from corral.core.http.client import find_cause, open_session

TIMEOUT_S: Final = 20.0
RESPONSE_MAX_BYTES: Final = 65_536
LOOPBACK_HOSTS: Final = ("localhost", "127.0.0.1", "::1")
_FAILURES: Final = (aiohttp.ClientError, TimeoutError, ValueError)
_HINT: Final = "check the account's user id, or set homeserver_url (--homeserver)"


async def discover_homeserver(server_name: str) -> str:
    """Return the base URL. A password goes there, so only this machine may do without HTTPS."""
    problem = f"found no Matrix homeserver for {server_name}"
    cause = None
    async with open_session(aiohttp.ClientTimeout(total=TIMEOUT_S)) as http:
        for origin in _list_origins(server_name):
            try:
                if url := await _ask_origin(http, origin):
                    return url
            except _FAILURES as error:
                problem = f"could not reach {server_name} ({type(error).__name__})"
                cause = cause or find_cause(error)
    if cause:
        raise UnavailableError(f"could not reach {server_name}: {cause.text}", hint=cause.hint)
    raise UnavailableError(problem, hint=_HINT)


async def check_homeserver(url: str) -> None:
    """Raise `UnavailableError` with the cause, unless a homeserver responds at the base URL."""
    try:
        async with open_session(aiohttp.ClientTimeout(total=TIMEOUT_S)) as http:
            if await _is_homeserver(http, URL(url)):
                return
    except _FAILURES as error:
        if cause := find_cause(error):
            raise UnavailableError(
                f"could not reach {url}: {cause.text}", hint=cause.hint
            ) from None
    raise UnavailableError(
        f"no Matrix homeserver responds at {url}",
        hint="check the network, and homeserver_url (--homeserver)",
    )


def _list_origins(server_name: str) -> list[URL]:
    """The specification asks the host without its port. Apps ask the name as it is written."""
    try:
        written = URL(f"https://{server_name}")
    except ValueError:
        return []
    if written.host in LOOPBACK_HOSTS:
        fallback = written.with_scheme("http")
    else:
        fallback = written.with_port(None)
    return [written] if fallback == written else [written, fallback]


async def _ask_origin(http: aiohttp.ClientSession, origin: URL) -> str | None:
    """Return the base URL that the origin names, or its own, if a homeserver responds there."""
    well_known = await _fetch_json(http, origin / ".well-known/matrix/client")
    base_url = as_text(as_dict(well_known, "m.homeserver").get("base_url")) or str(origin)
    url = URL(base_url.rstrip("/"))
    if url.scheme != "https" and not (origin.host in LOOPBACK_HOSTS and url.host in LOOPBACK_HOSTS):
        raise UnavailableError(f"{origin.host} names a homeserver without HTTPS", hint=_HINT)
    return str(url) if await _is_homeserver(http, url) else None


async def _is_homeserver(http: aiohttp.ClientSession, url: URL) -> bool:
    return "versions" in as_dict(await _fetch_json(http, url / "_matrix/client/versions"))


async def _fetch_json(http: aiohttp.ClientSession, url: URL) -> object:
    """Return None if there is no such document."""
    async with http.get(url) as response:
        if response.status >= 500:
            response.raise_for_status()
        if any(step.url.scheme != url.scheme for step in (*response.history, response)):
            raise ValueError("redirected to another scheme")
        body = b""
        while len(body) < RESPONSE_MAX_BYTES:
            part = await response.content.readany()
            if not part:
                break
            body += part
        try:
            return json.loads(body) if response.status == 200 else None
        except ValueError, RecursionError:
            return None
