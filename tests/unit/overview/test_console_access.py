"""The console needs its token and a loopback `Host`, listens on loopback, and only reads."""

import asyncio
import contextlib
import signal
import socket

import aiohttp
import pytest
from yarl import URL

from corral.local.stack.console import ConsoleSocket
from corral.overview import console
from corral.overview.readers import Readers

API = [f"/api/{name}" for name in ("messages", "status", "activity", "tables", "timeline")]


@contextlib.asynccontextmanager
async def serve_console(directory, readers=None):
    loop = asyncio.get_running_loop()
    announced = loop.create_future()
    serving = asyncio.create_task(
        console.serve(readers or Readers([], {}, 1), 0, [directory], announced.set_result)
    )
    await asyncio.wait([announced, serving], return_when=asyncio.FIRST_COMPLETED)
    try:
        yield URL(announced.result())
    finally:
        serving.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await serving
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.remove_signal_handler(number)


@pytest.fixture
async def link(tmp_path, blockbuster):
    blockbuster.deactivate()  # the console reads its page when it starts
    async with serve_console(tmp_path) as url:
        yield url


async def fetch(url, method="GET", **headers):
    async with aiohttp.request(method, url, headers=headers) as response:
        await response.read()
        return response


async def test_every_route_needs_the_token(link):
    for path in (*console.FILES, *API):
        assert (await fetch(link.with_path(path))).status == 401
    token, status = link.query["token"], link.with_path("/api/status")
    for wrong in ("", token[:-1], token + "x"):
        assert (await fetch(link.with_query(token=wrong))).status == 401
        assert (await fetch(status, Authorization=f"Bearer {wrong}")).status == 401
    assert (await fetch(status.with_query(token=token))).status == 401
    assert (await fetch(status, Authorization=f"Bearer {token}")).status == 200
    assert (await fetch(status, "POST", Authorization=f"Bearer {token}")).status == 405


async def test_the_host_must_be_a_loopback_name(link):
    for host in ("example.org", "localhost.example.org", "127.0.0.1.example.org", "notlocalhost"):
        assert (await fetch(link, Host=host)).status == 403
    for host in ("localhost:8000", "127.0.0.1", "[::1]:1"):
        assert (await fetch(link, Host=host)).status == 200


async def test_the_page_keeps_its_token_from_caches_and_other_sites(link):
    headers = (await fetch(link)).headers
    assert (headers["Cache-Control"], headers["Referrer-Policy"]) == ("no-store", "no-referrer")
    assert "default-src 'none'" in headers["Content-Security-Policy"]


async def test_an_id_cannot_be_an_option_of_a_command(link):
    url = link.with_path("/api/timeline").with_query(id="--help")
    response = await fetch(url, Authorization=f"Bearer {link.query['token']}")
    assert "that is not the id of a message" in await response.text()


async def test_each_start_has_a_new_token_and_listens_only_on_loopback(link, tmp_path):
    async with serve_console(tmp_path) as second:
        assert second.query["token"] != link.query["token"]
    with socket.socket() as other:
        other.bind(("127.0.0.2", link.port))  # in use, if the console listens on every address


def test_corral_up_makes_a_new_token_and_listens_only_on_loopback(tmp_path):
    first, second = ConsoleSocket.open(tmp_path), ConsoleSocket.open(tmp_path)
    with (
        socket.socket(fileno=first.descriptor) as listener,
        socket.socket(fileno=second.descriptor),
    ):
        assert listener.getsockname()[0] == "127.0.0.1"
    assert URL(first.link).query["token"] != URL(second.link).query["token"]
