"""A real HTTP agent's outages, with the timings that ship, and the limits in its card."""

import contextlib
import json
import socket

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from corral.bridge import service
from corral.bridge.a2a.agents import HttpAgents
from corral.core.wire import a2a
from corral.local.agents.a2a_echo import EchoAgent
from corral.local.servers.ports import LOOPBACK, free_port
from tests.contract.bridge.ledger import chat as chats
from tests.unit.bridge.sample_events import reply


@contextlib.contextmanager
def drop_connections(port):
    """Linux ignores new connections to a listener whose backlog is full."""
    with socket.create_server((LOOPBACK, port), backlog=0), socket.socket() as filler:
        filler.setblocking(False)
        filler.connect_ex((LOOPBACK, port))
        yield


@pytest.mark.parametrize(
    ("outage", "code"),
    [(contextlib.nullcontext, "a2a_connect"), (drop_connections, "a2a_connect_timeout")],
    ids=["refused", "dropped"],
)
async def test_a_message_outlasts_an_outage_and_a_restart(chat, monkeypatch, outage, code):
    monkeypatch.setattr(chats, "PATIENCE_S", 120)
    service.HttpAgents.side_effect = HttpAgents
    port = free_port()
    url = f"http://{LOOPBACK}:{port}/"
    settings = {"scout": {"url": url}, "retry_initial_s": 1, "claim_interval_s": 1}
    await chat.start(**settings)
    async with TestServer(EchoAgent(url).application(), port=port):
        assert await chat.ask("@scout first") == "answered"
    with outage(port):
        asked = await chat.write("@scout second")
        await chat.wait_for_post("offline. Your request runs when it is back")
        assert await chat.ledger.fetchval("SELECT max(error_code) FROM bridge_delegations") == code
        await chat.start(**settings)  # without the cached card
    async with TestServer(EchoAgent(url).application(), port=port):
        assert await chat.outcome(asked) == "answered"
    assert len(chat.find_posts("second")) == 1


@pytest.mark.suite("ci")
@pytest.mark.parametrize(("own", "is_cut"), [({}, True), ({"prompt_max_bytes": 9_000}, False)])
async def test_a_quote_is_cut_to_the_cards_limit_unless_one_is_set(chat, own, is_cut):
    @web.middleware
    async def declare(request, handler):
        response = await handler(request)
        if request.method != "GET":
            return response
        sizes = {"uri": a2a.SIZES_URI, "params": {a2a.PROMPT_MAX_PARAMETER: 500}}
        return web.json_response(
            json.loads(response.body) | {"capabilities": {"extensions": [sizes]}}
        )

    service.HttpAgents.side_effect = HttpAgents
    port = free_port()
    url = f"http://{LOOPBACK}:{port}/"
    application = EchoAgent(url).application()
    application.middlewares.append(declare)
    async with TestServer(application, port=port):
        await chat.start(scout={"url": url, **own})
        await chat.ask("@scout first")
        quoted = await chat.write("word " * 200)
        await chat.ask("@scout second", **reply(quoted))
    assert (len(chat.find_posts("second")[0]["content"]["body"]) <= 500) == is_cut
