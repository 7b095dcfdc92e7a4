"""A ghost's display name and avatar."""

import json

import pytest

from tests.contract.bridge.conversation.deployment import ECHO, VAULT, avatar
from tests.harness.bridge.nio_person import ok

pytestmark = pytest.mark.asyncio(loop_scope="session")


async def test_the_ghost_has_its_avatar(alice, direct):
    uri = await alice.until(lambda: alice.client.rooms[direct].avatar_url(ECHO), "the avatar")
    assert ok(await alice.client.download(uri)).body == avatar()


async def test_a_restart_does_not_write_an_unchanged_profile(bridge, alice, direct):
    """After each write, the homeserver updates the ghost in every one of its rooms."""
    await alice.until(lambda: alice.client.rooms[direct].avatar_url(ECHO), "the avatar")
    async with bridge.bridge_down():
        bridge.requests.clear()
    await alice.say(direct, "back again")
    await alice.sees(direct, ECHO, "back again")
    assert not [path for path in bridge.requests if path.endswith(("displayname", "avatar_url"))]


@pytest.mark.parametrize(
    ("path", "name"), [("/displayname", "Strongroom"), (f"/profile/{VAULT}", "Safe")]
)
async def test_a_failing_rename_loses_no_message_and_is_retried(bridge, alice, path, name):
    room_id = await alice.room(VAULT, is_direct=True)
    await alice.sees(room_id, VAULT, "Hi, I am")
    agents = json.loads(bridge.stack.config_file.read_text())["agents"]
    agents["vault"]["display_name"] = name
    bridge.failing[path] = 500, "M_UNKNOWN"
    async with bridge.configured(agents=agents):
        await alice.say(room_id, "anyone there")
        await alice.sees(room_id, VAULT, "anyone there")
        bridge.failing.clear()
        await alice.until(lambda: alice.client.rooms[room_id].user_name(VAULT) == name, "the name")
