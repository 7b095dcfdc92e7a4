"""Requests to one repository's API, and the causes of their failures."""

import contextlib
import json
import time
from collections.abc import AsyncIterator, Mapping
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import urlencode, urljoin

import aiohttp
from yarl import URL

from corral.core.errors import UnavailableError
from corral.core.failures.waits import parse_date, parse_retry_after
from corral.core.http.client import find_cause
from corral.core.http.probe import parse_object
from corral.core.text import printable
from corral.runner.forge.routes import ForgeRoute, hide_token

RESPONSE_MAX_BYTES: Final = 16 * 1024 * 1024
LOG_END_BYTES: Final = 256 * 1024
REASON_MAX_CHARS: Final = 400
PAGES_MAX: Final = 30
RATE_LIMIT_DEFAULT_S: Final = 60.0


class ForgeError(UnavailableError):
    """A failed call to a forge. `status` is 0 without a response, and 429 for any rate limit."""

    def __init__(self, message: str, status: int = 0, *, hint: str = "", wait_s: float = 0) -> None:
        super().__init__(message, hint=hint)
        self.status = status
        self.wait_s = wait_s

    @property
    def is_temporary(self) -> bool:
        is_outage = not self.status or self.status >= HTTPStatus.INTERNAL_SERVER_ERROR
        return is_outage or self.status == HTTPStatus.TOO_MANY_REQUESTS

    @property
    def is_refusal(self) -> bool:
        """Whether the forge refuses this one call, though it accepts the token."""
        return not self.is_temporary and self.status != HTTPStatus.UNAUTHORIZED


class Client:
    """A client of the API at `root`. It never sends the token to a URL from a response.

    A path is below `root`, unless it is a whole URL. `requests` counts those that had the token.
    """

    def __init__(
        self, http: aiohttp.ClientSession, route: ForgeRoute, root: str, scopes: str
    ) -> None:
        self._http = http
        self._route = route
        self._root = root
        self._scopes = scopes
        self.size_key = "limit" if route["kind"] == "gitea" else "per_page"
        self.requests = 0

    async def call(self, method: str, path: str, body: object = None, **query: object) -> Any:
        async with self._request(method, path, query, body) as response:
            return await self._read_json(response)

    async def find(self, path: str, **query: object) -> Any:
        """Return None if the path does not exist."""
        try:
            return await self.call("GET", path, **query)
        except ForgeError as error:
            if error.status != HTTPStatus.NOT_FOUND:
                raise
            return None

    async def read_if_allowed(self, path: str, **query: object) -> Any:
        """Return None if the path does not exist, or if this token may not read it."""
        try:
            return await self.call("GET", path, **query)
        except ForgeError as error:
            if not error.is_refusal:
                raise
            return None

    async def read_pages(self, path: str, key: str = "", **query: object) -> list[Any]:
        """Return a whole list. `key` names it where each page is an object."""
        items: list[Any] = []
        for page in range(1, PAGES_MAX + 1):
            paged = {**query, self.size_key: 100, "page": page}
            async with self._request("GET", path, paged) as response:
                body = await self._read_json(response)
            added = body[key] if key else body
            items += added or []
            total = int(response.headers.get("X-Total-Count", 0))  # Gitea may send no link
            if not added or ("next" not in response.links and len(items) >= total):
                return items
        raise ForgeError(f"the forge's list has more than {PAGES_MAX} pages", HTTPStatus.OK)

    async def read_log(self, path: str) -> str:
        """Return a log's end. It may be on a storage server, which gets no token."""
        async with self._request("GET", path, {}) as response:
            if response.status == HTTPStatus.OK:
                return await _read_end(response)
            if "Location" not in response.headers:
                raise self._explain(response, await _read_end(response))
            url = URL(urljoin(str(response.url), response.headers["Location"]), encoded=True)
        try:
            async with self._http.get(url, raise_for_status=True) as stored:
                return await _read_end(stored)
        except (aiohttp.ClientError, OSError, ValueError):
            host = printable(url.host or "")
            message = f"could not download the log from {host}"
            hint = f"if a proxy or firewall limits the runner's hosts, allow {host}"
            raise ForgeError(message, hint=hint) from None

    @contextlib.asynccontextmanager
    async def _request(
        self, method: str, path: str, query: Mapping[str, object], body: object = None
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        if not path.startswith(("http://", "https://")):
            path = self._root + path
        url = URL(f"{path}?{urlencode(query, doseq=True)}", encoded=True)
        self.requests += 1
        headers = {"Authorization": f"Bearer {self._route['token']}", "User-Agent": "Corral"}
        try:
            async with self._http.request(
                method, url, json=body, headers=headers, allow_redirects=False
            ) as response:
                yield response
        except (aiohttp.ClientError, OSError, ValueError) as error:
            if cause := find_cause(error):
                raise ForgeError(cause.text, hint=cause.hint) from None
            raise ForgeError(f"{self._route['url']} gave no usable response") from None

    async def _read_json(self, response: aiohttp.ClientResponse) -> Any:
        text = await _read_end(response, RESPONSE_MAX_BYTES)
        if response.status >= HTTPStatus.MULTIPLE_CHOICES:
            raise self._explain(response, text)
        return json.loads(text)

    def _explain(self, response: aiohttp.ClientResponse, text: str) -> ForgeError:
        status = response.status
        reason = _read_reason(text)
        reason = hide_token(self._route, printable(reason).encode()).decode()
        said = f"HTTP {status} {reason[:REASON_MAX_CHARS]}".strip()
        token = f"the token in {self._route['variable']}"
        wait_s = _read_wait(response.headers)
        is_forbidden = status == HTTPStatus.FORBIDDEN
        is_limited = is_forbidden and (wait_s > 0 or "rate limit" in reason.lower())
        if is_limited or status == HTTPStatus.TOO_MANY_REQUESTS:
            wait_s = wait_s or RATE_LIMIT_DEFAULT_S
            message = f"the forge's rate limit is reached, for {wait_s:.0f} s"
            return ForgeError(message, HTTPStatus.TOO_MANY_REQUESTS, wait_s=wait_s)
        if status == HTTPStatus.UNAUTHORIZED:
            message = f"{token} has expired or is invalid: {said}"
            return ForgeError(message, status, hint="the operator must replace it")
        if is_forbidden:
            needed = printable(response.headers.get("X-Accepted-GitHub-Permissions", self._scopes))
            message = f"{token} lacks a scope or permission: {said}"
            return ForgeError(message, status, hint=f"it needs {needed}")
        hint = ""
        if status == HTTPStatus.NOT_FOUND:
            hint = f"check that {token} has access to {self._route['repository']}"
        elif status < HTTPStatus.BAD_REQUEST:
            hint = "if the repository has moved, the operator must update the project's remote"
        return ForgeError(f"the forge responds with {said}", status, hint=hint, wait_s=wait_s)


async def _read_end(response: aiohttp.ClientResponse, max_bytes: int = LOG_END_BYTES) -> str:
    end = bytearray()
    async for chunk in response.content.iter_any():
        end += chunk
        del end[:-max_bytes]
    return end.decode(errors="replace")


def _read_reason(text: str) -> str:
    fields = parse_object(text.encode())
    keys = ("message", "errors", "error", "error_description")
    return " ".join(str(fields[key]) for key in keys if fields.get(key))


def _read_wait(headers: Mapping[str, str]) -> float:
    date = headers.get("Date", "")
    wait_s = max(0, parse_retry_after(headers.get("Retry-After", ""), date))
    for prefix in ("X-RateLimit", "RateLimit"):
        reset = headers.get(f"{prefix}-Reset", "")
        if headers.get(f"{prefix}-Remaining") == "0" and reset.isdecimal():
            wait_s = max(wait_s, 1, int(reset) - (parse_date(date) or time.time()))
    return wait_s
