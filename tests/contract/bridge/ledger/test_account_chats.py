"""An account's greeting, and the schedules of a direct chat that its person has left."""

import pytest

from tests.contract.bridge.ledger import test_accounts
from tests.contract.bridge.ledger.chat import DIRECT, SCOUT
from tests.contract.bridge.ledger.kit import ALICE, BOB, ROOM

secret, start = test_accounts.secret, test_accounts.start

NEW = "!new:example.org"
MAKE_DUE = "UPDATE bridge_schedules SET next_at = date_trunc('second', now()), wake_at = now()"
REFUSED = "SELECT last_reason = 'owner_without_access' FROM bridge_schedules"


def open_chat(chat, room=NEW, person=ALICE):
    chat.server.create_room(room, person)
    chat.server.set_member(room, SCOUT, "invite", person)
    chat.server.set_member(room, SCOUT)


async def add_schedule(chat, when, room=DIRECT):
    chat.add_message(f"@scout !schedule {when} reply plants", room=room)
    await chat.wait_for_post("It sends this text", room)
    return await chat.wait_for_row(
        "SELECT schedule_id FROM bridge_schedules WHERE room_id = $1", room
    )


@pytest.mark.parametrize(("display_name", "name"), [(None, "scout"), ("Robin", "Robin")])
async def test_the_name_in_the_greeting_can_be_mentioned(chat, start, secret, display_name, name):
    agent = {"url": chat.url, "account": SCOUT, "account_password_file": secret}
    await start(agents={"helper": agent | {"display_name": display_name}})
    open_chat(chat)
    await chat.wait_for_post(f"I am {name},", NEW)
    chat.add_message(f"@{name} reply heard")
    assert await chat.wait_for_post("heard")


@pytest.mark.parametrize("leaves_first", [True, False])
async def test_a_schedule_follows_its_owner_and_runs_once_resumed(chat, start, leaves_first):
    await start()
    name, shared = await add_schedule(chat, "in 2h"), await add_schedule(chat, "in 2h", ROOM)
    open_chat(chat, "!bob:example.org", BOB)
    chat.server.set_member(ROOM, ALICE, "leave")
    if leaves_first:
        chat.server.set_member(DIRECT, ALICE, "leave")
    open_chat(chat)
    await chat.wait_for_post("Hi, I am", NEW)
    if not leaves_first:
        chat.server.set_member(DIRECT, ALICE, "leave")
    told = await chat.wait_for_post(f"!schedule resume {name}", NEW)
    assert told["content"]["m.mentions"] == {"user_ids": [ALICE]}
    chat.add_message(f"!schedule resume {name}", room=NEW)
    await chat.wait_for_post("Resumed", NEW)
    await chat.ledger.execute(f"{MAKE_DUE} WHERE schedule_id = $1", name)
    await start()
    await chat.wait_for(lambda: len(chat.find_posts("plants", NEW)) == 2, "the reminder")
    assert chat.prompts == ["reply plants"]
    assert len(chat.find_posts("has moved here", NEW)) == 1
    assert chat.find_posts(shared, NEW) == chat.find_posts(name, "!bob:example.org") == []


@pytest.mark.parametrize("when", ["in 2h", "every 2h"])
async def test_a_run_that_failed_before_the_new_chat_is_reported_there(chat, start, when):
    await start()
    name = await add_schedule(chat, when)
    chat.server.set_member(DIRECT, ALICE, "leave")
    await chat.ledger.execute(MAKE_DUE)
    await start()
    await chat.wait_for_row(REFUSED)
    open_chat(chat)
    assert name in (await chat.wait_for_post("did not run", NEW))["content"]["body"]


@pytest.mark.suite("quick")
async def test_the_text_from_an_encrypted_chat_is_not_quoted_in_a_plain_one(chat, start):
    await start()
    await add_schedule(chat, "in 2h")
    await add_schedule(chat, "in 2h", ROOM)
    chat.server.set_state(DIRECT, "m.room.encryption", algorithm="m.megolm.v1.aes-sha2")
    chat.server.set_member(DIRECT, ALICE, "leave")
    open_chat(chat)
    assert "plants" not in str(await chat.wait_for_post("has moved here", NEW))
    states = await chat.ledger.fetch("SELECT room_id, state FROM bridge_schedules")
    assert dict(states) == {NEW: "paused", ROOM: "active"}


async def test_a_schedule_that_is_declared_for_the_person_goes_on(chat, start):
    declared = {"agent": "scout", "room": ALICE, "when": "every 2h", "prompt": "reply plants"}
    await start(schedules={"plants": declared})
    await chat.wait_for_row("SELECT true FROM bridge_schedules")
    chat.server.set_member(DIRECT, ALICE, "leave")
    open_chat(chat)
    assert "next run" in (await chat.wait_for_post("has moved here", NEW))["content"]["body"]
