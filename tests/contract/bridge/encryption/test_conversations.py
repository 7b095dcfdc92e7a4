"""The conversation tests repeated in encrypted rooms, plus cases specific to encryption."""

import shutil

import nio
import pytest
import pytest_asyncio

from corral.bridge.intake.parsing.quotes import UNREADABLE
from corral.bridge.intake.rooms.history import HEADING, INCOMPLETE
from corral.bridge.matrix.messages import NOTICES, PLACEHOLDER
from corral.local.stack.topology import passable_base
from tests.contract.bridge.conversation import (
    conftest,
    test_access,
    test_addressing,
    test_approvals,
    test_context,
    test_intent,
    test_kills,
    test_presentation,
)
from tests.contract.bridge.conversation.deployment import DIGEST, ECHO, SCRIBE, Deployment
from tests.harness.bridge.encrypted_stack import Member, encryption_on
from tests.harness.bridge.homeserver import ready_to_start

pytestmark = pytest.mark.asyncio(loop_scope="session")

REPEATED = {
    test_access: (
        "an_agents_own_lists", "an_agent_outside_the_room", "a_kicked_ghost", "each_chat_of",
    ),
    test_addressing: (
        "a_direct_chat", "a_message_sent_before", "typed_mentions", "chatter", "an_edit_that_adds",
        "a_question_is_answered", "a_late_answer", "a_yes_to_a_finished",
    ),
    test_context: (
        "a_reply_carries", "a_reply_to_an_edited", "a_file_can_answer", "new_separates",
        "the_context_is",
    ),
    test_approvals: ("only_an_answer", "a_yes_needs", "new_closes", "an_option_named"),
    test_intent: ("an_edit_replaces", "the_asker_stops", "stop_with"),
    test_kills: ("a_backlog",),
    test_presentation: (
        "markdown_is_rendered", "typing_receipt", "commands_are_answered", "cancel_needs",
        "a_pending_answer_follows", "partial_output",
    ),
}  # fmt: skip
for module, beginnings in REPEATED.items():
    for beginning in beginnings:
        tests = {
            key: one for key, one in vars(module).items() if key.startswith(f"test_{beginning}")
        }
        assert tests, beginning
        globals().update(tests)

bridge, direct, group = conftest.bridge, conftest.direct, conftest.group


class EncryptedDeployment(Deployment):
    async def admitted(self, event_id):
        await self.until(
            "SELECT outcome FROM bridge_encrypted_events WHERE event_id = $1", event_id
        )


class EncryptingMember(Member):
    """Creates only encrypted rooms, and checks on exit that no agent wrote plaintext there."""

    async def room(self, *ghosts, **options):
        return await super().room(*ghosts, initial_state=encryption_on(), **options)

    async def send(self, *arguments):
        await self.sync(0)  # a client learns of new members and devices in the background
        return await super().send(*arguments)

    async def __aexit__(self, *error):
        try:
            async with self.raw() as raw:
                joined = (await raw.call("GET", "/joined_rooms"))["joined_rooms"]
                events = [one for room in joined for one in await raw.history(room)]
        finally:
            await super().__aexit__(*error)
        assert [one for one in events if "body" in one["content"]] == []


@pytest_asyncio.fixture(scope="module", loop_scope="session")
async def deployment():
    ready_to_start()
    folder = passable_base("talk-")
    try:
        async with EncryptedDeployment(folder, encryption=True).running() as running:
            yield running
    finally:
        shutil.rmtree(folder, ignore_errors=True)


@pytest_asyncio.fixture(loop_scope="session")
async def alice(bridge, tmp_path):
    async with EncryptingMember(bridge.url, "alice", tmp_path) as person:
        yield person


@pytest_asyncio.fixture(loop_scope="session")
async def bob(bridge, tmp_path):
    async with EncryptingMember(bridge.url, "bob", tmp_path) as person:
        yield person


async def test_two_agents_share_a_room_and_one_is_shown_the_others_reply(bridge, alice):
    room = await alice.room(ECHO, SCRIBE)
    await alice.say(room, "hello both", mention=[ECHO, SCRIBE])
    answer, _ = [await alice.sees(room, ghost, "hello both") for ghost in (ECHO, SCRIBE)]
    await bridge.settled(await alice.say(room, "@scribe note it", reply_to=answer["event_id"]))
    quoting = f"note it\n\nQuoted message from {ECHO}:\n> hello both"
    assert bridge.prompts() == ["hello both", "hello both", quoting]


async def test_a_newcomer_gets_nothing_that_was_encrypted_for_others(bridge, alice, bob):
    room = await alice.room(DIGEST, preset=nio.RoomPreset.public_chat)  # its history is shared
    await alice.sees(room, DIGEST, "Hi, I am")
    secret = await alice.say(room, "secret", msgtype="m.notice")
    await bob.client.join(room)
    await bob.membership(room, bob.user_id, "join")
    await alice.say(room, "public")
    await bridge.settled(await bob.say(room, "@digest repeat", reply_to=secret))
    history = f"{HEADING}\n{INCOMPLETE}\n> {alice.user_id}: public"
    assert bridge.prompts() == [f"repeat\n\n{UNREADABLE}\n\n{history}"]


async def test_a_reaction_does_not_approve(bridge, alice, direct):
    await alice.say(direct, "ask Deploy?")
    await test_intent.react(alice, direct, await alice.sees(direct, ECHO, "Deploy?"))
    await alice.sees(direct, ECHO, "Reactions are not encrypted")
    await bridge.settled(await alice.say(direct, "no"))
    assert bridge.prompts() == ["ask Deploy?", "no"]


async def test_the_hint_for_a_reaction_is_beside_the_question_and_works(bridge, alice, direct):
    root = await alice.say(direct, "a topic", msgtype="m.notice")
    await alice.say(direct, "ask Deploy?", thread=root)
    question = await alice.sees(direct, ECHO, "Deploy?")
    await test_intent.react(alice, direct, question)
    hint = await alice.sees(direct, ECHO, "reply to the question itself")
    assert hint["content"]["m.relates_to"]["event_id"] == root
    await alice.say(direct, "yes", thread=root, reply_to=hint["event_id"])
    await alice.sees(direct, ECHO, "not taken as an answer. Reply to the question itself")
    await bridge.settled(await alice.say(direct, "y", thread=root, reply_to=question["event_id"]))
    assert bridge.prompts()[1:] == ["y"]


async def test_an_encrypted_reaction_cancels(alice, direct):
    asked = await alice.say(direct, "slow 999 never")
    await alice.sees(direct, ECHO, PLACEHOLDER)
    relation = {"rel_type": "m.annotation", "event_id": asked, "key": "\N{CROSS MARK}"}
    _, content = alice.client.encrypt(direct, "m.reaction", {"m.relates_to": relation})
    async with alice.raw() as raw:  # matrix-nio sends reactions unencrypted
        await raw.send(direct, content, "m.room.encrypted")
    await alice.sees(direct, ECHO, f"Canceled by {alice.user_id}.")


async def test_a_three_day_old_message_gets_a_notice(bridge, alice, direct):
    await bridge.settled(await alice.say(direct, "recent"))
    kind, content = alice.client.encrypt(
        direct, "m.room.message", {"msgtype": "m.text", "body": "deploy now"}
    )
    ids = {"event_id": "$old", "room_id": direct, "sender": alice.user_id}
    await bridge.deliver(
        ids
        | {"type": kind, "content": content, "origin_server_ts": 1}
        | {"unsigned": {"age": 72 * 3_600_000}}
    )
    await alice.sees(direct, ECHO, NOTICES["message_too_old"])
    assert bridge.prompts() == ["recent"]


async def test_content_that_no_homeserver_would_accept_does_not_block_the_room(
    bridge, alice, direct
):
    text, file = {"msgtype": "m.text", "body": "odd"}, {"msgtype": "m.file", "body": "a.txt"}
    info = {"mimetype": "text/plain"}
    uri = await alice.upload(b"not what the hash says", "text/plain")
    for content in (
        text | {"body": "nul \0 and surrogate \ud800", "m.mentions": {"user_ids": [1.5, "\0"]}},
        text | {"body": ["odd"], "number": float("nan")},
        file | {"info": info | {"size": 10**30}, "file": {"url": "\0"}},
        file | {"info": info, "filename": "\0\ud800", "file": {"url": uri, "key": {"k": "\ud800"}}},
    ):
        await bridge.settled(await alice.send(direct, content))
    await alice.say(direct, "still there")
    await alice.sees(direct, ECHO, "still there")
    await alice.sees(direct, ECHO, NOTICES["attachment_unavailable"])
    assert "internal error" not in bridge.log()
