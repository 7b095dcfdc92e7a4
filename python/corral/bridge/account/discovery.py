"""Find a homeserver's client API through `/.well-known/matrix/client`."""

import json
from typing import Final

import aiohttp
from yarl import URL

from corral.bridge.matrix.fields import as_dict, as_text
from corral.core.errors import UnavailableError

TIMEOUT_S: Final = 20.0
RESPONSE_MAX_BYTES: Final = 65_536
_HINT: Final = "check the account's user id, or set homeserver_url (--homeserver)"


async def discover_homeserver(server_name: str) -> str:
    """Return the base URL. It is always HTTPS, because a password will be sent to it."""
    timeout = aiohttp.ClientTimeout(total=TIMEOUT_S)
    try:
        async with aiohttp.ClientSession(timeout=timeout) as http:
            own = URL(f"https://{server_name}")
            # The specification asks the host without its port, which only federation uses.
            named = await _fetch_json(http, own.with_port(None) / ".well-known/matrix/client")
            base_url = as_text(as_dict(named, "m.homeserver").get("base_url")) or str(own)
            url = URL(base_url.rstrip("/"))
            if url.scheme != "https":
                raise UnavailableError(
                    f"{server_name} names a homeserver without HTTPS", hint=_HINT
                )
            if "versions" in as_dict(await _fetch_json(http, url / "_matrix/client/versions")):
                return str(url)
    except (aiohttp.ClientError, TimeoutError, ValueError) as error:
        problem = f"could not reach {server_name} ({type(error).__name__})"
        raise UnavailableError(problem, hint=_HINT) from error
    raise UnavailableError(f"found no Matrix homeserver for {server_name}", hint=_HINT)


async def _fetch_json(http: aiohttp.ClientSession, url: URL) -> object:
    """Return None if there is no such document."""
    async with http.get(url) as response:
        if response.status >= 500:
            response.raise_for_status()
        if any(step.url.scheme != "https" for step in (*response.history, response)):
            raise ValueError("redirected to a URL without HTTPS")
        body = b""
        while len(body) < RESPONSE_MAX_BYTES and (part := await response.content.readany()):
            body += part
        try:
            return json.loads(body) if response.status == 200 else None
        except (ValueError, RecursionError):
            return None
