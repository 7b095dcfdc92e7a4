"""What approves a tool, as the people in a room see it."""

import re

import nio
import pytest

from corral.bridge.intake.stages.thread_gaps import NOTE
from corral.bridge.matrix.messages import NOTICES, PLACEHOLDER, QUESTION
from corral.bridge.worker import hints
from tests.contract.bridge.conversation.deployment import APPROVAL, ECHO, SCRIBE
from tests.contract.bridge.conversation.test_schedules import make_due
from tests.harness.bridge.nio_person import ok, shown

pytestmark = pytest.mark.asyncio(loop_scope="session")

HINT = hints.NOT_APPROVED


async def ask_approval(bridge, person, room, mention="@echo "):
    bridge.script["clean up"] = APPROVAL, "Run rm data.txt?"
    await person.say(room, f"{mention}clean up")
    return await person.sees(room, ECHO, "Run rm data.txt?")


async def sees_reply(person, room, event_id, text, ghost=ECHO):
    def replies():
        return [
            shown(event)["body"]
            for event in person.messages(room, ghost)
            if event["content"].get("m.relates_to", {}).get("m.in_reply_to")
            == {"event_id": event_id}
        ]

    assert text in (await person.until(replies, f"a reply to {event_id}"))[0]


async def mark_bridged(person, room):
    ok(await person.client.room_put_state(room, "m.bridge", {"protocol": {"id": "pager"}}))


@pytest.mark.suite("ci")
async def test_only_an_answer_that_points_at_the_question_approves(bridge, alice, direct):
    await alice.say(direct, "The tests pass.")
    earlier = (await alice.sees(direct, ECHO, "The tests pass."))["event_id"]
    question = await ask_approval(bridge, alice, direct, "")
    assert question["content"][QUESTION] is True
    root = (await alice.sees(direct, ECHO, PLACEHOLDER))["event_id"]
    for text, place in (
        ("ok, thanks", {"reply_to": earlier}),
        ("yes", {"reply_to": root}),
        ("ok", {}),
        ("\N{THUMBS UP SIGN}", {"thread": root}),
    ):
        await sees_reply(alice, direct, await alice.say(direct, text, **place), HINT)
    await alice.say(direct, "what time is it?")
    await bridge.settled(await alice.say(direct, "okay", reply_to=question["event_id"]))
    assert bridge.prompts() == ["The tests pass.", "clean up", "okay", "what time is it?"]


async def test_a_yes_needs_a_mention_once_somebody_else_has_written(bridge, alice, bob, group):
    question = await ask_approval(bridge, alice, group)
    assert f"Only `{alice.user_id}` can answer." in question["content"]["body"]
    root = question["content"]["m.relates_to"]["m.in_reply_to"]["event_id"]
    await bob.say(group, "lunch?", thread=root)
    await sees_reply(alice, group, await alice.say(group, "yes", thread=root), HINT)
    await bridge.settled(await alice.say(group, "@echo yep", thread=root))
    bridge.script[f"again\n\n{NOTE}"] = APPROVAL, "Run ls?"
    await alice.say(group, "@echo again", thread=root)
    await alice.sees(group, ECHO, "Run ls?")
    await bob.say(group, "outside the thread")
    await bridge.settled(await alice.say(group, "approve", thread=root))
    assert bridge.prompts() == ["clean up", "yep", f"again\n\n{NOTE}", "approve"]


async def test_a_double_yes_approves_one_question(bridge, alice, direct):
    bridge.script["yes"] = APPROVAL, "Run rm -r /?"
    await ask_approval(bridge, alice, direct, "")
    await alice.say(direct, "yes")
    second = await alice.sees(direct, ECHO, "Run rm -r /?")
    event = {"type": "m.room.message", "room_id": direct, "sender": alice.user_id}
    age = "SELECT extract(epoch FROM now() - max(prepared_at)) FROM bridge_delegation_controls"
    await bridge.until(f"SELECT ({age}) > 1")
    await bridge.deliver(  # as if it was written a second after the question
        event
        | {"event_id": f"$again{second['origin_server_ts']}"}
        | {"content": {"msgtype": "m.text", "body": "y"}}
        | {"unsigned": {"age": int(await bridge.sql.fetchval(age) * 1000) - 1000}}
    )
    await alice.sees(direct, ECHO, NOTICES["answer_unclear"])
    await bridge.until(f"SELECT ({age}) > 3")
    await bridge.settled(await alice.say(direct, "yeah"))
    assert bridge.prompts() == ["clean up", "yes", "yeah"]


@pytest.mark.suite("ci")
async def test_new_closes_the_open_question(bridge, alice, bob, group):
    question = await ask_approval(bridge, alice, group)
    await bob.say(group, "!new")
    await alice.say(group, "@echo next")
    await bridge.settled(await alice.say(group, "ok", reply_to=question["event_id"]))
    await alice.sees(group, ECHO, f"Canceled by {bob.user_id}.")
    assert bridge.prompts() == ["clean up", "next"]


async def test_a_schedules_question_says_so_and_needs_a_reply(bridge, alice, direct):
    await alice.say(direct, "!schedule every 1h ask Which?")
    await alice.sees(direct, ECHO, "next run")
    await make_due(bridge, direct, 600)
    question = await alice.sees(direct, ECHO, "Reply to this message")
    assert re.match(r"Schedule \w+:\n\nWhich\?", question["content"]["body"])
    await alice.say(direct, "unrelated")
    await sees_reply(alice, direct, await alice.say(direct, "yes"), NOTICES["answer_unclear"])
    await bridge.settled(await alice.say(direct, "blue", reply_to=question["event_id"]))
    assert bridge.prompts() == ["ask Which?", "blue", "unrelated"]


async def test_approvals_in_a_bridged_room(bridge, alice, bob, group):
    await mark_bridged(alice, group)
    await ask_approval(bridge, alice, group)
    await alice.say(group, "see you at five")
    await bob.say(group, "coffee?")
    await sees_reply(alice, group, await alice.say(group, "yes"), hints.NOT_APPROVED_BRIDGED)
    await bridge.settled(await alice.say(group, "@echo yes"))
    await alice.say(group, "!schedule every 1h ask Which?")
    await alice.sees(group, ECHO, "next run")
    await make_due(bridge, group, 600)
    question = await alice.sees(group, ECHO, "begin your message with")
    await alice.say(group, "blue")
    code = re.search(r"with (\d{4}),", question["content"]["body"])[1]
    await bridge.settled(await alice.say(group, f"{code} red"))
    assert bridge.prompts() == ["clean up", "yes", "ask Which?", "red"]


async def test_two_open_questions_need_a_reply_or_a_code(bridge, alice, group):
    ok(await alice.client.room_invite(group, SCRIBE))
    await alice.membership(group, SCRIBE, "join")
    await mark_bridged(alice, group)
    async with bridge.configured(order="conversation"):
        first = await ask_approval(bridge, alice, group)
        await alice.say(group, "@scribe ask Delete the notes?")
        second = await alice.sees(group, SCRIBE, "Delete the notes?")
        await sees_reply(alice, group, await alice.say(group, "@echo yes"), hints.NOT_TAKEN_BRIDGED)
        await alice.say(group, "no " + re.search(r"\d{4}", second["content"]["body"])[0])
        await alice.sees(group, SCRIBE, "You said: no")
        coded = re.search(r"\d{4} yes", first["content"]["body"])[0]
        await bridge.settled(await alice.say(group, coded))
    assert bridge.prompts()[2:] == ["no", "yes"]


@pytest.mark.suite("ci")
async def test_a_banned_asker_frees_the_room(bridge, alice, bob, group):
    await ask_approval(bridge, bob, group)
    await alice.say(group, "@echo next")
    ok(await alice.client.room_ban(group, bob.user_id))
    await alice.sees(group, ECHO, NOTICES["asker_gone"])
    await alice.sees(group, ECHO, "next")
    assert bridge.prompts() == ["clean up", "next"]


async def test_an_admin_cancels_any_request_and_pauses_any_schedule(bridge, alice, bob, group):
    await alice.say(group, "!schedule in 9d mine")
    mine = (await alice.sees(group, ECHO, "mine"))["content"]["body"].split("`")[1]
    await bob.say(group, "!schedule in 9d his")
    his = (await bob.sees(group, ECHO, "\nhis"))["content"]["body"].split("`")[1]
    elsewhere = await bob.room(ECHO, preset=nio.RoomPreset.private_chat)
    for person, room, text, reply in (
        (bob, group, f"pause {mine}", "you have no schedule with that id"),
        (bob, elsewhere, f"pause {mine}", "you have no schedule with that id"),
        (alice, group, f"pause {his}", "is paused"),
        (bob, group, f"resume {his}", "only an admin can resume it"),
        (bob, elsewhere, f"resume {his}", "only an admin can resume it"),
        (alice, group, f"resume {his}", "Resumed"),
    ):
        await sees_reply(person, room, await person.say(room, f"!schedule {text}"), reply)
    await bob.say(group, "@echo slow 999 never")
    placeholder = await alice.sees(group, ECHO, PLACEHOLDER)
    await alice.say(group, "!cancel", reply_to=placeholder["event_id"])
    await bob.sees(group, ECHO, f"Canceled by {alice.user_id}.")


@pytest.mark.suite("ci")
async def test_an_option_named_stop_is_chosen(bridge, alice, direct):
    bridge.script["service"] = (
        "TASK_STATE_INPUT_REQUIRED",
        "What now?\n\n1. Restart\n2. Stop: ends it",
    )
    await alice.say(direct, "service")
    await alice.sees(direct, ECHO, "What now?")
    await alice.say(direct, "Stop")
    await alice.sees(direct, ECHO, "You said: Stop")
    await ask_approval(bridge, alice, direct, "")
    await alice.say(direct, "Stop")
    await alice.sees(direct, ECHO, f"Canceled by {alice.user_id}.")
