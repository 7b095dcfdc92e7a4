"""Nobody reads through an agent what the room would not show them."""

import pytest

from corral.bridge.encryption import protocol
from corral.bridge.intake.parsing.quotes import UNREADABLE
from tests.contract.bridge.ledger.chat import CAROL, DIRECT, SCOUT
from tests.contract.bridge.ledger.kit import ALICE, BOB, ROOM
from tests.unit.bridge.sample_events import in_thread, reply

pytestmark = pytest.mark.suite("quick")


async def test_a_newcomer_cannot_show_the_agent_earlier_messages(chat):
    chat.server.media["plan"] = b"plan"
    secret = chat.add_message("secret", msgtype="m.file", url="mxc://example.org/plan")["event_id"]
    elsewhere = chat.add_message("secret", CAROL, DIRECT)["event_id"]
    chat.server.set_member(ROOM, CAROL)
    chat.add_message("welcome")
    await chat.start(scout={"history_messages": 10})
    for relation in ({}, in_thread(secret), reply(secret), reply(elsewhere)):
        assert await chat.ask("@scout reply x", CAROL, **relation) == "answered"
    assert "welcome" in chat.prompts[0]
    assert not [sent for sent in chat.agent.sends if sent.files or "secret" in sent.text]
    await chat.ask("@scout reply x", BOB, **reply(secret))
    assert [file.data for file in chat.agent.sends[-1].files] == [b"plan"]


async def test_a_newcomer_does_not_continue_a_thread_that_they_cannot_read(chat):
    await chat.start(scout={"context": "thread"})
    root = await chat.write("@scout reply secret")
    await chat.deliver(chat.server.set_member(ROOM, CAROL))
    for sender in (BOB, CAROL):
        await chat.ask("@scout reply x", sender, **in_thread(root))
    assert [sent.context_id for sent in chat.agent.sends] == [None, "context-1", None]


async def test_a_conversation_ends_with_new_and_when_a_guest_is_invited(chat):
    await chat.start()
    for body in ("reply a", "reply b", "!new", "reply c"):
        await chat.ask(body, room=DIRECT)
    await chat.deliver(chat.server.set_member(DIRECT, BOB, "invite", by=ALICE))
    assert await chat.ask("hello Bob", room=DIRECT) is None
    await chat.ask("@scout reply d", room=DIRECT)
    assert [sent.context_id for sent in chat.agent.sends] == [None, "context-1", None, None]
    await chat.wait_for_post("no longer a direct chat", DIRECT)
    private = await chat.wait_for_post("'body': 'c'", DIRECT)
    await chat.deliver(chat.server.set_member(DIRECT, BOB))
    await chat.ask("reply e", BOB, DIRECT, **reply(private["event_id"]))
    assert chat.agent.sends[-1].context_id == "context-4"
    assert len(chat.find_posts("no longer a direct chat", DIRECT)) == 1


async def test_an_event_of_another_room_is_not_quoted(chat):
    elsewhere = chat.add_message("secret")["event_id"]  # the stub serves it for any room
    await chat.start()
    await chat.ask("reply x", room=DIRECT, **reply(elsewhere))
    assert chat.prompts == [f"reply x\n\n{UNREADABLE}"]


async def test_a_room_cannot_take_a_conversation_by_naming_a_predecessor(chat):
    await chat.start()
    await chat.ask("reply secret", room=DIRECT)
    chat.server.create_room("!bob:example.org", BOB, predecessor={"room_id": DIRECT})
    await chat.deliver(chat.server.set_member("!bob:example.org", SCOUT))
    await chat.ask("reply x", BOB, "!bob:example.org")
    assert [sent.context_id for sent in chat.agent.sends] == [None, None]


async def test_an_invited_agent_runs_only_what_was_written_since_its_invitation(chat):
    chat.server.create_room("!new:example.org", ALICE)
    await chat.start()
    chat.add_message("@scout reply before", room="!new:example.org")
    invitation = chat.server.set_member("!new:example.org", SCOUT, "invite", by=ALICE)
    chat.add_message("@scout reply after", room="!new:example.org")
    await chat.deliver(invitation)
    await chat.wait_for_post("after", "!new:example.org")
    assert chat.prompts == ["reply after"]


async def test_without_encryption_no_reply_goes_to_an_encrypted_room(chat):
    await chat.start()
    request = await chat.write("@scout task inf secret")
    await chat.wait_for(lambda: chat.prompts, "the call")
    await chat.deliver(chat.server.set_state(ROOM, "m.room.encryption", algorithm=protocol.MEGOLM))
    chat.agent.finish()
    assert await chat.outcome(request) == "room_encrypted"
    assert await chat.ask("@scout reply x") == "room_encrypted"
    assert (len(chat.prompts), chat.find_posts("secret")) == (1, [])
