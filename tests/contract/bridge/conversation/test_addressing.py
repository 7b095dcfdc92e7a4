"""Every ordinary way to address an agent reaches it, and nothing else does."""

import nio
import pytest

from corral.bridge.ledger.database import Target
from corral.bridge.matrix.messages import NOTICES
from corral.local.servers import wait
from tests.contract.bridge.conversation.deployment import ECHO, SCRIBE
from tests.harness import postgres
from tests.harness.bridge.nio_person import TIMEOUT_S, ok

pytestmark = pytest.mark.asyncio(loop_scope="session")


def pill(template, user, label):
    """The arguments of `say` for a text with a pill at `{}`, as Element writes it."""
    link = f'<a href="https://matrix.to/#/{user}">{label}</a>'
    return {
        "body": template.format(label),
        "format": "org.matrix.custom.html",
        "formatted_body": template.format(link),
    }


def edit(original, **new):
    content = {"msgtype": "m.text", "m.mentions": {}} | new
    relation = {"rel_type": "m.replace", "event_id": original}
    return {"body": f"* {new['body']}", "m.new_content": content, "m.relates_to": relation}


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


@pytest.mark.suite("ci")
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
        await bridge.settled(await person.say(group, **edit(original, body=f"@echo {text}")))
    assert bridge.prompts() == ["check it"]
    answer = await alice.sees(group, ECHO, "check it")
    assert answer["content"]["m.relates_to"] == {"m.in_reply_to": {"event_id": original}}


@pytest.mark.suite("ci")
async def test_a_question_is_answered_by_reply_and_only_by_the_asker(bridge, alice, bob, group):
    await alice.say(group, "@echo ask Which colour?")
    question = await alice.sees(group, ECHO, "Which colour?")
    await bob.say(group, "red", thread=question["event_id"])
    await alice.say(group, "blue", reply_to=question["event_id"])
    await alice.sees(group, ECHO, "You said: blue")
    assert bridge.prompts() == ["ask Which colour?", "blue"]


async def test_a_second_message_in_a_questions_thread_is_a_new_request(bridge, alice, direct):
    await alice.say(direct, "ask Which colour?")
    root = (await alice.sees(direct, ECHO, "Which colour?"))["event_id"]
    async with postgres.no_claims(Target(bridge.stack.postgres.dsn("bridge"))):
        await alice.say(direct, "blue", thread=root)
        await bridge.admitted(await alice.say(direct, "@echo one more", thread=root))
    await alice.sees(direct, ECHO, "You said: blue")
    await alice.sees(direct, ECHO, "one more")


@pytest.mark.suite("ci")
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


@pytest.mark.suite("ci")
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


@pytest.mark.suite("ci")
async def test_a_yes_to_a_finished_request_does_not_approve_the_next(bridge, alice, direct):
    await alice.say(direct, "ask Read the file?")
    first = await alice.sees(direct, ECHO, "Read the file?")
    root = first["event_id"]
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


async def test_a_reply_to_an_answer_can_be_meant_for_someone_else(bridge, alice, bob, group):
    ok(await alice.client.room_invite(group, SCRIBE))
    await alice.membership(group, SCRIBE, "join")
    await alice.say(group, "@echo first")
    answer = (await alice.sees(group, ECHO, "first"))["event_id"]
    both = {"reply_to": answer, "mention": [ECHO, bob.user_id]}
    for_bob = await alice.say(group, **pill("{}: look", bob.user_id, "Bob"), **both)
    fixed = pill("{}: look!", bob.user_id, "Bob") | {"m.mentions": {"user_ids": both["mention"]}}
    await alice.say(group, **edit(for_bob, **fixed))
    await alice.say(group, f"@{bob.name} look", reply_to=answer, mention=[ECHO])
    await alice.say(group, f"@{bob.name} look", thread=answer)
    await alice.say(group, **pill("assign it to {}", bob.user_id, "Bob"), **both)
    await alice.say(group, **pill("tell {}", bob.user_id, "Bob"), reply_to=answer)
    noted = pill("{}: note it", SCRIBE, "Note Taker")
    await bridge.settled(await alice.say(group, **noted, reply_to=answer, mention=[ECHO, SCRIBE]))
    asked = [prompt.splitlines()[0] for prompt in bridge.prompts()]
    assert asked == ["first", "assign it to Bob", "tell Bob", "note it"]
    await alice.sees(group, SCRIBE, "note it")


async def test_a_direct_message_may_start_with_a_persons_name(bridge, alice, direct):
    welcome = alice.messages(direct, ECHO)[0]["event_id"]
    await alice.say(direct, "@bob is on leave", reply_to=welcome, mention=[ECHO])
    await alice.sees(direct, ECHO, "@bob is on leave")


async def test_the_answer_to_a_question_may_name_a_person(bridge, alice, bob, group):
    asked = await alice.say(group, "@echo ask Who reviews it?")
    await alice.sees(group, ECHO, "Who reviews it?")
    for template in ("{}: can you?", "{} "):
        said = pill(template, bob.user_id, "Bob")
        last = await alice.say(group, **said, thread=asked, mention=[bob.user_id])
    await bridge.settled(last)
    assert bridge.prompts() == ["ask Who reviews it?", "Bob"]


async def test_a_typed_display_name_and_a_name_before_a_pill_count(bridge, alice, bob, group):
    ok(await alice.client.room_invite(group, SCRIBE))
    await alice.membership(group, SCRIBE, "join")
    await alice.say(group, "@Note Taker minutes, please")
    await alice.send(group, {"msgtype": "m.text", "body": "Note Taker: from Hydrogen"})
    for template in ("{}: try @echo", "hey @echo, is {} right?"):
        last = await alice.say(group, **pill(template, bob.user_id, "Bob"), mention=[bob.user_id])
    await bridge.settled(last)
    assert bridge.prompts() == ["minutes, please", "from Hydrogen", "hey @echo, is Bob right?"]


async def test_an_edit_reaches_an_agent_that_cannot_read_the_original(bridge, alice):
    hidden = {"type": "m.room.history_visibility", "content": {"history_visibility": "invited"}}
    room = await alice.room(initial_state=[hidden], preset=nio.RoomPreset.private_chat)
    original = await alice.say(room, "check it")
    ok(await alice.client.room_invite(room, ECHO))
    await alice.membership(room, ECHO, "join")
    for text in ("check it", "check it twice"):
        await bridge.settled(await alice.say(room, **edit(original, body=f"@echo {text}")))
    await alice.sees(room, ECHO, "check it")
    assert bridge.prompts() == ["check it"]


async def test_a_sticker_or_poll_in_a_direct_chat_is_answered(bridge, alice, direct, group):
    url = await alice.upload(b"png", "image/png")
    sticker = {"body": "thumbs up", "url": url, "info": {"mimetype": "image/png"}}
    poll = {"org.matrix.msc1767.text": "Lunch?\n1. Yes\n2. No"}
    for room in (group, direct):
        await alice.send(room, sticker, "m.sticker")
        await bridge.settled(await alice.send(room, poll, "org.matrix.msc3381.poll.start"))
    assert [(one.text, one.files) for one in bridge.received] == [
        ("thumbs up", [("thumbs up", "image/png", b"png")]),
        ("Lunch?\n1. Yes\n2. No", []),
    ]


async def test_a_direct_message_may_be_about_another_agent(bridge, alice, direct):
    await bridge.settled(await alice.say(direct, "what does @scribe do?"))
    await alice.sees(direct, ECHO, "what does @scribe do?")
