"""Carry one sandbox's fetches and pushes to its project's repository, with the token.

It also carries fetches from a fork's upstream, and both repositories' downloads of Git LFS, so the
sandbox needs no access to the server. Each request is built here. The agent chooses no part of its
URL, and gets neither the server's headers nor the text of its errors.
"""

import contextlib
import re
from collections.abc import AsyncIterator, Iterable, Mapping
from functools import partial
from http import HTTPStatus
from typing import Final

import aiohttp
from aiohttp import web

from corral.core.crashpoints import crashpoint
from corral.runner import crashpoints
from corral.runner.forge import routes
from corral.runner.forge.pushing import lfs_proxy, pushes, rewrites
from corral.runner.forge.pushing.git_server import (
    Body,
    Call,
    GitServer,
    RefusedError,
    read_up_to,
    read_whole,
)
from corral.runner.forge.pushing.pushes import Push
from corral.runner.forge.records import home_branches
from corral.runner.forge.records.journal import Entry, Step, record_intent, record_result

FETCH: Final = "git-upload-pack"
PUSH: Final = "git-receive-pack"
REPORT_MAX_BYTES: Final = 4 * 1024 * 1024
UPSTREAM_REQUEST_MAX_BYTES: Final = 32 * 1024 * 1024  # it is kept, to be sent a second time
_REPOSITORY: Final = r"/git/([\w./-]+?)(?:\.git)?/+"
_PATH: Final = re.compile(rf"{_REPOSITORY}(info/refs\?service=)?({FETCH}|{PUSH})")
_LFS_PATH: Final = re.compile(rf"{_REPOSITORY}info/lfs/(.*)")
_FETCH_HEADERS: Final = ("Git-Protocol", "Content-Encoding", "Content-Length")


class GitProxy:
    """The git server that a sandbox sees: it serves git's smart HTTP protocol below `/git/`."""

    def __init__(self, route: routes.ForgeRoute, http: aiohttp.ClientSession) -> None:
        self._route = route
        self._server = GitServer(route, http)

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Answer one request of the agent's git. A failure becomes a text that git shows."""
        lfs = _LFS_PATH.fullmatch(request.raw_path)
        try:
            if lfs:
                return await self._serve_lfs(request, *lfs.groups())
            return await self._dispatch(request)
        except RefusedError as error:
            status = HTTPStatus.FORBIDDEN  # after a 401, git would ask for a password
            message = str(error)
        except aiohttp.ClientError, OSError, ValueError:
            status = HTTPStatus.BAD_GATEWAY
            message = f"{self._route['url']} has failed, or its response was cut"
        if lfs:
            return lfs_proxy.format_error(status, message)
        return web.Response(status=status, text=f"Corral: {message}\n")

    async def _serve_lfs(
        self, request: web.BaseRequest, repository: str, path: str
    ) -> web.StreamResponse:
        if not routes.can_read(self._route, repository):
            return self._send_back(request)
        return await lfs_proxy.LfsProxy(self._route, self._server, repository).handle(request, path)

    def _send_back(self, request: web.BaseRequest) -> web.Response:
        """Redirect to the server itself, which the sandbox reaches only as an allowed host.

        Such a request arrives here because git's rule for `shop` also rewrites `shop-docs`.
        """
        direct = self._route["url"] + request.raw_path.removeprefix("/git")
        return web.Response(status=HTTPStatus.FOUND, headers={"Location": direct})

    async def _dispatch(self, request: web.BaseRequest) -> web.StreamResponse:
        """Forward a fetch or a listing of refs, and check a push. Refuse anything else."""
        route = self._route
        match = _PATH.fullmatch(request.raw_path)
        if match is None or request.method != ("GET" if match[2] else "POST"):
            raise RefusedError("only git's fetches and pushes go to the server")
        repository, lists_refs, service = match.groups()
        if not routes.can_read(route, repository):
            return self._send_back(request)
        if service == FETCH:
            return await self._fetch(request, repository)
        if repository != route["repository"]:
            raise RefusedError(f"{repository} is only read; push to {route['repository']}")
        if not route["branch"]:
            raise RefusedError("only a conversation can push")
        if not lists_refs:
            return await self._filter_push(request)
        try:
            async with self._call_server(repository, PUSH, {}, None) as response:
                return await self._server.relay(request, response, response.content_type)
        except RefusedError, aiohttp.ClientError, OSError:
            record_result(route["journal"], Entry(Step.PUSH_FAILED))
            raise

    async def _fetch(self, request: web.BaseRequest, repository: str) -> web.StreamResponse:
        body: Body
        headers = _select_headers(request, _FETCH_HEADERS)
        if request.method == "GET":
            headers = _select_headers(request, ["Git-Protocol"])
            body = None
        elif repository == self._route["repository"]:
            body = request.content.iter_any()
        else:
            body = await read_whole(request.content, UPSTREAM_REQUEST_MAX_BYTES)
        async with self._call_server(repository, FETCH, headers, body) as response:
            return await self._server.relay(request, response, response.content_type)

    async def _filter_push(self, request: web.BaseRequest) -> web.Response:
        """Forward a push if it is allowed, and tell git which refs were accepted or rejected."""
        push = await pushes.read_push(partial(read_up_to, request.content))
        report = b""
        try:
            if not push.is_probe:
                report = await self._forward_push(request, push)
        except RefusedError as error:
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
            raise RefusedError(f"{objection}; nothing was pushed")
        intents = _list_intents(push)
        try:
            home_branches.share_entries(self._route["home"], intents)
            record_intent(journal, *intents)
        except OSError as error:
            raise RefusedError(f"the push cannot be recorded: {error.strerror}") from None
        crashpoint(crashpoints.PUSH_INTENDED)

        headers = _select_headers(request, ["Content-Length"])
        body = _rejoin_body(push, request)
        try:
            async with self._call_server(
                self._route["repository"], PUSH, headers, body
            ) as response:
                report = await read_up_to(response.content, REPORT_MAX_BYTES)
        except RefusedError as error:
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
        read = partial(read_up_to, request.content)
        if routes.is_unattended(route):
            from corral.runner.forge.pushing import follow_ups

            return await follow_ups.find_objection(route, push, read)
        if objection := pushes.find_objection(home_branches.list_stems(route), push):
            return objection
        return await rewrites.find_objection(route, push, read)

    def _call_server(
        self, repository: str, service: str, headers: dict[str, str], body: Body
    ) -> contextlib.AbstractAsyncContextManager[aiohttp.ClientResponse]:
        """Call one of git's services. Without a body, the request lists the service's refs."""
        path = f"info/refs?service={service}"
        expected = f"application/x-{service}-advertisement"
        if body is not None:
            path = service
            expected = f"application/x-{service}-result"
            headers |= {"Content-Type": f"application/x-{service}-request", "Accept": expected}
        call = Call(repository, path, headers, body, [expected], writes=service == PUSH)
        return self._server.call(call)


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
