"""Fixtures: one shared deployment, with new users and rooms for each test."""

import shutil

import nio
import pytest_asyncio

from corral.local.stack.topology import passable_base
from tests.contract.bridge.conversation.deployment import ECHO, Deployment
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.bridge.nio_person import NioPerson, ok


@pytest_asyncio.fixture(scope="package", loop_scope="session")
async def deployment():
    ready_to_start()
    folder = passable_base("talk-")
    try:
        async with Deployment(folder).running() as running:
            yield running
    finally:
        shutil.rmtree(folder, ignore_errors=True)


@pytest_asyncio.fixture(loop_scope="session")
async def bridge(deployment):
    deployment.received.clear()
    logged = len(deployment.log())
    yield deployment
    deployment.failing.clear()
    deployment.script.clear()
    deployment.agent_status = None
    deployment.rewrite_url = deployment.rewrite_body = None
    deployment.finish()
    print(deployment.log()[logged:])  # noqa: T201  shown when the test fails


@pytest_asyncio.fixture(loop_scope="session")
async def alice(bridge):
    async with NioPerson(bridge.url, "alice") as person:
        yield person


@pytest_asyncio.fixture(loop_scope="session")
async def bob(bridge):
    async with NioPerson(bridge.url, "bob") as person:
        yield person


@pytest_asyncio.fixture(loop_scope="session")
async def direct(alice):
    room_id = await alice.room(ECHO, is_direct=True)
    await alice.sees(room_id, ECHO, "Hi, I am Echo")
    return room_id


@pytest_asyncio.fixture(loop_scope="session")
async def group(alice, bob):
    """A public room of Alice, Bob and Echo."""
    room_id = await alice.room(ECHO, preset=nio.RoomPreset.public_chat)
    ok(await bob.client.join(room_id))
    await bob.membership(room_id, bob.user_id, "join")
    await alice.sees(room_id, ECHO, "Hi, I am Echo")
    return room_id


@pytest_asyncio.fixture(loop_scope="session")
async def plain_chats(bridge):
    """The default setting. The other tests watch placeholders in their direct chats."""
    async with bridge.bridge_down(plain_direct_chats=True):
        pass
    yield
    async with bridge.bridge_down(plain_direct_chats=False):
        pass
