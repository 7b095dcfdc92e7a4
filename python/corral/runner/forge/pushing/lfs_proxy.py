"""Serve Git LFS downloads from a project's repository and its upstream.

The server answers a *batch* of object ids with a link for each. A link may carry the token, and
may lead to a storage host that the sandbox cannot reach. So the proxy keeps the links, gives the
agent addresses of its own, and downloads each object when the agent asks for it.
"""

import json
import re
from collections import OrderedDict
from collections.abc import Mapping
from http import HTTPStatus
from typing import Any, Final, NamedTuple
from urllib.parse import urljoin, urlsplit

import aiohttp
from aiohttp import web

from corral.core import codec
from corral.runner.forge import routes
from corral.runner.forge.pushing.git_server import Call, GitServer, RefusedError, read_whole
from corral.runner.forge.records.journal import Entry, Step, record_result
from corral.runner.network.hosts import parse_url

BATCH_MAX_BYTES: Final = 4 * 1024 * 1024
LINKS_MAX: Final = 2000  # git-lfs asks for 100 at a time, and again for one that has failed
REDIRECTS_MAX: Final = 5
MEDIA_TYPE: Final = "application/vnd.git-lfs+json"
_OID: Final = re.compile("[0-9a-f]{64}")
_REDIRECTS: Final = (301, 302, 303, 307, 308)


class _Link(NamedTuple):
    """Where the server keeps an object, and the headers that the download needs."""

    url: str
    headers: Mapping[str, str]


# By repository and object id, the oldest first. A proxy's process serves one sandbox.
_links: Final[OrderedDict[tuple[str, str], _Link]] = OrderedDict()


class LfsProxy:
    """The Git LFS server of one repository, as a sandbox sees it. It serves only downloads."""

    def __init__(self, route: routes.ForgeRoute, server: GitServer, repository: str) -> None:
        self._route = route
        self._server = server
        self._repository = repository

    async def handle(self, request: web.BaseRequest, path: str) -> web.StreamResponse:
        """Answer a request for this path below `info/lfs/`. Raises `RefusedError`."""
        if (request.method, path) == ("POST", "objects/batch"):
            return await self._answer_batch(request)
        if request.method == "GET" and path.startswith("objects/"):
            return await self._download(request, path.removeprefix("objects/"))
        # With this status, git-lfs stops asking for locks, and lets a push go on.
        message = "with a project's token, Git LFS can only download"
        return format_error(HTTPStatus.NOT_IMPLEMENTED, message)

    async def _answer_batch(self, request: web.BaseRequest) -> web.Response:
        sizes = self._parse_batch(await read_whole(request.content, BATCH_MAX_BYTES))
        offered = await self._request_links(sizes)
        objects = []
        for oid, size in sizes.items():
            entry: dict[str, object] = {"oid": oid, "size": size}
            if link := offered.get(oid):
                _keep_link(self._repository, oid, link)
                download = {"href": str(request.url.parent / oid)}
                entry |= {"authenticated": True, "actions": {"download": download}}
            else:
                message = f"Corral: {self._repository} does not offer this object"
                entry["error"] = {"code": HTTPStatus.NOT_FOUND, "message": message}
            objects.append(entry)
        return web.json_response({"transfer": "basic", "objects": objects}, content_type=MEDIA_TYPE)

    def _parse_batch(self, body: bytes) -> dict[str, int]:
        """Return the size of each object that the agent wants. Nothing else goes to the server."""
        match codec.parse(body):
            case {"operation": "download", "objects": list(objects)}:
                return dict(map(_parse_wanted, objects))
            case {"operation": "upload"}:
                if self._route["branch"]:  # git then gives up its push
                    record_result(self._route["journal"], Entry(Step.PUSH_REFUSED))
                raise RefusedError("with a project's token, Git LFS cannot upload")
        raise RefusedError("this is no batch of Git LFS downloads")

    async def _request_links(self, sizes: Mapping[str, int]) -> dict[str, _Link]:
        """Return the link of each of these objects that the server has."""
        objects = [{"oid": oid, "size": size} for oid, size in sizes.items()]
        batch = {"operation": "download", "transfers": ["basic"], "objects": objects}
        call = Call(
            repository=self._repository,
            path="info/lfs/objects/batch",
            headers={"Accept": MEDIA_TYPE, "Content-Type": MEDIA_TYPE},
            body=json.dumps(batch).encode(),
            expected=(MEDIA_TYPE, "application/json"),
        )
        async with self._server.call(call) as response:
            answer = codec.parse(await read_whole(response.content, BATCH_MAX_BYTES))
        if not (isinstance(answer, dict) and isinstance(answer.get("objects"), list)):
            raise aiohttp.ClientError
        links = {}
        for entry in answer["objects"]:
            match entry:
                case {"oid": str(oid), "actions": {"download": {"href": str(url)} as action}}:
                    links[oid] = _Link(url, self._choose_headers(entry, action))
        return links

    def _choose_headers(self, entry: dict[str, Any], action: dict[str, Any]) -> dict[str, str]:
        """Return a download's headers. Only the project's own server gets the token."""
        route = self._route
        headers = {}
        if isinstance(given := action.get("header"), dict):
            headers = {name.title(): str(value) for name, value in given.items()}
        if not _is_same_origin(action["href"], route["url"]):
            return {name: value for name, value in headers.items() if not self._has_token(value)}
        if not entry.get("authenticated"):
            headers.setdefault("Authorization", routes.format_git_authorization(route))
        return headers

    def _has_token(self, text: str) -> bool:
        data = text.encode(errors="replace")
        return routes.hide_token(self._route, data) != data

    async def _download(self, request: web.BaseRequest, oid: str) -> web.StreamResponse:
        """Relay an object whole. Git LFS checks its hash, and asks for a new link if this fails."""
        link = _links.get((self._repository, oid))
        if link is None:
            raise RefusedError("no recent batch has named this object")
        url, headers = link
        for _ in range(REDIRECTS_MAX + 1):
            self._check_link(url)
            async with await self._server.send(url, headers) as response:
                if response.status == HTTPStatus.OK:
                    return await self._server.relay(request, response, "application/octet-stream")
                location = response.headers.get("Location")
                if not (location and response.status in _REDIRECTS):
                    problem = f"{parse_url(url)} has responded with status {response.status}"
                    raise RefusedError(f"{problem} to a download of Git LFS")
            previous = url
            url = urljoin(previous, location)
            if not _is_same_origin(url, previous):
                headers = {}
        raise RefusedError(f"a download of Git LFS has over {REDIRECTS_MAX} redirects")

    def _check_link(self, url: str) -> None:
        """Require HTTPS, so that no link leads to an unprotected service beside the runner.

        A server on this machine may use plain HTTP, for its storage here too.
        """
        host = parse_url(url)
        server = parse_url(self._route["url"])
        if host is None or "@" in urlsplit(url).netloc:
            raise RefusedError("the server's link to a file of Git LFS is invalid")
        is_local = host.is_localhost and server is not None and server.is_localhost
        if urlsplit(url).scheme != "https" and not is_local:
            raise RefusedError(f"the server keeps a file of Git LFS at {host}, without HTTPS")


def format_error(status: HTTPStatus, message: str) -> web.Response:
    """Return an error in the form that git-lfs shows."""
    return web.json_response({"message": f"Corral: {message}"}, status=status)


def _parse_wanted(entry: object) -> tuple[str, int]:
    match entry:
        case {"oid": str(oid), "size": int(size)} if _OID.fullmatch(oid):
            return oid, size
    raise RefusedError("an object of Git LFS needs a SHA-256 id and a size")


def _keep_link(repository: str, oid: str, link: _Link) -> None:
    _links[repository, oid] = link
    _links.move_to_end((repository, oid))
    if len(_links) > LINKS_MAX:
        _links.popitem(last=False)


def _is_same_origin(url: str, other: str) -> bool:
    host = parse_url(url)
    if host is None or host != parse_url(other):
        return False
    return urlsplit(url).scheme == urlsplit(other).scheme
