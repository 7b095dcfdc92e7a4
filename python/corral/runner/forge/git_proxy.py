"""Carry one sandbox's fetches and pushes to its project's repository, with the token.

Each request is built here. The agent chooses no part of its URL, and gets neither the server's
headers nor the text of its errors.
"""

import asyncio
import contextlib
import re
from collections.abc import AsyncIterator, Iterable, Mapping
from functools import partial
from http import HTTPStatus
from typing import Final

import aiohttp
from aiohttp import web

from corral.core.crashpoints import crashpoint
from corral.core.http import client
from corral.core.http.proxies import ProxyUrlError, find_proxy
from corral.runner import crashpoints
from corral.runner.forge import home_branches, pushes, rewrites, routes
from corral.runner.forge.journal import Entry, Step, record_intent, record_result
from corral.runner.forge.pushes import Push
from corral.runner.network.tunnels import CONNECT_TIMEOUT_S

FETCH: Final = "git-upload-pack"
PUSH: Final = "git-receive-pack"
SILENCE_MAX_S: Final = 600
REPORT_MAX_BYTES: Final = 4 * 1024 * 1024
_PATH: Final = re.compile(rf"/git/([\w./-]+?)(?:\.git)?/+(info/refs\?service=)?({FETCH}|{PUSH})")
_FETCH_HEADERS: Final = ("Git-Protocol", "Content-Encoding", "Content-Length")
_NOT_SENT: Final = (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError, ProxyUrlError)


class _RefusedError(Exception):
    """A request was refused, and the server has certainly changed nothing. Git shows why."""


class GitProxy:
    """The git server that a sandbox sees: it serves git's smart HTTP protocol below `/git/`."""

    def __init__(self, route: routes.ForgeRoute, http: aiohttp.ClientSession) -> None:
        self._route = route
        self._http = http

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Answer one request of the agent's git. A failure becomes a text that git shows."""
        if "/info/lfs/" in request.path:
            return await self._refuse_lfs(request)
        try:
            return await self._dispatch(request)
        except _RefusedError as error:  # after a 401, git would ask for a password
            return web.Response(status=HTTPStatus.FORBIDDEN, text=f"Corral: {error}\n")
        except aiohttp.ClientError, OSError:
            text = f"Corral: {self._route['url']} has failed, or its response was cut\n"
            return web.Response(status=HTTPStatus.BAD_GATEWAY, text=text)

    async def _refuse_lfs(self, request: web.BaseRequest) -> web.Response:
        """Refuse Git LFS, because its server's responses pass the credential on to the client."""
        is_upload = b'"upload"' in await _read_up_to(request.content, 64)
        if is_upload and self._route["branch"]:  # git then gives up its push
            record_result(self._route["journal"], Entry(Step.PUSH_REFUSED))
        message = "Corral: Git LFS does not work with a project's token"
        return web.json_response({"message": message}, status=HTTPStatus.NOT_IMPLEMENTED)

    async def _dispatch(self, request: web.BaseRequest) -> web.StreamResponse:
        """Forward a fetch or a listing of refs, and check a push. Refuse anything else."""
        route = self._route
        match = _PATH.fullmatch(request.raw_path)
        if match is None or request.method != ("GET" if match[2] else "POST"):
            raise _RefusedError("only git's fetches and pushes go to the server")
        repository, lists_refs, service = match.groups()
        if repository != route["repository"]:  # git's rule for `shop` also rewrites `shop-docs`
            direct = route["url"] + request.raw_path.removeprefix("/git")
            return web.Response(status=HTTPStatus.FOUND, headers={"Location": direct})
        if service == FETCH:
            headers = _select_headers(request, ["Git-Protocol"] if lists_refs else _FETCH_HEADERS)
            body = None if lists_refs else request.content.iter_any()
            async with self._call_server(FETCH, headers, body) as response:
                return await self._relay_response(request, response)
        if not route["branch"]:
            raise _RefusedError("only a conversation can push")
        if not lists_refs:
            return await self._filter_push(request)
        try:
            async with self._call_server(PUSH, {}, None) as response:
                return await self._relay_response(request, response)
        except _RefusedError, aiohttp.ClientError, OSError:
            record_result(route["journal"], Entry(Step.PUSH_FAILED))
            raise

    async def _filter_push(self, request: web.BaseRequest) -> web.Response:
        """Forward a push if it is allowed, and tell git which refs were accepted or rejected."""
        push = await pushes.read_push(partial(_read_up_to, request.content))
        report = b""
        try:
            if not push.is_probe:
                report = await self._forward_push(request, push)
        except _RefusedError as error:
            if not push.commits:
                raise
            await request.release()  # git reads the response only after it has sent its pack
            report = pushes.format_refusal(push, str(error))
        return web.Response(body=report, content_type=f"application/x-{PUSH}-result")

    async def _forward_push(self, request: web.BaseRequest, push: Push) -> bytes:
        """Check a push, log it and send it. Return the server's verdict on each ref.

        A ref that the server's response does not name gets no result in the log.
        """
        journal = self._route["journal"]
        if objection := await self._find_objection(request, push):
            record_result(journal, Entry(Step.PUSH_REFUSED))
            raise _RefusedError(f"{objection}; nothing was pushed")
        intents = _list_intents(push)
        try:
            home_branches.share_entries(self._route["home"], intents)
            record_intent(journal, *intents)
        except OSError as error:
            raise _RefusedError(f"the push cannot be recorded: {error.strerror}") from None
        crashpoint(crashpoints.PUSH_INTENDED)

        headers = _select_headers(request, ["Content-Length"])
        try:
            async with self._call_server(PUSH, headers, _rejoin_body(push, request)) as response:
                report = await _read_up_to(response.content, REPORT_MAX_BYTES)
        except _RefusedError as error:
            report = pushes.format_refusal(push, str(error))
            await request.release()
        crashpoint(crashpoints.PUSH_ANSWERED)

        steps = {
            ref: Step.PUSHED if is_accepted else Step.PUSH_FAILED
            for ref, is_accepted in pushes.parse_report(push, report).items()
        }
        record_result(journal, *_list_entries(push, steps))
        crashpoint(crashpoints.PUSH_RECORDED)
        return routes.hide_token(self._route, report)

    async def _find_objection(self, request: web.BaseRequest, push: Push) -> str:
        """Return why the push may not go to the server, or nothing if it may."""
        route = self._route
        read = partial(_read_up_to, request.content)
        if routes.is_unattended(route):
            from corral.runner.forge import follow_ups

            return await follow_ups.find_objection(route, push, read)
        if objection := pushes.find_objection(home_branches.list_stems(route), push):
            return objection
        return await rewrites.find_objection(route, push, read)

    @contextlib.asynccontextmanager
    async def _call_server(
        self, service: str, headers: dict[str, str], body: AsyncIterator[bytes] | None
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Send a request with the token to the server, and yield its response if that is git's.

        Without a body, the request lists the service's refs.
        """
        route = self._route
        if not route["token"]:
            raise _RefusedError(f"{route['variable']} holds no token; tell the operator")
        authorization = routes.format_git_authorization(route)
        headers = headers | {"Authorization": authorization, "User-Agent": "git/2 (Corral)"}
        path = f"info/refs?service={service}"
        expected = f"application/x-{service}-advertisement"
        if body:
            path = service
            expected = f"application/x-{service}-result"
            headers |= {"Content-Type": f"application/x-{service}-request", "Accept": expected}
        try:
            response = await self._http.request(
                "POST" if body else "GET",
                f"{route['url']}/{route['repository']}.git/{path}",
                headers=headers,
                data=body,
                proxy=find_proxy(route["url"]),
                timeout=aiohttp.ClientTimeout(connect=CONNECT_TIMEOUT_S, sock_read=SILENCE_MAX_S),
                allow_redirects=False,
            )
        except _NOT_SENT as error:
            cause = client.find_cause(error)
            detail = f": {cause.text}" if cause else ""
            raise _RefusedError(f"{route['url']} is unreachable{detail}") from None
        async with response:
            if HTTPStatus.MULTIPLE_CHOICES <= response.status < HTTPStatus.INTERNAL_SERVER_ERROR:
                raise _RefusedError(_explain_status(route, service, response.status))
            if response.status != HTTPStatus.OK or response.content_type != expected:
                raise aiohttp.ClientError
            yield response

    async def _relay_response(
        self, request: web.BaseRequest, response: aiohttp.ClientResponse
    ) -> web.StreamResponse:
        """Pass the server's response on to the agent, with the token overwritten."""
        stream = web.StreamResponse(headers={"Content-Type": response.content_type})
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


def _explain_status(route: routes.ForgeRoute, service: str, status: int) -> str:
    """Say what the server's redirect or client error means, and who can fix it."""
    token = f"the token in {route['variable']}"
    repository = route["repository"]
    if status == HTTPStatus.UNAUTHORIZED:
        return f"{token} has expired or is invalid; tell the operator"
    if status in (HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND):
        verb = "write" if service == PUSH else "read"
        return f"{token} lacks the scope or the right to {verb} {repository}; tell the operator"
    if status < HTTPStatus.BAD_REQUEST:
        return f"{repository} has moved; the operator must correct the remote or forge_url"
    return f"{route['url']} has responded with status {status}"


def _select_headers(request: web.BaseRequest, names: Iterable[str]) -> dict[str, str]:
    return {name: request.headers[name] for name in names if name in request.headers}


def _list_intents(push: Push) -> list[Entry]:
    """Return the log entries that are stored before a push: each old and each new commit."""
    intents = [
        Entry(Step.REPLACING, ref.removeprefix(pushes.HEADS), commit)
        for ref, commit in push.replaced.items()
    ]
    return intents + _list_entries(push, dict.fromkeys(push.commits, Step.PUSHING))


def _list_entries(push: Push, steps: Mapping[str, Step]) -> list[Entry]:
    """Return a log entry for each pushed ref in `steps`, with its step and new commit."""
    return [Entry(steps[ref], ref.removeprefix(pushes.HEADS), push.commits[ref]) for ref in steps]


async def _rejoin_body(push: Push, request: web.BaseRequest) -> AsyncIterator[bytes]:
    """Yield the whole request: what was read for the checks, and then the rest."""
    yield bytes(push.received)
    async for chunk in request.content.iter_any():
        yield chunk


async def _read_up_to(stream: aiohttp.StreamReader, size: int) -> bytes:
    """Read `size` bytes, or fewer if the stream ends first."""
    try:
        return await stream.readexactly(size)
    except asyncio.IncompleteReadError as error:
        return error.partial
