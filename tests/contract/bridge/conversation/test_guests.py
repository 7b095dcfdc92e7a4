"""Somebody enters a direct chat: the agent starts a new conversation, and says so."""

import nio
import pytest

from tests.contract.bridge.conversation.deployment import ECHO, SCRIBE
from tests.harness.bridge.nio_person import NioPerson, ok, shown

pytestmark = pytest.mark.asyncio(loop_scope="session")
NOTICE = "no longer a direct chat"


async def count_notices(person, room, ghost=ECHO):
    await person.sync(0)
    return sum(NOTICE in shown(one)["body"] for one in person.messages(room, ghost))


async def bring(host, guest, room):
    ok(await host.client.room_invite(room, guest.user_id))
    ok(await guest.client.join(room))


@pytest.mark.suite("ci")
async def test_an_invited_guest_gets_a_new_conversation(bridge, alice, bob, direct):
    await alice.say(direct, "I resign on Friday")
    private = await alice.sees(direct, ECHO, "I resign")
    ok(await alice.client.room_invite(direct, bob.user_id))
    await alice.sees(direct, ECHO, NOTICE)
    await alice.say(direct, "@echo Bob is coming")
    ok(await bob.client.join(direct))
    await bridge.settled(await bob.say(direct, "what else?", reply_to=private["event_id"]))
    before, announced, asked = (one.context for one in bridge.received)
    assert before != announced == asked
    assert await count_notices(alice, direct) == 1


async def test_two_guests_come_while_the_bridge_is_down(bridge, alice, bob, direct):
    async with NioPerson(bridge.url, "carol") as carol:
        await bridge.settled(await alice.say(direct, "private"))
        async with bridge.bridge_down():
            await alice.say(direct, "@echo also private")
            await bring(alice, bob, direct)
            await bring(alice, carol, direct)
            last = await carol.say(direct, "@echo hello")
        await bridge.settled(last)
    first, second, third = (one.context for one in bridge.received)
    assert first == second != third
    assert await count_notices(alice, direct) == 1


async def test_a_stranger_joins_a_public_room_and_every_thread_starts_afresh(bridge, alice, bob):
    room = await alice.room(SCRIBE, preset=nio.RoomPreset.public_chat)
    root = await alice.say(room, "private")
    await bridge.settled(root)
    ok(await bob.client.join(room))
    await bridge.settled(await bob.say(room, "more", mention=[SCRIBE], thread=root))
    assert len({one.context for one in bridge.received}) == 2
    assert await count_notices(alice, room, SCRIBE) == 1


async def test_a_group_a_new_name_and_a_second_agent_end_nothing(bridge, alice, bob, group, direct):
    for room in (group, direct):
        await bridge.settled(await alice.say(room, "@echo one"))
    async with NioPerson(bridge.url, "carol") as carol:
        await bring(alice, carol, group)
    ok(await alice.client.set_displayname("Alicia"))
    ok(await alice.client.room_invite(direct, SCRIBE))
    await alice.membership(direct, SCRIBE, "join")
    for room in (group, direct):
        await bridge.settled(await alice.say(room, "@echo two"))
        assert await count_notices(alice, room) == 0
    assert len({one.context for one in bridge.received}) == 2
