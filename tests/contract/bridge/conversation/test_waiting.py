"""What a person sees of plain direct chats, `!retry` and a ghost without the power to speak."""

import pytest

from corral.bridge.matrix.messages import MUTED_SIGN, NOTICES, WAITING_SIGN
from tests.contract.bridge.conversation.deployment import ECHO
from tests.harness.bridge.nio_person import ok, shown

pytestmark = pytest.mark.asyncio(loop_scope="session")


async def test_a_direct_chat_has_only_plain_messages(plain_chats, bridge, alice, direct):
    await alice.say(direct, "slow 999 one")
    await alice.say(direct, "ask Which?")
    await alice.until(lambda: ECHO in alice.client.rooms[direct].typing_users, "typing")
    await alice.until(lambda: WAITING_SIGN in str(alice.timeline[direct]), "the waiting sign")
    bridge.finish()
    await alice.sees(direct, ECHO, "Which?")
    await alice.say(direct, "blue")
    await alice.sees(direct, ECHO, "blue")
    contents = [event["content"] for event in alice.messages(direct, ECHO)][1:]
    assert [content.get("body", "")[:3] for content in contents] == ["one", "Whi", "You"]
    assert not any("m.relates_to" in content for content in contents)


async def test_retry_runs_an_interrupted_request_again_once(bridge, alice, bob, group):
    bridge.script["deploy it"] = "TASK_STATE_FAILED", "Any words", "interrupted"
    await alice.say(group, "@echo deploy it")
    notice = shown(await alice.sees(group, ECHO, "outcome is unknown"))["body"]
    assert "!retry" in notice
    assert "failed" not in notice
    await bob.say(group, "!retry")
    await bob.sees(group, ECHO, NOTICES["nothing_to_retry"])
    await bridge.settled(await alice.say(group, "!retry"))  # interrupted again
    del bridge.script["deploy it"]
    await bridge.settled(await alice.say(group, "@echo !retry"))
    await alice.sees(group, ECHO, "deploy it")
    await bridge.settled(await alice.say(group, "!retry"))
    assert bridge.prompts() == ["deploy it"] * 3


async def test_a_muted_ghost_runs_nothing_and_reacts(bridge, alice, group):
    await bridge.settled(await alice.say(group, "@echo before"))
    levels = ok(await alice.client.room_get_state_event(group, "m.room.power_levels")).content
    levels["events"]["m.room.message"] = 50
    ok(await alice.client.room_put_state(group, "m.room.power_levels", levels))
    await alice.say(group, "@echo muted")
    await alice.until(lambda: MUTED_SIGN in str(alice.timeline[group]), "the reaction")
    assert bridge.prompts() == ["before"]
