"""Fixtures: one scriptable agent, reached directly or through a proxy."""

import pytest

from tests.contract.bridge.a2a.kit import AGENT, agents
from tests.harness.a2a.peers import scripted_agent
from tests.harness.fault_proxy import FaultProxy, Place


@pytest.fixture(scope="session")
def peer():
    """Speaks both versions; its card says 1.0."""
    with scripted_agent() as running:
        yield running


@pytest.fixture
async def client(peer):
    async with agents(peer.url) as connected:
        yield connected


@pytest.fixture
async def proxy(peer, tmp_path):
    async with FaultProxy(Place(path=peer.place), Place(path=tmp_path / "proxy")) as running:
        running.url = f"unix:{tmp_path}/proxy:/"
        yield running


@pytest.fixture
async def proxied(proxy):
    """A client behind the proxy that has already fetched the card."""
    async with agents(proxy.url) as connected:
        await connected.card(AGENT)
        yield connected
