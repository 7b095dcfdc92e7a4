"""Presentation in the room: formatting, activity indicators, notifications, commands, upgrades."""

import asyncio

import nio
import pytest

from corral.bridge.matrix.messages import PLACEHOLDER, WAITING_SIGN
from corral.local.saying.conversation import Conversation
from corral.local.servers.matrix_client import Person
from tests.contract.bridge.conversation.deployment import ECHO, VAULT
from tests.harness.bridge.nio_person import TIMEOUT_S, ok, shown

pytestmark = pytest.mark.asyncio(loop_scope="session")


async def call(bridge, person, method, path, body=None):
    headers = {"Authorization": f"Bearer {person.client.access_token}"}
    async with bridge.http.request(
        method, f"{bridge.url}/_matrix/client/v3{path}", json=body, headers=headers
    ) as response:
        assert response.status == 200
        return await response.json()


@pytest.mark.parametrize("prefix", ["", "slow 0.5 "], ids=["reply", "edit"])
async def test_corral_say_prints_a_queued_long_reply_whole(bridge, alice, direct, capsys, prefix):
    await alice.say(direct, "slow 999 ahead")
    await alice.sees(direct, ECHO, PLACEHOLDER)
    async with Person(bridge.url, alice.name, token=alice.client.access_token) as person:
        talk = Conversation(person, direct, None, False, TIMEOUT_S)
        said = asyncio.create_task(talk.hold(prefix + "word " * 11_000))
        await alice.until(lambda: WAITING_SIGN in str(alice.timeline[direct]), "the waiting sign")
        bridge.finish()
        await said
    printed = capsys.readouterr().out
    assert printed.count("word") == 11_000
    assert "reply: \n" not in printed


async def test_markdown_is_rendered_and_html_stays_text(alice, direct):
    await alice.say(direct, "**bold** <b>raw</b>")
    content = shown(await alice.sees(direct, ECHO, "bold"))
    assert content["formatted_body"] == "<p><strong>bold</strong> &lt;b&gt;raw&lt;/b&gt;</p>"


async def test_typing_receipt_waiting_sign_and_status(bridge, alice, direct):
    room = alice.client.rooms[direct]

    def events(kind):
        return [one for one in alice.timeline[direct] if one["type"] == kind]

    asked = await alice.say(direct, "slow 999 first")
    queued = await alice.say(direct, "second")
    await alice.until(lambda: ECHO in room.typing_users, "typing")
    assert (await alice.until(lambda: room.read_receipts.get(ECHO), "a receipt")).event_id == asked
    relation = {"rel_type": "m.annotation", "event_id": queued, "key": WAITING_SIGN}
    [sign] = await alice.until(
        lambda: [
            event
            for event in events("m.reaction")
            if event["content"].get("m.relates_to") == relation
        ],
        "the sign",
    )
    await alice.say(direct, "!status")
    _, running, waiting = shown(await alice.sees(direct, ECHO, "Open requests"))[
        "body"
    ].splitlines()
    assert "working" in running
    assert "queued" in waiting
    bridge.finish()
    await alice.until(lambda: sign["event_id"] in str(events("m.room.redaction")), "its removal")
    removed = ok(await alice.client.room_get_event(direct, sign["event_id"])).event.source
    assert removed["type"] == "m.reaction"  # clients show any other type as a deleted message
    await alice.until(lambda: not room.typing_users, "the end of typing")


async def test_only_the_asker_is_highlighted_for_a_question_and_a_result(bridge, alice, bob, group):
    levels = ok(await alice.client.room_get_state_event(group, "m.room.power_levels")).content
    ok(
        await alice.client.room_put_state(
            group, "m.room.power_levels", levels | {"users": {ECHO: 50}}
        )
    )

    async def highlights(person):
        found = await call(bridge, person, "GET", "/notifications?only=highlight")
        return [one["event"]["event_id"] for one in found["notifications"]]

    await alice.say(group, "@echo ask Tell @room?")
    question = await alice.sees(group, ECHO, "Tell")
    assert await highlights(alice) == [question["event_id"]]
    await alice.say(group, "yes @room", reply_to=question["event_id"])
    assert (await alice.sees(group, ECHO, "You said"))["event_id"] in await highlights(alice)
    assert await highlights(bob) == []


async def test_commands_are_answered_by_the_bridge(bridge, bob, group):
    for command, reply in (
        ("!help", "`!new`"),
        ("@echo !status", "No open requests"),
        ("!cancel", "You have no open"),
        ("!agents", "not in this room): Takes notes."),
    ):
        await bob.say(group, command)
        answer = await bob.sees(group, ECHO, reply)
    assert VAULT not in shown(answer)["body"]
    assert bridge.prompts() == []


async def test_cancel_needs_no_target(alice, direct):
    await alice.say(direct, "slow 999 never")
    await alice.sees(direct, ECHO, PLACEHOLDER)
    await alice.say(direct, "!cancel")
    await alice.sees(direct, ECHO, f"Canceled by {alice.user_id}.")


@pytest.mark.suite("ci")
async def test_nobody_else_can_cancel_a_request(alice, bob, group):
    asked = await alice.say(group, "@echo slow 999 mine")
    await bob.say(group, "!cancel", reply_to=asked)
    await bob.sees(group, ECHO, "You have no open request")
    await alice.sees(group, ECHO, PLACEHOLDER)


async def test_the_creator_of_a_version_12_room_may_cancel(alice, bob, group):
    assert (
        ok(await alice.client.room_get_state_event(group, "m.room.create")).content["room_version"]
        == "12"
    )
    asked = await bob.say(group, "@echo slow 999 never")
    await bob.sees(group, ECHO, PLACEHOLDER)
    await alice.say(group, "!cancel", reply_to=asked)
    await bob.sees(group, ECHO, f"Canceled by {alice.user_id}.")


@pytest.mark.parametrize(
    "preset", [nio.RoomPreset.public_chat, nio.RoomPreset.trusted_private_chat]
)
async def test_a_pending_answer_follows_a_room_upgrade(bridge, alice, preset):
    old = await alice.room(ECHO, preset=preset, room_version="10")
    await alice.say(old, "slow 999 the result")
    await alice.sees(old, ECHO, PLACEHOLDER)
    new = (await call(bridge, alice, "POST", f"/rooms/{old}/upgrade", {"new_version": "12"}))[
        "replacement_room"
    ]
    await bridge.until("SELECT done_at FROM bridge_room_notices WHERE room_id = $1", new)
    bridge.finish()
    if preset is not nio.RoomPreset.public_chat:
        await bridge.until("SELECT error_code FROM bridge_delegations WHERE room_id = $1", old)
        ok(await alice.client.room_invite(new, ECHO))
    content = (await alice.sees(new, ECHO, "the result"))["content"]
    assert (content["body"], content.get("m.relates_to")) == ("the result", None)
    await bridge.settled(await alice.say(new, "go on"))
    assert bridge.received[0].context == bridge.received[1].context


async def test_partial_output_is_replaced_by_a_long_answer_with_whole_fences(bridge, alice, direct):
    await alice.say(direct, "slow 999 code")
    await alice.sees(direct, ECHO, PLACEHOLDER)
    task = bridge.agent._tasks[bridge.received[0].task]
    working = task.view() | {"artifacts": [{"artifactId": "a", "parts": [{"text": "so far"}]}]}
    task.view = lambda: working
    partial = (await alice.sees(direct, ECHO, "so far"))["content"]
    assert (partial["m.relates_to"]["rel_type"], partial["m.mentions"]) == ("m.replace", {})
    del task.view
    task.text = "```py\n" + "print(1 < 2)\n" * 3_000 + "```\nThe end."
    bridge.finish()
    await alice.sees(direct, ECHO, "The end.")
    parts = [part for part in map(shown, alice.messages(direct, ECHO)) if "print" in part["body"]]
    assert len(parts) > 1
    assert all(part["body"].count("```") == 2 for part in parts)
    assert sum(part["formatted_body"].count("print(1 &lt; 2)") for part in parts) == 3_000


async def test_a_cancel_without_effect_gets_a_reason(bridge, alice, direct):
    done = await alice.say(direct, "done")
    await bridge.settled(done)
    await bridge.settled(await alice.say(direct, "!cancel", reply_to=done))
    await alice.sync(0)
    assert "You have no open" in shown(alice.messages(direct, ECHO)[-1])["body"]
