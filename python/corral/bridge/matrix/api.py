"""HTTP transport for mautrix, with the limits that a service needs.

It does not retry (the ledger does), log requests (they hold message content) or follow
redirects. Response size is limited, and errors keep the delay that a 429 asks for.
"""

import contextlib
import logging
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final, Protocol, cast

from aiohttp import ClientError, ClientResponse, ClientSession
from mautrix.api import HTTPAPI
from mautrix.errors import MatrixConnectionError, MatrixRequestError
from yarl import URL

from corral.bridge.matrix.fields import as_dict, as_text
from corral.core import codec
from corral.core.http.client import find_cause
from corral.core.shapes import parse_object

RESPONSE_MAX_BYTES: Final = 32 * 1024 * 1024
RETRY_AFTER_DEFAULT_MS: Final = 1_000
RETRY_AFTER_MAX_MS: Final = 10 * 60 * 1_000
_APPROVAL_STAGES: Final = ("m.oauth", "org.matrix.cross_signing_reset")
_PRINTABLE_URL: Final = re.compile(r"https?://[!-~]{1,2000}")


class HomeserverError(MatrixRequestError):
    """A response other than 2xx. `errcode` is the Matrix error code, or empty.

    `said` is the server's error text. It may quote message content, so never log it.
    """

    is_soft_logout = False  # the token has expired, but its device still exists
    session = ""  # of the user-interactive authentication that a 401 asks for
    approval_url = ""  # where that authentication takes place in a browser
    has_delay = False  # `retry_after_ms` is the server's, and not the default

    def __init__(self, status: int, errcode: str, retry_after_ms: int, said: str) -> None:
        super().__init__(f"HTTP {status} {errcode}".strip())
        self.http_status = status
        self.errcode = errcode
        self.retry_after_ms = retry_after_ms
        self.said = said
        self.message = ""  # mautrix reads it


class BadResponseError(MatrixConnectionError):
    """A response that is too long or is not a JSON object."""


REQUEST_ERRORS: Final = (HomeserverError, MatrixConnectionError, TimeoutError)


def error_code(error: Exception) -> str:
    """Name a failure for a log line, without quoting anything."""
    if cause := find_cause(error):
        return cause.code
    return str(getattr(error, "errcode", "") or getattr(error, "code", type(error).__name__))


async def read_optional(request: Awaitable[dict[str, Any]]) -> dict[str, Any] | None:
    """Return the response, or None if the homeserver has no such resource."""
    try:
        return await request
    except HomeserverError as error:
        if error.errcode == "M_NOT_FOUND":  # a proxy's bare 404 proves nothing
            return None
        raise


class Authorize(Protocol):
    """Calls `send` with an access token, again if it had to be renewed."""

    async def __call__[T](self, send: Callable[[str], Awaitable[T]], path: str) -> T: ...


class Api(HTTPAPI):
    """A connection to the homeserver. `identity` is added to every query.

    `authorize` replaces `token`.

    `request` raises `HomeserverError` for an error response, and `MatrixConnectionError` or
    `TimeoutError` if there is no usable response.
    """

    def __init__(
        self,
        base_url: str,
        token: str,
        session: ClientSession,
        identity: Mapping[str, str] | None = None,
        *,
        authorize: Authorize | None = None,
    ) -> None:
        self._transport = _Transport(session, identity or {}, authorize)
        silent = logging.getLogger("corral.bridge.mautrix")
        silent.disabled = True
        super().__init__(
            base_url,
            token,
            client_session=cast(ClientSession, self._transport),
            default_retry_count=0,
            log=cast(Any, silent),
        )

    async def download(self, uri: str, max_bytes: int, *, authenticated: bool) -> bytes:
        """Read an `mxc:` file. mautrix's own download checks neither status nor size.

        Media may be redirected to a CDN; aiohttp does not pass the token to another origin.
        """
        url = self.get_download_url(uri, authenticated=authenticated)
        transport = self._transport

        async def send(token: str) -> bytes:
            async with transport.session.get(
                url, params=transport.identity, headers={"Authorization": f"Bearer {token}"}
            ) as response:
                await _raise_for_status(response)
                return await _read_limited(response, max_bytes)

        try:
            if transport.authorize:
                return await transport.authorize(send, url.path)
            return await send(self.token)
        except BadResponseError:
            raise HomeserverError(413, "M_TOO_LARGE", 0, "") from None
        except ClientError as error:
            raise MatrixConnectionError(type(error).__name__) from error


@dataclass(frozen=True)
class _Response:
    status: int
    body: dict[str, Any]

    async def json(self) -> dict[str, Any]:
        return self.body


@dataclass(frozen=True)
class _Transport:
    """The `client_session` given to mautrix: it passes on only checked, successful responses."""

    session: ClientSession
    identity: Mapping[str, str]
    authorize: Authorize | None = None

    def __getattr__(self, name: str) -> Any:
        return getattr(self.session, name)

    @contextlib.asynccontextmanager
    async def request(
        self, method: str, url: URL, *, params: Mapping[str, str], **options: Any
    ) -> AsyncIterator[_Response]:
        query = [*self.identity.items(), *params.items()]

        async def send(token: str = "") -> tuple[int, bytes]:
            if token:
                options["headers"] = {**options["headers"], "Authorization": f"Bearer {token}"}
            async with self.session.request(
                method, url, params=query, allow_redirects=False, **options
            ) as response:
                await _raise_for_status(response)
                return response.status, await _read_limited(response, RESPONSE_MAX_BYTES)

        if self.authorize and isinstance(options.get("data"), AsyncIterator):
            options["data"] = b"".join([part async for part in options["data"]])  # to repeat it
        if self.authorize:
            status, raw = await self.authorize(send, url.path)
        else:
            status, raw = await send()
        if url.name == "state":  # a room's full state is the only response that is an array
            raw = b'{"chunk":%b}' % raw
        body = codec.parse(raw)
        if not isinstance(body, dict):
            raise BadResponseError("not a JSON object")
        yield _Response(status, body)


async def _raise_for_status(response: ClientResponse) -> None:
    if 200 <= response.status < 300:
        return
    fields = parse_object(await _read_limited(response, RESPONSE_MAX_BYTES))
    errcode = fields.get("errcode")
    said = fields.get("error")
    delay_ms = _retry_after_ms(fields, response.headers.get("Retry-After"))
    error = HomeserverError(
        status=response.status,
        errcode=errcode if isinstance(errcode, str) else "",
        retry_after_ms=RETRY_AFTER_DEFAULT_MS if delay_ms is None else delay_ms,
        said=said if isinstance(said, str) else "",
    )
    error.is_soft_logout = fields.get("soft_logout") is True
    error.session = as_text(fields.get("session")) or ""
    error.approval_url = _find_approval_url(fields)
    error.has_delay = delay_ms is not None
    raise error


def _find_approval_url(fields: dict[str, Any]) -> str:
    for stage in _APPROVAL_STAGES:
        url = as_text(as_dict(fields, "params", stage).get("url")) or ""
        if _PRINTABLE_URL.fullmatch(url):
            return url
    return ""


async def _read_limited(response: ClientResponse, max_bytes: int) -> bytes:
    parts = []
    size = 0
    async for part in response.content.iter_any():
        size += len(part)
        if size > max_bytes:
            raise BadResponseError("too long")
        parts.append(part)
    return b"".join(parts)


def _retry_after_ms(fields: dict[str, Any], header: str | None) -> int | None:
    """Read the delay from the header (seconds) or, for older servers, the body (milliseconds)."""
    value: float = 0
    in_body = fields.get("retry_after_ms")
    if header is not None and header.isascii() and header.isdigit():
        value = int(header) * 1_000
    if isinstance(in_body, int | float) and not isinstance(in_body, bool):
        value = in_body
    # NaN fails this comparison too.
    return int(min(value, RETRY_AFTER_MAX_MS)) if value > 0 else None
