"""An agent gets only the text and files that its asker may read, by any route."""

import nio
import pytest

from corral.bridge.intake.parsing.quotes import UNREADABLE
from corral.bridge.intake.rooms.history import HEADING, INCOMPLETE
from corral.bridge.matrix.messages import PLACEHOLDER
from tests.contract.bridge.conversation.deployment import DIGEST, ECHO, SCRIBE
from tests.contract.bridge.conversation.test_addressing import edit
from tests.contract.bridge.conversation.test_context import send_file
from tests.harness.bridge.nio_person import ok

pytestmark = pytest.mark.asyncio(loop_scope="session")


async def make_room(alice, visibility, *ghosts):
    state = {"type": "m.room.history_visibility", "content": {"history_visibility": visibility}}
    room = await alice.room(*ghosts, initial_state=[state], preset=nio.RoomPreset.public_chat)
    for ghost in ghosts:
        await alice.sees(room, ghost, "Hi, I am")
    return room


async def join(person, room):
    ok(await person.client.join(room))
    await person.membership(room, person.user_id, "join")


@pytest.mark.suite("ci")
async def test_a_newcomer_gets_nothing_from_before_they_joined(bridge, alice, bob):
    room = await make_room(alice, "joined", ECHO, DIGEST)
    secret, file = await alice.say(room, "secret"), await send_file(alice, room, b"secret")
    await join(bob, room)
    await alice.say(room, **edit(secret, body="secret, edited"))
    public = await alice.say(room, "public")
    await bridge.admitted(await bob.say(room, "@digest summary"))
    await bob.say(room, "@echo reply", reply_to=secret)
    await bob.say(room, "@echo file", reply_to=file)
    await bob.say(room, **edit(await bob.say(room, "edit", reply_to=secret), body="@echo edit"))
    await bridge.settled(await bob.say(room, "@echo control", reply_to=public))
    [summary] = [prompt for prompt in bridge.prompts() if HEADING in prompt]
    reply, file, edited, control = [prompt for prompt in bridge.prompts() if prompt != summary]
    assert [reply, file, edited] == [
        f"{text}\n\n{UNREADABLE}" for text in ("reply", "file", "edit")
    ]
    assert summary == f"summary\n\n{HEADING}\n{INCOMPLETE}\n> {alice.user_id}: public"
    assert control.endswith("> public")
    assert "secret" not in str(bridge.received)


async def test_a_thread_on_an_unreadable_root_gets_neither_its_text_nor_its_context(
    bridge, alice, bob
):
    room = await make_room(alice, "joined", ECHO, SCRIBE)
    root = await alice.say(room, "@scribe secret")
    answer = (await alice.sees(room, SCRIBE, "secret"))["event_id"]
    await join(bob, room)
    thread = {"m.relates_to": {"rel_type": "m.thread", "event_id": root}}
    event = {"type": "m.room.message", "room_id": room, "sender": bob.user_id}
    content = {"msgtype": "m.text", "body": "@echo thread"} | thread
    await bridge.deliver(event | {"event_id": "$thread", "content": content})
    await bridge.settled(await bob.say(room, "@scribe again", reply_to=answer))
    assert bridge.prompts()[1:] == [f"thread\n\n{UNREADABLE}", f"again\n\n{UNREADABLE}"]
    assert bridge.received[0].context != bridge.received[2].context


@pytest.mark.parametrize(
    ("visibility", "readable"),
    [("shared", ["before", "invited"]), ("invited", ["invited"]), ("joined", [])],
)
async def test_the_visibility_at_the_time_of_the_message_decides(
    bridge, alice, bob, visibility, readable
):
    room = await make_room(alice, visibility, ECHO)
    ok(await alice.client.room_invite(room, "@third:corral.test"))  # not a direct chat
    before = await alice.say(room, "before")
    ok(await alice.client.room_invite(room, bob.user_id))
    invited = await alice.say(room, "invited")
    opened = {"history_visibility": "shared"}
    ok(await alice.client.room_put_state(room, "m.room.history_visibility", opened))
    await join(bob, room)
    for target in (before, invited):
        await bridge.settled(await bob.say(room, "@echo repeat", reply_to=target))
    quoted = [prompt.rpartition("> ")[2] for prompt in bridge.prompts() if "> " in prompt]
    assert (quoted, len(bridge.received)) == (readable, 2)


@pytest.mark.suite("ci")
async def test_an_event_of_another_room_is_not_quoted(bridge, alice, bob, direct):
    private = await bob.room(ECHO)
    secret = await bob.say(private, "secret", msgtype="m.notice")
    bridge.rewrite_url = lambda url: url.replace(direct, private) if "/event/" in url else url
    event = {"type": "m.room.message", "room_id": direct, "sender": alice.user_id}
    reply = {"m.relates_to": {"m.in_reply_to": {"event_id": secret}}}
    content = {"msgtype": "m.text", "body": "repeat"} | reply
    bridge.rewrite_body = lambda body: body.replace(bob.user_id, alice.user_id)
    await bridge.deliver(event | {"event_id": "$elsewhere", "content": content})
    await bridge.settled("$elsewhere")
    assert bridge.prompts() == [f"repeat\n\n{UNREADABLE}"]


@pytest.mark.parametrize("missing", [[], ["/relations/", "/context/"]], ids=["bundles", "more"])
async def test_a_quote_is_current_on_a_server_without_bundled_edits(bridge, alice, direct, missing):
    await alice.say(direct, "slow 999 the result")
    placeholder = (await alice.sees(direct, ECHO, PLACEHOLDER))["event_id"]
    own = await alice.say(direct, "draft", msgtype="m.notice")
    await alice.say(direct, **edit(own, body="final", msgtype="m.notice"))
    bridge.rewrite_body = lambda body: body.replace('"m.relations"', '"hidden"')
    bridge.failing |= dict.fromkeys(missing, (500, "M_UNKNOWN"))
    await alice.say(direct, "why?", reply_to=placeholder)
    await bridge.admitted(last := await alice.say(direct, "and?", reply_to=own))
    bridge.finish()
    await bridge.settled(last)
    assert [prompt.rpartition("> ")[2] for prompt in bridge.prompts()[1:]] == [PLACEHOLDER, "final"]


async def test_history_is_bounded_and_shows_edits(bridge, alice, bob):
    room = await make_room(alice, "shared", DIGEST)
    await join(bob, room)
    for number in range(7):
        last = await alice.say(room, f"line {number}")
    await alice.say(room, **edit(last, body="two\nlines"))
    await bridge.settled(await bob.say(room, "@digest summarise"))
    lines = [f"> {alice.user_id}: {text}" for text in ("line 4", "line 5", "two\n>   lines")]
    assert bridge.prompts() == ["\n".join(["summarise\n", HEADING, *lines])]
