"""Send HTTP requests to a forge's API, and turn failures into errors that name their cause."""

import contextlib
import json
from collections.abc import AsyncIterator, Iterator, Mapping
from email.utils import mktime_tz, parsedate_tz
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import urlencode, urljoin

import aiohttp
from yarl import URL

from corral.core.clock import mono_s
from corral.core.errors import UnavailableError
from corral.core.http.client import find_cause
from corral.core.shapes import parse_object
from corral.core.text import printable
from corral.runner.forge.api import rate_limits
from corral.runner.forge.api.rate_limits import RateLimit
from corral.runner.forge.api.response_cache import JsonResponse, ResponseCache
from corral.runner.forge.routes import ForgeRoute, hide_token

RESPONSE_MAX_BYTES: Final = 16 * 1024 * 1024
LOG_END_BYTES: Final = 256 * 1024
REASON_MAX_CHARS: Final = 400
PAGES_MAX: Final = 30
PAGE_ITEMS: Final = 100
RATE_LIMIT_DEFAULT_S: Final = 60.0
SHAPE_ERRORS: Final = (LookupError, TypeError, AttributeError, ValueError)


class ForgeError(UnavailableError):
    """A failed call to a forge.

    `status` is the HTTP status, 0 without a response, and 429 for any rate limit. `wait_s` is how
    long the forge asks to wait before the next request.
    """

    def __init__(self, message: str, status: int = 0, *, hint: str = "", wait_s: float = 0) -> None:
        super().__init__(message, hint=hint)
        self.status = status
        self.wait_s = wait_s

    @property
    def is_temporary(self) -> bool:
        """Whether the same call may succeed later: this is an outage or a rate limit."""
        is_outage = not self.status or self.status >= HTTPStatus.INTERNAL_SERVER_ERROR
        return is_outage or self.status == HTTPStatus.TOO_MANY_REQUESTS

    @property
    def is_denied(self) -> bool:
        """Whether the forge refuses the token or the call, or calls the subject missing."""
        return self.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND)

    @property
    def is_refusal(self) -> bool:
        """Whether the forge refuses this one call, though it accepts the token."""
        return not self.is_temporary and self.status != HTTPStatus.UNAUTHORIZED


def build_limit_error(wait_s: float) -> ForgeError:
    """Return the error for a rate limit that ends in `wait_s` seconds."""
    message = f"the forge's rate limit is reached, for {wait_s:.0f} s"
    return ForgeError(message, HTTPStatus.TOO_MANY_REQUESTS, wait_s=wait_s)


@contextlib.contextmanager
def convert_shape_errors(route: ForgeRoute) -> Iterator[None]:
    """Raise a `ForgeError` in the place of any of `SHAPE_ERRORS` from the block."""
    try:
        yield
    except SHAPE_ERRORS as error:
        message = f"{route['url']} does not respond like {route['kind']}"
        raise ForgeError(message, hint="check the project's forge and forge_url") from error


class IgnoreRefusal:
    """A context that goes on after its block if the forge refuses a call in it."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> bool:
        return isinstance(error, ForgeError) and error.is_refusal


class Client:
    """An HTTP client for one repository's API, which adds the token and raises `ForgeError`.

    A path is relative to `root`, unless it is a whole URL. The token never goes to a URL from a
    response. `requests` counts the requests that carried it, and `limits` has the rate limits that
    the forge has stated. With a `cache`, each GET of JSON is conditional. Once the forge has said
    to wait, calls fail without a request until that time is over.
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
        self.limits: dict[str, RateLimit] = {}
        self.cache: ResponseCache | None = None
        self.first_date = ""  # the `Date` header of the first response: the forge's own clock
        self._paused_until_s = 0.0
        self._outage: ForgeError | None = None  # the server's error, if that has asked for the wait

    @property
    def wait_s(self) -> float:
        """The seconds that are left of a wait that the forge has asked for."""
        return max(0, self._paused_until_s - mono_s())

    @property
    def forge_time_s(self) -> int:
        """The forge's own clock at its first response, in Unix seconds, or 0 if it did not say."""
        parts = parsedate_tz(self.first_date)
        return mktime_tz(parts) if parts else 0

    async def call(self, method: str, path: str, body: object = None, **query: object) -> Any:
        """Send one request, with `body` as JSON, and return the parsed response."""
        return (await self._request_json(method, path, query, body)).body

    async def find(self, path: str, **query: object) -> Any:
        """GET the JSON at a path, or return None if the path does not exist."""
        try:
            return await self.call("GET", path, **query)
        except ForgeError as error:
            if error.status != HTTPStatus.NOT_FOUND:
                raise
            return None

    async def read_if_allowed(self, path: str, **query: object) -> Any:
        """GET the JSON at a path, or return None if it is missing or the token may not read it."""
        with IgnoreRefusal():
            return await self.call("GET", path, **query)
        return None

    async def read_pages(
        self, path: str, key: str = "", *, may_be_bare: bool = False, **query: object
    ) -> list[Any]:
        """GET all pages of a list, and return its items.

        If each page is an object, `key` names its list. With `may_be_bare`, a page may also be
        that list itself. More than `PAGES_MAX` pages raise a `ForgeError` with the status 200.
        """
        items: list[Any] = []
        for page in range(1, PAGES_MAX + 1):
            paged = {**query, self.size_key: PAGE_ITEMS, "page": page}
            response = await self._request_json("GET", path, paged)
            is_bare = may_be_bare and isinstance(response.body, list)
            added = response.body[key] if key and not is_bare else response.body
            items += added or []
            # Gitea may send no link. And a cached page that is full may since have got a next one.
            has_more = response.has_next_page or len(items) < response.total_count
            if self.cache and len(added or ()) >= PAGE_ITEMS:
                has_more = True
            if not added or not has_more:
                return items
        raise ForgeError(f"the forge's list has more than {PAGES_MAX} pages", HTTPStatus.OK)

    async def read_log(self, path: str) -> str:
        """Download a job's log, and return its end.

        The forge may redirect to a storage server, which does not get the token.
        """
        async with self._request("GET", self._build_url(path, {})) as response:
            if response.status == HTTPStatus.OK:
                return await _read_tail(response)
            if "Location" not in response.headers:
                raise self._build_error(response, await _read_tail(response))
            url = URL(urljoin(str(response.url), response.headers["Location"]), encoded=True)
        try:
            async with self._http.get(url) as stored:
                if stored.status in (HTTPStatus.NOT_FOUND, HTTPStatus.GONE):
                    return ""  # the job wrote none, or it has expired
                stored.raise_for_status()
                return await _read_tail(stored)
        except aiohttp.ClientError, OSError, ValueError:
            host = printable(url.host or "")
            message = f"could not download the log from {host}"
            hint = f"if a proxy or firewall limits the runner's hosts, allow {host}"
            raise ForgeError(message, hint=hint) from None

    async def read_as(self, path: str, media_type: str) -> Any:
        """GET the JSON at a path in this media type, without the cache."""
        async with self._request("GET", self._build_url(path, {}), accept=media_type) as response:
            return await self._read_json(response)

    def open_file(self, url: str) -> contextlib.AbstractAsyncContextManager[aiohttp.ClientResponse]:
        """GET a URL of the forge with the token. The caller handles errors and redirects."""
        return self._request("GET", url)

    def _build_url(self, path: str, query: Mapping[str, object]) -> str:
        if not path.startswith(("http://", "https://")):
            path = self._root + path
        return f"{path}?{urlencode(query, doseq=True)}"

    async def _request_json(
        self, method: str, path: str, query: Mapping[str, object], body: object = None
    ) -> JsonResponse:
        """Send a request, and return its parsed response, or the cached one if that is current."""
        url = self._build_url(path, query)
        cache = self.cache if method == "GET" else None
        cached = cache.read(url) if cache else None
        async with self._request(method, url, body, cached.etag if cached else "") as response:
            has_next_page = "next" in response.links
            if cached and response.status == HTTPStatus.NOT_MODIFIED:
                return cached._replace(has_next_page=cached.has_next_page or has_next_page)
            parsed = JsonResponse(
                body=await self._read_json(response),
                etag=response.headers.get("ETag", ""),
                has_next_page=has_next_page,
                total_count=int(response.headers.get("X-Total-Count", 0)),
            )
        if cache:
            cache.write(url, parsed)
        return parsed

    @contextlib.asynccontextmanager
    async def _request(
        self, method: str, url: str, body: object = None, etag: str = "", accept: str = ""
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Send a request with the token, and yield the response. Redirects are not followed."""
        if self.wait_s:
            raise self._outage or build_limit_error(self.wait_s)
        self.requests += 1
        headers = {"Authorization": f"Bearer {self._route['token']}", "User-Agent": "Corral"}
        if accept:
            headers["Accept"] = accept
        if etag:
            headers["If-None-Match"] = etag
        try:
            async with self._http.request(
                method, URL(url, encoded=True), json=body, headers=headers, allow_redirects=False
            ) as response:
                self._record_limits(response)
                self.first_date = self.first_date or response.headers.get("Date", "")
                yield response
        except (aiohttp.ClientError, OSError, ValueError) as error:
            if cause := find_cause(error):
                raise ForgeError(cause.text, hint=cause.hint) from None
            raise ForgeError(f"{self._route['url']} gave no usable response") from None

    def _record_limits(self, response: aiohttp.ClientResponse) -> None:
        """Note the limits and the wait that a response states. A 304 counts against no limit."""
        for name, limit in rate_limits.parse_rate_limits(response.headers).items():
            used = self.limits[name].used if name in self.limits else 0
            if response.status != HTTPStatus.NOT_MODIFIED:
                used += 1
            self.limits[name] = limit._replace(used=used)
        self._pause(rate_limits.read_retry_after_s(response.headers))

    def _pause(self, wait_s: float) -> None:
        if wait_s > self.wait_s:
            self._paused_until_s = mono_s() + wait_s
            self._outage = None

    async def _read_json(self, response: aiohttp.ClientResponse) -> Any:
        """Return the response's parsed body. Raises `ForgeError` for a redirect or an error."""
        text = await _read_whole(response)
        if response.status >= HTTPStatus.MULTIPLE_CHOICES:
            raise self._build_error(response, text)
        return json.loads(text)

    def _build_error(self, response: aiohttp.ClientResponse, text: str) -> ForgeError:
        """Return the error for a failed response, with its likely cause and what to do about it."""
        status = response.status
        reason = _read_reason(text)
        reason = hide_token(self._route, printable(reason).encode()).decode()
        said = f"HTTP {status} {reason[:REASON_MAX_CHARS]}".strip()
        token = f"the token in {self._route['variable']}"
        wait_s = rate_limits.read_wait_s(response.headers)
        is_forbidden = status == HTTPStatus.FORBIDDEN
        mentions_limit = wait_s > 0 or "rate limit" in reason.lower()
        if status == HTTPStatus.TOO_MANY_REQUESTS or (is_forbidden and mentions_limit):
            wait_s = wait_s or RATE_LIMIT_DEFAULT_S
            self._pause(wait_s)
            return build_limit_error(wait_s)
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
        error = ForgeError(f"the forge responds with {said}", status, hint=hint, wait_s=wait_s)
        if self.wait_s and error.is_temporary:
            self._outage = error
        return error


async def _read_whole(response: aiohttp.ClientResponse) -> str:
    """Return the body as text. Raises `ForgeError` as soon as it is too large."""
    body = bytearray()
    async for chunk in response.content.iter_any():
        body += chunk
        if len(body) > RESPONSE_MAX_BYTES:
            limit = f"{RESPONSE_MAX_BYTES // 2**20} MiB"
            raise ForgeError(f"the forge's response is larger than {limit}", HTTPStatus.OK)
    return body.decode(errors="replace")


async def _read_tail(response: aiohttp.ClientResponse) -> str:
    """Read the whole body, and return its last `LOG_END_BYTES` as text."""
    end = bytearray()
    async for chunk in response.content.iter_any():
        end += chunk
        del end[:-LOG_END_BYTES]
    return end.decode(errors="replace")


def _read_reason(text: str) -> str:
    """Return the forge's own explanation from the JSON of an error, or ""."""
    fields = parse_object(text.encode())
    keys = ("message", "errors", "error", "error_description")
    return " ".join(str(fields[key]) for key in keys if fields.get(key))
