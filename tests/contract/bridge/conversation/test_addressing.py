"""Every ordinary way to address an agent reaches it, and nothing else does."""

import pytest

from corral.bridge.ledger.database import Target
from corral.bridge.matrix.messages import NOTICES
from corral.local.servers import wait
from tests.contract.bridge.conversation.deployment import (
    ECHO,
)
from tests.harness import postgres
from tests.harness.nio_person import TIMEOUT_S, ok

pytestmark = pytest.mark.asyncio(loop_scope="session")


async def test_a_direct_chat_needs_no_mention_and_fits_the_rate_limits(bridge, alice, direct):
    lines = [f"line {number}" for number in range(8)]
    for line in lines:
        await alice.say(direct, line)
    await alice.sees(direct, ECHO, lines[-1])
    assert bridge.prompts() == lines


async def test_a_message_sent_before_the_ghost_joined_is_answered(bridge, alice):
    bridge.failing["/join/"] = 502, "M_UNKNOWN"
    room = await alice.room()
    await alice.say(room, "a note to myself")
    ok(await alice.client.room_invite(room, ECHO))
    await alice.say(room, "are you there?")
    bridge.failing.clear()
    await alice.sees(room, ECHO, "are you there?")
    assert bridge.prompts() == ["are you there?"]


async def test_typed_mentions_follow_ups_and_replies(bridge, alice, bob, group):
    asked = await alice.say(group, "@echo first")
    answer = (await alice.sees(group, ECHO, "first"))["event_id"]
    await bridge.settled(asked)
    await bridge.sql.execute("DELETE FROM bridge_delegations WHERE event_id = $1", asked)  # purged
    await alice.say(group, "below the request", thread=asked)
    await alice.say(group, "below the answer", thread=answer)
    aside = await bob.say(group, "an aside", thread=answer)
    await alice.say(group, "for Bob", thread=answer, mention=[bob.user_id])
    await alice.say(group, "also for Bob", thread=answer, reply_to=aside)
    await bob.say(
        group,
        "copied mentions",
        reply_to=await alice.say(group, "Echo: pill", mention=[ECHO]),
        mention=[alice.user_id, ECHO],
    )
    await bridge.settled(await bob.say(group, "why?", reply_to=answer))
    assert bridge.prompts() == [
        "first",
        "below the request",
        "below the answer",
        "pill",
        f"why?\n\nQuoted message from {ECHO}:\n> first",
    ]
    threaded = await alice.sees(group, ECHO, "below the answer")
    assert threaded["content"]["m.relates_to"]["event_id"] == answer


async def test_chatter_starts_nothing_and_causes_no_homeserver_request(bridge, alice, bob, group):
    root = await alice.say(group, "lunch?")
    await bridge.settled(root)
    bridge.requests.clear()
    await bob.say(group, "yes", reply_to=root)
    await alice.say(group, "where?", thread=root)
    await bob.say(group, "@echo build done", msgtype="m.notice", mention=[ECHO])
    await bob.say(group, "@echo build done", **{"org.matrix.msc1767.automated": True})
    await bridge.settled(await bob.say(group, "the script starts with `@echo off`"))
    assert [path for path in bridge.requests if group in path] == []
    assert bridge.prompts() == []


async def test_a_direct_chat_ends_when_a_third_person_is_invited(bridge, alice, bob, direct):
    ok(await alice.client.room_invite(direct, bob.user_id))
    await bridge.settled(await alice.say(direct, "hi Bob"))
    ok(await bob.client.room_leave(direct))
    await bridge.settled(await alice.say(direct, "alone again"))
    assert bridge.prompts() == ["alone again"]


async def test_an_edit_that_adds_the_mention_runs_once(bridge, alice, bob, group):
    original = await alice.say(group, "check it")
    for person, text in ((bob, "not his"), (alice, "check it"), (alice, "check it twice")):
        fields = {
            "m.new_content": {"msgtype": "m.text", "body": f"@echo {text}", "m.mentions": {}},
            "m.relates_to": {"rel_type": "m.replace", "event_id": original},
        }
        await bridge.settled(await person.say(group, f"* @echo {text}", **fields))
    assert bridge.prompts() == ["check it"]
    answer = await alice.sees(group, ECHO, "check it")
    assert answer["content"]["m.relates_to"] == {"m.in_reply_to": {"event_id": original}}


async def test_a_question_is_answered_by_reply_and_only_by_the_asker(bridge, alice, bob, group):
    await alice.say(group, "@echo ask Which colour?")
    question = await alice.sees(group, ECHO, "Which colour?")
    await bob.say(group, "red", thread=question["content"]["m.relates_to"]["event_id"])
    await alice.say(group, "blue", reply_to=question["event_id"])
    await alice.sees(group, ECHO, "You said: blue")
    assert bridge.prompts() == ["ask Which colour?", "blue"]


async def test_a_second_message_in_a_questions_thread_is_a_new_request(bridge, alice, direct):
    await alice.say(direct, "ask Which colour?")
    root = (await alice.sees(direct, ECHO, "Which colour?"))["content"]["m.relates_to"]["event_id"]
    async with postgres.no_claims(Target(bridge.stack.postgres.dsn("bridge"))):
        await alice.say(direct, "blue", thread=root)
        await bridge.admitted(await alice.say(direct, "@echo one more", thread=root))
    await alice.sees(direct, ECHO, "You said: blue")
    await alice.sees(direct, ECHO, "one more")


async def test_a_late_answer_does_not_approve_the_next_question(bridge, alice, direct):
    bridge.script["allow"] = "TASK_STATE_INPUT_REQUIRED", "Delete it too?"
    await alice.say(direct, "ask Read the file?")
    first = await alice.sees(direct, ECHO, "Read the file?")
    await alice.say(direct, "allow")
    await alice.sees(direct, ECHO, "Delete it too?")
    await alice.say(direct, "yes", reply_to=first["event_id"])
    await alice.sees(direct, ECHO, NOTICES["answer_not_delivered"])
    await alice.say(direct, "no")
    await alice.sees(direct, ECHO, "You said: no")


async def test_a_delayed_yes_does_not_approve_a_question_posted_after_it(bridge, alice, direct):
    bridge.script["allow"] = "TASK_STATE_INPUT_REQUIRED", "Delete it too?"
    await alice.say(direct, "ask Read the file?")
    await alice.sees(direct, ECHO, "Read the file?")
    bridge.failing["/send/"] = 502, "M_UNKNOWN"
    await alice.say(direct, "allow")
    await bridge.until(
        "SELECT true FROM bridge_delegation_controls "
        "WHERE state = 'prepared' AND payload = 'Delete it too?'"
    )
    async with bridge.sql.transaction():  # holds up the intake
        await bridge.sql.execute("SELECT FROM bridge_intake FOR UPDATE")
        await alice.say(direct, "yes")
        bridge.failing.clear()
        await alice.sees(direct, ECHO, "Delete it too?")
    await alice.sees(direct, ECHO, NOTICES["answer_not_delivered"])
    await alice.say(direct, "no")
    await alice.sees(direct, ECHO, "You said: no")


async def test_a_yes_to_a_finished_request_does_not_approve_the_next(bridge, alice, direct):
    await alice.say(direct, "ask Read the file?")
    first = await alice.sees(direct, ECHO, "Read the file?")
    root = first["content"]["m.relates_to"]["event_id"]
    await bridge.settled(await alice.say(direct, "later", thread=root))
    await alice.say(direct, "ask Delete the file?", thread=root)
    second = await alice.sees(direct, ECHO, "Delete the file?")
    await alice.say(direct, "yes", thread=root, reply_to=first["event_id"])
    await alice.sees(direct, ECHO, NOTICES["answer_not_delivered"])
    await alice.say(direct, "no", thread=root, reply_to=second["event_id"])
    await alice.sees(direct, ECHO, "You said: no")


async def test_a_direct_message_outlasts_a_failing_client_api(bridge, alice, direct):
    bridge.failing["/_matrix/"] = 502, "M_UNKNOWN"
    member = {"membership": "join", "displayname": "Al"}  # invalidates the cached room
    ok(await alice.client.room_put_state(direct, "m.room.member", member, alice.user_id))
    bridge.requests.clear()
    await alice.say(direct, "still here")
    await wait.until_true(
        lambda: str(bridge.requests).count("joined_members") > 5, TIMEOUT_S, "retries"
    )
    bridge.failing.clear()
    await alice.sees(direct, ECHO, "still here")
