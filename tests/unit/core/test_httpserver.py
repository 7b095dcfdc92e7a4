"""Stalled HTTP clients are dropped, and never block a client that makes progress."""

import asyncio
import contextlib

import pytest
from aiohttp import web

from corral.core.http.server import BodyError, BodyReader, HttpLimits, LimitedRunner
from corral.local.servers.wait import until_true

BODY_MAX = 1000


class Site:
    def __init__(self, path):
        self.path = str(path)
        self.stack = contextlib.AsyncExitStack()
        self.requests = []
        self.release = asyncio.Event()

    async def start(self, **changes):
        limits = HttpLimits(**{"header_timeout_s": 600, "body_timeout_s": 600, **changes})
        self.bodies = BodyReader(BODY_MAX, limits)
        app = web.Application()
        app.router.add_post("/", self.handle)
        runner = LimitedRunner(app, limits, logger="test.wire", handler_cancellation=True)
        await runner.setup()
        self.stack.push_async_callback(runner.cleanup)
        await web.UnixSite(runner, self.path).start()

    async def handle(self, request):
        self.requests.append(request)
        try:
            async with self.bodies.read(request) as body:
                if body.startswith(b"hold"):
                    await self.release.wait()
                return web.Response(body=bytes(4 << 20) if body == b"big" else b"")
        except BodyError as error:
            return web.Response(status=error.status)

    async def connect(self, data=b""):
        reader, writer = await asyncio.open_unix_connection(self.path)
        self.stack.callback(writer.close)
        writer.write(data)
        return reader, writer

    async def post(self, body, length=None):
        before = len(self.requests)
        head = b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % (length or len(body))
        client = await self.connect(head + body)
        await until_true(lambda: len(self.requests) > before, 30, "the handler to start")
        return client


@pytest.fixture
async def site(tmp_path):
    made = Site(tmp_path / "s")
    async with made.stack:
        yield made


async def status(client):
    return int((await client[0].readuntil(b"\r\n\r\n")).split()[1])


@pytest.mark.parametrize("sent", [b"", b"POST / HTTP/1.1\r\nHo"])
async def test_incomplete_headers_time_out(site, sent):
    await site.start(header_timeout_s=0.05)
    reader, _ = await site.connect(sent)
    assert await reader.read() == b""


@pytest.mark.parametrize("start", [b"", b"Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n"])
async def test_oversized_headers_and_trailers_are_not_buffered(site, start):
    await site.start()
    head, line = b"POST / HTTP/1.1\r\nHost: x\r\n", b"A: %s\r\n" % (b"a" * 4_000)
    assert await status(await site.connect(head + line * 8 + b"\r\n")) == 200
    reader, _ = await site.connect(head + start + line * 40)
    with contextlib.suppress(ConnectionError):
        assert await asyncio.wait_for(reader.read(), 30) == b""


async def test_header_timeout_spares_a_slow_handler_and_applies_to_the_next_request(site):
    await site.start(header_timeout_s=0.5)
    slow = await site.post(b"hold")
    silent, _ = await site.connect()
    assert await silent.read() == b""
    site.release.set()
    assert await status(slow) == 200
    slow[1].write(b"POST / HT")
    assert await slow[0].read() == b""


async def test_trickling_does_not_extend_the_body_deadline(site):
    await site.start(body_timeout_s=0.1)
    client = await site.post(b"x", BODY_MAX)
    response = asyncio.create_task(status(client))
    while not response.done():
        client[1].write(b"x")
        await asyncio.wait([response], timeout=0.01)
    assert response.result() == 408


async def test_size_limit(site):
    await site.start()
    assert await status(await site.post(bytes(BODY_MAX))) == 200
    assert await status(await site.post(b"", BODY_MAX + 1)) == 413


async def test_the_longest_stalled_upload_gives_up_its_memory(site):
    await site.start(memory_max_bytes=2 * BODY_MAX)
    first, second = [await site.post(bytes(BODY_MAX - 1), BODY_MAX) for _ in range(2)]
    assert await status(await site.post(bytes(BODY_MAX))) == 200
    assert await status(first) == 503
    second[1].write(b"x")
    assert await status(second) == 200


async def test_bodies_being_processed_keep_their_memory(site):
    await site.start(memory_max_bytes=2 * BODY_MAX)
    held = [await site.post(b"hold".ljust(BODY_MAX)) for _ in range(2)]
    assert await status(await site.post(b"x")) == 503
    site.release.set()
    assert [await status(one) for one in held] == [200, 200]
    assert await status(await site.post(bytes(BODY_MAX))) == 200


async def test_connection_limit_drops_stalled_clients_then_refuses_new_ones(site):
    await site.start(connections_max=2)
    first = await site.post(b"hold")
    stalled, _ = await site.post(b"x", 2)
    second = await site.post(b"hold")
    assert await stalled.read() == b""
    assert await status(await site.connect()) == 503
    site.release.set()
    assert [await status(first), await status(second)] == [200, 200]


@pytest.mark.parametrize("limit", [{"body_timeout_s": 0.05}, {"memory_max_bytes": 1 << 20}])
async def test_a_client_that_does_not_read_is_dropped(site, limit):
    await site.start(**limit)
    reader, _ = await site.post(b"big")
    await site.post(b"big")
    await until_true(lambda: site.requests[0].transport is None, 30, "the connection to close")
    assert len(await reader.read()) < 4 << 20
