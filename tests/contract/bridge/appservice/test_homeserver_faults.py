"""Responses from a broken homeserver or a proxy in front of it.

A stub sends them, because a real homeserver cannot be made to.
"""

import asyncio
import json
from dataclasses import dataclass, field

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from corral.bridge.matrix.client import DEVICE_ID, MatrixRooms, Options, Problem
from corral.bridge.ports import (
    AuthFailed,
    Forbidden,
    Found,
    Joined,
    Limited,
    Sent,
    TooLarge,
    Unreachable,
)
from corral.local.servers.ports import LOOPBACK, free_port

Response = tuple[int, bytes, dict[str, str]]
FINE: Response = (200, b'{"event_id": "$e"}', {})


def refused(status: int, errcode: str = "", **headers: str) -> Response:
    return status, json.dumps({"errcode": errcode} if errcode else {}).encode(), headers


@dataclass
class Server:
    """Accounts and devices are there; each send gets the next response."""

    port: int = field(default_factory=free_port)
    responses: list[Response] = field(default_factory=list)
    queries: list[dict[str, str]] = field(default_factory=list)
    joins: int = 0
    logins: int = 0
    pages: list[list[dict[str, object]]] = field(default_factory=list)  # of a room's messages
    has_device: bool = True
    stalled: asyncio.Event | None = None

    async def serve(self, request: web.Request) -> web.Response:
        if self.stalled:
            await self.stalled.wait()
        if request.path.endswith("/login"):
            self.logins += 1
        if "/devices/" in request.path and not self.has_device:
            return web.json_response({"errcode": "M_NOT_FOUND"}, status=404)
        if "/join/" in request.path:
            self.joins += 1
        if request.path.endswith("/messages"):
            self.queries.append(dict(request.query))
            page, more = self.pages.pop(0), len(self.pages)
            return web.json_response({"chunk": page, **({"end": f"t{more}"} if more else {})})
        if "/send/" not in request.path:
            return web.json_response({})
        self.queries.append(dict(request.query))
        status, body, headers = self.responses.pop(0)
        return web.Response(status=status, body=body, headers=headers)


@pytest.fixture
async def server():
    stub = Server()
    async with RawTestServer(stub.serve, port=stub.port):
        yield stub


@pytest.fixture
async def rooms(server, request):
    url, timeout_s = f"http://{LOOPBACK}:{server.port}", getattr(request, "param", 30)
    options = Options(url, "corral.test", "bridge", "as", {"scout": "scout"}, timeout_s=timeout_s)
    async with MatrixRooms(options) as client:
        yield client


async def send(rooms: MatrixRooms) -> Sent | Problem:
    return await rooms.send("scout", "!r", "txn", "m.room.message", {"body": "x"})


@pytest.mark.parametrize(
    ("response", "expected"),
    [
        (FINE, Sent("$e")),
        (refused(429, "M_LIMIT_EXCEEDED"), Limited(1_000)),
        (refused(429, "M_LIMIT_EXCEEDED", **{"Retry-After": "7"}), Limited(7_000)),
        ((429, b'{"retry_after_ms": 2500}', {}), Limited(2_500)),
        ((429, b'{"retry_after_ms": 99999999}', {}), Limited(600_000)),
        ((429, b'{"retry_after_ms": -1}', {}), Limited(1_000)),
        ((429, b'{"retry_after_ms": NaN}', {}), Limited(1_000)),
        ((429, b'{"retry_after_ms": 1e999}', {}), Limited(600_000)),
        (refused(413), TooLarge()),
        (refused(400, "M_TOO_LARGE"), TooLarge()),
        (refused(401, "M_UNKNOWN_TOKEN"), AuthFailed("m_unknown_token")),
        (refused(401), AuthFailed("http_401")),
        (refused(400, "M_BAD_JSON"), Forbidden("m_bad_json")),
        (refused(404, "M_NOT_FOUND"), Forbidden("m_not_found")),
        # A response without a Matrix error code comes from a proxy.
        ((403, b"<html>blocked</html>", {}), Unreachable("http_403")),
        ((404, b"<html>nobody here</html>", {}), Unreachable("http_404")),
        (refused(500, "M_UNKNOWN"), Unreachable("m_unknown")),
        ((502, b"Bad Gateway", {}), Unreachable("http_502")),
        ((301, b"", {"Location": "http://127.0.0.1:9/"}), Unreachable("http_301")),
        ((200, b"<html>welcome</html>", {}), Unreachable("no_answer")),
        ((200, b"[]", {}), Unreachable("no_answer")),
        ((200, b'{"event_id": 7}', {}), Unreachable("no_answer")),
        ((200, b'{"event_id": "$e"', {}), Unreachable("no_answer")),
    ],
)
async def test_responses_map_to_results(
    server: Server, rooms: MatrixRooms, response: Response, expected: Sent | Problem
) -> None:
    server.responses = [response]
    assert await send(rooms) == expected
    assert server.queries == [{"user_id": "@scout:corral.test", "device_id": DEVICE_ID}]


async def test_a_forbidden_send_joins_and_retries_once(server: Server, rooms: MatrixRooms) -> None:
    server.responses = [refused(403, "M_FORBIDDEN"), FINE]
    assert await send(rooms) == Sent("$e")
    assert server.joins == 1
    server.responses = [refused(403, "M_FORBIDDEN"), refused(403, "M_FORBIDDEN")]
    assert await send(rooms) == Forbidden("m_forbidden")
    assert server.joins == 2
    assert await rooms.join("scout", "!r") == Joined()


async def test_a_deleted_device_is_recreated(server: Server, rooms: MatrixRooms) -> None:
    server.responses = [refused(400, "M_UNKNOWN_DEVICE"), FINE]
    assert await send(rooms) == Unreachable("m_unknown_device")
    server.has_device = False
    assert await send(rooms) == Sent("$e")
    assert server.logins == 1


async def test_an_agent_that_the_settings_no_longer_name_is_refused(rooms: MatrixRooms) -> None:
    answer = await rooms.send("gone", "!r", "txn", "m.room.message", {"body": "x"})
    assert answer == Forbidden("ghost_unknown")
    assert await rooms.join("gone", "!r") == Forbidden("ghost_unknown")


async def test_find_continues_past_empty_pages(server: Server, rooms: MatrixRooms) -> None:
    ours: dict[str, object] = {
        "sender": "@scout:corral.test",
        "content": {"corral.id": "txn"},
        "event_id": "$old",
    }
    server.pages = [[], [{**ours, "sender": "@other:x", "event_id": "$other"}], [], [ours]]
    assert await rooms.find("scout", "!r", "txn") == Found("$old")
    server.pages = [[], [ours]]
    assert await rooms.find("scout", "!r", "another") == Found(None)
    assert {json.loads(query["filter"])["senders"][0] for query in server.queries} == {
        "@scout:corral.test"
    }


async def test_an_oversized_response_is_rejected(
    server: Server, rooms: MatrixRooms, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("corral.bridge.matrix.api.RESPONSE_MAX_BYTES", 1_000)
    server.responses = [(200, b'{"event_id": "$e", "x": "' + b"x" * 2_000 + b'"}', {})]
    assert await send(rooms) == Unreachable("no_answer")


@pytest.mark.parametrize("rooms", [0.3], indirect=True)
async def test_a_stalled_response_times_out(server, rooms):
    server.stalled = asyncio.Event()
    assert await send(rooms) == Unreachable("timeout")
    server.stalled.set()
