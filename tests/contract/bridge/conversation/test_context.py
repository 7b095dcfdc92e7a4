"""The context that an agent receives with a message: quotations, files and the conversation."""

import pytest

from corral.bridge.matrix.messages import NOTICES, PLACEHOLDER
from tests.contract.bridge.conversation.deployment import (
    ATTACHMENT_MAX_BYTES,
    ECHO,
    SCRIBE,
)

pytestmark = pytest.mark.asyncio(loop_scope="session")


async def send_file(person, room, data, media_type="text/plain", **info):
    uri = await person.upload(data, media_type)
    return await person.say(
        room, "a.txt", msgtype="m.file", url=uri, info={"mimetype": media_type, **info}
    )


@pytest.mark.suite("ci")
async def test_a_reply_carries_the_quoted_message_and_its_file(bridge, alice, bob, group):
    error = await bob.say(group, "E42\ndisk full")
    await alice.say(group, f"> <{bob.user_id}> E42\n\n@echo explain this", reply_to=error)
    await alice.say(group, "> my own line\n\n@echo and this", reply_to=error)
    file = await send_file(bob, group, b"log")
    await bridge.settled(await alice.say(group, "@echo read it", reply_to=file))
    quote = f"\n\nQuoted message from {bob.user_id}:\n> E42\n> disk full"
    assert bridge.prompts()[:2] == [f"explain this{quote}", f"> my own line\n\nand this{quote}"]
    assert bridge.received[2].files == [("a.txt", "text/plain", b"log")]


async def test_a_reply_to_an_edited_placeholder_quotes_the_answer(bridge, alice, direct):
    await alice.say(direct, "slow 999 the result")
    placeholder = await alice.sees(direct, ECHO, PLACEHOLDER)
    bridge.finish()
    await alice.sees(direct, ECHO, "the result")
    await bridge.settled(await alice.say(direct, "why?", reply_to=placeholder["event_id"]))
    assert bridge.prompts()[1].endswith("> the result")


async def test_files_reach_the_agent_within_the_limits(bridge, alice, direct):
    largest = b"\xff" * ATTACHMENT_MAX_BYTES
    await send_file(alice, direct, largest, "image/png")
    await send_file(alice, direct, largest + b"x", size=1)
    await send_file(alice, direct, b"PK", "application/zip")
    await bridge.settled(
        await alice.say(
            direct,
            "a",
            msgtype="m.file",
            url="mxc://corral.test/gone",
            info={"mimetype": "text/plain"},
        )
    )
    for reason in ("too_large", "type_refused", "unavailable"):
        await alice.sees(direct, ECHO, NOTICES[f"attachment_{reason}"])
    assert [one.files for one in bridge.received] == [[("a.txt", "image/png", largest)]]
    assert await bridge.sql.fetchval("SELECT count(attachments) FROM bridge_delegations") == 0


async def test_a_file_can_answer_a_question(bridge, alice, direct):
    await alice.say(direct, "ask Send the log")
    await alice.sees(direct, ECHO, "Send the log")
    await bridge.settled(await send_file(alice, direct, b"log"))
    asked, answered = bridge.received
    assert (answered.task, answered.files) == (asked.task, [("a.txt", "text/plain", b"log")])


async def test_new_separates_earlier_requests_from_later_ones(bridge, alice, direct):
    for text in ("slow 999 running", "queued", "!new", "fresh", "next"):
        last = await alice.say(direct, text)
    await alice.sees(direct, ECHO, "new conversation")
    await alice.sees(direct, ECHO, PLACEHOLDER)
    bridge.finish()
    await bridge.settled(last)
    running, queued, fresh, following = (one.context for one in bridge.received)
    assert running == queued != fresh == following


@pytest.mark.parametrize("ghost", [ECHO, SCRIBE])
async def test_the_context_is_per_room_or_per_thread(bridge, alice, ghost):
    room = await alice.room(ghost)
    await alice.say(room, "first")
    answer = await alice.sees(room, ghost, "first")
    await alice.say(room, "second")
    await bridge.settled(await alice.say(room, "more", thread=answer["event_id"]))
    first, second, more = (one.context for one in bridge.received)
    assert first == more
    assert (first == second) is (ghost == ECHO)


async def test_the_first_request_in_a_thread_carries_its_root(bridge, alice, bob, group):
    error = await bob.say(group, "E42")
    await alice.say(group, "@echo explain this", thread=error)
    await alice.say(group, "@echo briefly", thread=error)
    archive = await send_file(bob, group, b"PK", "application/zip")
    await bridge.settled(await alice.say(group, "@echo hello", thread=archive))
    quote = f"\n\nQuoted message from {bob.user_id}:\n> "
    assert bridge.prompts() == [f"explain this{quote}E42", "briefly", f"hello{quote}a.txt"]


async def test_text_after_new_starts_the_new_conversation(bridge, alice, direct):
    for text in ("before", "!new another topic", "after"):
        last = await alice.say(direct, text)
    await bridge.settled(last)
    assert bridge.prompts() == ["before", "another topic", "after"]
    before, first, after = (one.context for one in bridge.received)
    assert before != first == after
