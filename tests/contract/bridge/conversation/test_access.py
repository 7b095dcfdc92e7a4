"""Access control for agents, and the reason given to unauthorised senders."""

import json
import time

import nio
import pytest

from corral.bridge.doctor.collect import diagnose
from corral.bridge.matrix.messages import NOTICES, PLACEHOLDER
from corral.local.servers import wait
from tests.contract.bridge.conversation.deployment import (
    ECHO,
    SCRIBE,
    VAULT,
)
from tests.harness.bridge.nio_person import TIMEOUT_S, ok, shown

pytestmark = pytest.mark.asyncio(loop_scope="session")


@pytest.mark.suite("ci")
async def test_a_user_of_another_server_gets_a_reason(bridge, alice, group):
    event = {
        "type": "m.room.message",
        "event_id": "$remote",
        "room_id": group,
        "sender": "@eve:far.test",
        "content": {"msgtype": "m.text", "body": "@echo deploy"},
    }
    await bridge.deliver(event)
    await alice.sees(group, ECHO, NOTICES["sender_not_allowed"])
    await bridge.settled(await alice.say(group, "@echo local"))
    assert bridge.prompts() == ["local"]


@pytest.mark.suite("ci")
async def test_an_agents_own_lists_limit_inviters_and_senders(bridge, alice, bob, group):
    own = ok(await bob.client.room_create(invite=[VAULT])).room_id
    assert "not allowed to invite" in (await bob.membership(own, VAULT, "leave"))["reason"]
    ok(await alice.client.room_invite(group, VAULT))
    await alice.membership(group, VAULT, "join")
    await bob.say(group, "@vault open")
    await bob.sees(group, VAULT, NOTICES["sender_not_allowed"])
    await bridge.settled(await alice.say(group, "@vault close"))
    assert bridge.prompts() == ["close"]


async def test_an_agent_outside_the_room_neither_runs_nor_joins(bridge, alice, group):
    await bridge.settled(await alice.say(group, "@scribe deploy"))
    await alice.sees(group, ECHO, NOTICES["not_a_member"])
    assert bridge.prompts() == []
    assert SCRIBE not in alice.client.rooms[group].users


async def test_a_kicked_ghost_stays_out_until_it_is_invited_again(bridge, alice, group):
    await alice.say(group, "@echo slow 999 late")
    await alice.sees(group, ECHO, PLACEHOLDER)
    queued = await alice.say(group, "@echo queued")
    await bridge.admitted(queued)
    ok(await alice.client.room_kick(group, ECHO))
    await alice.membership(group, ECHO, "leave")
    invitation = next(one for one in alice.timeline[group] if one.get("state_key") == ECHO)
    await bridge.deliver(invitation | {"room_id": group})  # a retried transaction
    await wait.until_true(lambda: "removed_from_room" in bridge.log(), TIMEOUT_S, "the refusal")
    bridge.finish()
    await bridge.settled(queued)
    await alice.sync(0)
    assert ECHO not in alice.client.rooms[group].users
    assert bridge.prompts() == ["slow 999 late"]
    ok(await alice.client.room_invite(group, ECHO))
    await alice.membership(group, ECHO, "join")


@pytest.mark.parametrize("stated", ["age", "timestamp"])
async def test_a_three_day_old_message_gets_a_notice(bridge, alice, direct, stated):
    for name, hours in (("old", 72), ("recent", 23)):
        event = {
            "type": "m.room.message",
            "event_id": f"${name}-{stated}",
            "room_id": direct,
            "sender": alice.user_id,
            "content": {"msgtype": "m.text", "body": name},
            "origin_server_ts": int(time.time() - hours * 3600) * 1000,
            "unsigned": {"age": hours * 3_600_000} if stated == "age" else {},
        }
        await bridge.deliver(event)
    await alice.sees(direct, ECHO, NOTICES["message_too_old"])
    await bridge.settled(event["event_id"])
    assert bridge.prompts() == ["recent"]


async def test_a_request_that_grew_old_in_the_queue_gets_a_notice(bridge, alice, direct):
    await alice.say(direct, "slow 999 first")
    await alice.sees(direct, ECHO, PLACEHOLDER)
    queued = await alice.say(direct, "deploy now")
    await bridge.until(
        "UPDATE bridge_delegations SET created_at = now() - interval '3 days' "
        "WHERE event_id = $1 RETURNING true",
        queued,
    )
    bridge.finish()
    await alice.sees(direct, ECHO, NOTICES["message_too_old"])
    assert bridge.prompts() == ["slow 999 first"]


async def test_an_encrypted_room_gets_one_notice(bridge, alice):
    room = await alice.room(ECHO, SCRIBE, initial_state=[nio.EnableEncryptionBuilder().as_dict()])
    content = {"algorithm": "m.megolm.v1.aes-sha2"} | dict.fromkeys(
        ("ciphertext", "session_id", "sender_key", "device_id"), "x"
    )
    for _ in range(2):
        await bridge.settled(await alice.send(room, content, "m.room.encrypted"))
    await alice.sync(0)
    said = alice.messages(room, ECHO) + alice.messages(room, SCRIBE)
    assert [shown(one)["body"] for one in said] == [NOTICES["room_encrypted"]]


@pytest.mark.suite("ci")
async def test_no_plaintext_answer_goes_to_a_room_that_became_encrypted(bridge, alice, direct):
    asked = await alice.say(direct, "slow 999 secret")
    await alice.sees(direct, ECHO, PLACEHOLDER)
    ok(
        await alice.client.room_put_state(
            direct, "m.room.encryption", {"algorithm": "m.megolm.v1.aes-sha2"}
        )
    )
    await alice.sees(direct, ECHO, NOTICES["room_encrypted"])
    bridge.finish()
    await bridge.settled(asked)
    await alice.sync(0)
    assert "secret" not in str(alice.messages(direct, ECHO))


@pytest.mark.suite("ci")
async def test_no_plaintext_answer_overtakes_the_news_of_encryption(bridge, alice, direct):
    asked = await alice.say(direct, "slow 999 secret")
    await alice.sees(direct, ECHO, PLACEHOLDER)
    aged = (
        "UPDATE bridge_delegations SET created_at = now() - '1 min'::interval WHERE event_id = $1"
    )
    await bridge.sql.execute(aged, asked)
    async with bridge.sql.transaction():  # holds up the intake, and all later transactions
        await bridge.sql.execute("SELECT FROM bridge_intake FOR UPDATE")
        await alice.say(direct, "a note", msgtype="m.notice")
        await bridge.until("SELECT true FROM pg_locks WHERE NOT granted")
        settings = {"algorithm": "m.megolm.v1.aes-sha2"}
        ok(await alice.client.room_put_state(direct, "m.room.encryption", settings))
        bridge.finish()
        await alice.until(lambda: "m.new_content" in str(alice.messages(direct, ECHO)), "an edit")
    await bridge.settled(asked)
    assert "secret" not in str(alice.messages(direct, ECHO))
    await alice.sees(direct, ECHO, NOTICES["room_encrypted"])


async def test_a_missing_ping_is_no_fault(bridge, blockbuster):
    blockbuster.deactivate()  # doctor is a command, not a service
    async with bridge.bridge_down():
        bridge.failing["/ping"] = 404, "M_UNRECOGNIZED"
    found = {one.check: one for one in await diagnose(bridge.stack.settings)}
    await wait.until_true(lambda: "no appservice ping" in bridge.log(), TIMEOUT_S, "the ping")
    assert found["delivery"].level == "ok"


@pytest.mark.suite("ci")
async def test_a_kicked_agent_gets_no_answer_and_frees_the_room(bridge, alice, group):
    ok(await alice.client.room_invite(group, SCRIBE))
    await alice.membership(group, SCRIBE, "join")
    await alice.say(group, "@echo ask Deploy?")
    question = await alice.sees(group, ECHO, "Deploy?")
    ok(await alice.client.room_kick(group, ECHO))
    await bridge.settled(await alice.say(group, "yes", reply_to=question["event_id"]))
    assert bridge.prompts() == ["ask Deploy?"]
    notice = await alice.sees(group, SCRIBE, NOTICES["not_a_member"])
    assert "m.new_content" not in notice["content"]


async def test_a_member_posts_the_refusal_of_an_absent_agent(bridge, bob, group):
    await bridge.settled(await bob.say(group, "@vault open"))
    await bob.sync(0)
    assert shown(bob.messages(group, ECHO)[-1])["body"] == NOTICES["sender_not_allowed"]


async def test_each_chat_of_a_removed_agent_gets_one_notice(bridge, alice, group):
    chat = await alice.room(SCRIBE, is_direct=True)
    await alice.sees(chat, SCRIBE, "Hi, I am")
    ok(await alice.client.room_invite(group, SCRIBE))
    await alice.membership(group, SCRIBE, "join")
    agents = json.loads(bridge.stack.config_file.read_text())["agents"]
    others = {key: agent for key, agent in agents.items() if key != "scribe"}
    told = "SELECT room_id FROM bridge_room_notices WHERE kind = 'agent_removed' ORDER BY seq"

    async with bridge.configured(agents=others, former_ghosts=list(agents)):
        for room_id, text in [(chat, "hello"), (chat, "anybody?"), (group, "lunch?")]:
            await bridge.settled(await alice.say(room_id, text))
        await alice.sees(chat, SCRIBE, "has been removed")
        async with bridge.bridge_down():
            again = await alice.say(chat, "!help")
        await bridge.settled(again)
        await bridge.settled(await alice.say(group, "@scribe note this"))
        await alice.sees(group, SCRIBE, "has been removed")
        await bridge.settled(await alice.say(group, "@echo still here"))
        assert [row["room_id"] for row in await bridge.sql.fetch(told)] == [chat, group]

    await bridge.settled(await alice.say(chat, "back"))
    assert bridge.prompts() == ["still here", "back"]
    assert await bridge.sql.fetch(told) == []
