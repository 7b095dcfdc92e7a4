"""A start warns once of each server that it cannot use."""

import socket

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from corral.bridge.settings import BridgeSettings
from corral.local.agents.a2a_echo import EchoAgent
from corral.local.servers.ports import LOOPBACK, free_port
from corral.local.stack.own_agent import Chat, OwnAgent
from corral.local.starting import reachability


def describe_bridge(urls):
    return BridgeSettings(
        homeserver_url=f"http://{LOOPBACK}:1",
        server_name="corral.test",
        as_token="a" * 32,
        hs_token="h" * 32,
        database="postgresql:///bridge",
        agents={name: {"url": url} for name, url in urls.items()},
    )


@pytest.fixture
async def without_card():
    async with TestServer(web.Application(), host=LOOPBACK) as server:
        yield f"http://{LOOPBACK}:{server.port}"


async def test_each_unusable_a2a_server_is_named_with_its_cause(without_card, capsys):
    port = free_port()
    urls = {
        "closed": f"http://{LOOPBACK}:{free_port()}/?key=secret",
        "cardless": without_card,
        "pinned": f"{without_card.replace('http', 'https')}/#sha256={'a' * 64}",
        "healthy": f"http://{LOOPBACK}:{port}/",
    }
    async with TestServer(EchoAgent(urls["healthy"], None).application(), port=port):
        await reachability.warn_of_unreachable({}, describe_bridge(urls), urls)
    closed, cardless, pinned = capsys.readouterr().err.splitlines()
    assert f"{urls['closed'].replace('key=secret', '…')}: nothing accepts connections" in closed
    assert f"{without_card}: it has no agent card" in cardless
    assert "does not match the fingerprint" in pinned


@pytest.mark.suite("ci")
async def test_a_dead_model_server_is_named_and_one_that_responds_is_not(without_card, capsys):
    urls = {"dead": f"http://{LOOPBACK}:{free_port()}", "alive": without_card}
    agents = {name: OwnAgent({}, "/").with_chat(Chat(url, "m")) for name, url in urls.items()}
    await reachability.warn_of_unreachable(agents)
    (warning,) = capsys.readouterr().err.splitlines()
    assert f"agent dead: cannot use the model server at {urls['dead']}: Connection ref" in warning


async def test_a_silent_server_does_not_hold_up_the_start(monkeypatch, capsys):
    monkeypatch.setattr(reachability, "TIMEOUT_S", 0.05)
    with socket.create_server((LOOPBACK, 0)) as silent:
        url = f"http://{LOOPBACK}:{silent.getsockname()[1]}"
        agents = {"model": OwnAgent({}, "/").with_chat(Chat(url, "m"))}
        await reachability.warn_of_unreachable(agents, describe_bridge({"far": url}), ["far"])
    assert capsys.readouterr().err.count("no response within") == 2
