"""Send the requests of git and Git LFS to a project's server, and relay its responses."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Collection, Mapping
from http import HTTPStatus
from typing import Final, NamedTuple

import aiohttp
from aiohttp import web
from yarl import URL

from corral.core.http import client
from corral.core.http.proxies import ProxyUrlError, find_proxy
from corral.runner.forge import routes
from corral.runner.network.tunnels import CONNECT_TIMEOUT_S

SILENCE_MAX_S: Final = 600
_NOT_SENT: Final = (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError, ProxyUrlError)
_DENIALS: Final = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND)

Body = bytes | AsyncIterator[bytes] | None


class RefusedError(Exception):
    """A request was refused, and the server has certainly changed nothing. Git shows why."""


class Call(NamedTuple):
    """One request to a repository: a POST if it has a body. An upstream's must be bytes."""

    repository: str
    path: str  # below the repository's URL
    headers: Mapping[str, str]
    body: Body
    expected: Collection[str]  # the content types of a good response
    writes: bool = False


class GitServer:
    """A project's server, as the proxy reaches it. Methods raise `RefusedError`."""

    def __init__(self, route: routes.ForgeRoute, http: aiohttp.ClientSession) -> None:
        self._route = route
        self._http = http

    @contextlib.asynccontextmanager
    async def call(self, call: Call) -> AsyncIterator[aiohttp.ClientResponse]:
        """Send a request with the token, and yield the response if it is of the expected kind."""
        route = self._route
        if not route["token"]:
            raise RefusedError(f"{route['variable']} holds no token; tell the operator")
        url = f"{route['url']}/{call.repository}.git/{call.path}"
        authorization = {"Authorization": routes.format_git_authorization(route)}
        response = await self.send(url, {**call.headers, **authorization}, call.body)
        status = response.status
        if status in _DENIALS and call.repository != route["repository"]:
            # A token that is limited to the fork may be refused what everybody can read.
            response.close()
            response = await self.send(url, call.headers, call.body)
        async with response:
            if HTTPStatus.MULTIPLE_CHOICES <= response.status < HTTPStatus.INTERNAL_SERVER_ERROR:
                raise RefusedError(_explain_status(route, call, status))
            if response.status != HTTPStatus.OK or response.content_type not in call.expected:
                raise aiohttp.ClientError
            yield response

    async def send(
        self, url: str, headers: Mapping[str, str], body: Body = None
    ) -> aiohttp.ClientResponse:
        """Send a request with only these headers, and follow no redirect."""
        target = URL(url, encoded=True)
        try:
            return await self._http.request(
                "GET" if body is None else "POST",
                target,
                headers={"User-Agent": "git/2 (Corral)", **headers},
                data=body,
                proxy=find_proxy(url),
                timeout=aiohttp.ClientTimeout(connect=CONNECT_TIMEOUT_S, sock_read=SILENCE_MAX_S),
                allow_redirects=False,
            )
        except _NOT_SENT as error:
            cause = client.find_cause(error)
            detail = f": {cause.text}" if cause else ""
            raise RefusedError(f"{target.origin()} is unreachable{detail}") from None

    async def relay(
        self, request: web.BaseRequest, response: aiohttp.ClientResponse, content_type: str
    ) -> web.StreamResponse:
        """Pass a response's body on to the agent, with the token overwritten."""
        stream = web.StreamResponse(headers={"Content-Type": content_type})
        held_bytes = max(map(len, routes.list_token_forms(self._route)))
        tail = b""  # may be the token's beginning
        try:
            await stream.prepare(request)
            async for chunk in response.content.iter_any():
                data = routes.hide_token(self._route, tail + chunk)
                tail = data[-held_bytes:]
                await stream.write(data[:-held_bytes])
            await stream.write(tail)
        except aiohttp.ClientError, OSError:
            if request.transport:  # a response that was cut must not look complete
                request.transport.close()
        return stream


async def read_up_to(stream: aiohttp.StreamReader, size: int) -> bytes:
    """Read `size` bytes, or fewer if the stream ends first."""
    try:
        return await stream.readexactly(size)
    except asyncio.IncompleteReadError as error:
        return error.partial


async def read_whole(stream: aiohttp.StreamReader, max_bytes: int) -> bytes:
    """Read a body to its end. Raises `RefusedError` if it is too long."""
    body = await read_up_to(stream, max_bytes + 1)
    if len(body) > max_bytes:
        raise RefusedError(f"a request or response has over {max_bytes} bytes")
    return body


def _explain_status(route: routes.ForgeRoute, call: Call, status: int) -> str:
    """Say what the server's redirect or client error means, and who can fix it."""
    token = f"the token in {route['variable']}"
    repository = call.repository
    if status == HTTPStatus.UNAUTHORIZED:
        return f"{token} has expired or is invalid; tell the operator"
    if status in (HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND):
        verb = "write" if call.writes else "read"
        return f"{token} lacks the scope or the right to {verb} {repository}; tell the operator"
    if status < HTTPStatus.BAD_REQUEST:
        return f"{repository} has moved; the operator must correct the remote or forge_url"
    return f"{route['url']} has responded with status {status}"
