"""What the person meant: edits, deletions, stop words, merged messages and answers."""

import pytest

from corral.bridge.ledger.database import Ledger, Target
from corral.bridge.ledger.operators import admin
from corral.bridge.limits import PROMPT_SAFE_BYTES
from corral.bridge.matrix.messages import NOTICES, PLACEHOLDER, SEPARATE
from tests.contract.bridge.conversation.deployment import ECHO
from tests.contract.bridge.conversation.test_addressing import edit
from tests.contract.bridge.conversation.test_context import send_file
from tests.harness.bridge.nio_person import ok

pytestmark = pytest.mark.asyncio(loop_scope="session")


async def keep_busy(person, room):
    asked = await person.say(room, "@echo slow 999 busy")
    await person.sees(room, ECHO, PLACEHOLDER)
    return asked


async def react(person, room, event, key="\N{THUMBS UP SIGN}\ufe0f"):
    relation = {"rel_type": "m.annotation", "event_id": event["event_id"], "key": key}
    return await person.send(room, {"m.relates_to": relation}, "m.reaction")


@pytest.mark.suite("ci")
async def test_an_edit_replaces_a_waiting_request_only(bridge, alice, bob, group):
    running = await keep_busy(alice, group)
    waiting, withdrawn = [await alice.say(group, f"@echo wipe {name}") for name in ("prod", "all")]
    await alice.say(group, **edit(waiting, body="@echo wipe test"))
    await bob.say(group, **edit(waiting, body="@echo wipe Bob's"))
    await alice.say(group, **edit(withdrawn, body="never mind"))
    last = await alice.say(group, **edit(running, body="@echo other"))
    notice = await alice.sees(group, ECHO, "edit came too late")
    assert notice["content"]["m.relates_to"]["m.in_reply_to"]["event_id"] == running
    bridge.finish()
    await bridge.settled(last)
    assert bridge.prompts() == ["slow 999 busy", "wipe test"]


async def test_an_overtaken_edit_does_not_bring_old_text_back(bridge, alice, direct):
    await keep_busy(alice, direct)
    asked = await alice.say(direct, "wipe prod")
    await bridge.admitted(await alice.say(direct, **edit(asked, body="wipe test")))
    content = {"msgtype": "m.text"} | edit(asked, body="wipe stage")
    older = {"type": "m.room.message", "room_id": direct, "sender": alice.user_id}
    sent_ms = alice.timeline[direct][-1]["origin_server_ts"]
    await bridge.deliver(
        older | {"event_id": "$old", "origin_server_ts": sent_ms, "content": content}
    )
    bridge.finish()
    await bridge.settled(asked)
    assert bridge.prompts()[1:] == ["wipe test"]


@pytest.mark.parametrize(
    "how",
    [
        pytest.param("delete", marks=pytest.mark.suite("ci")),
        "@echo Stop!",
        "!stop",
        "!cancel please",
    ],
)
async def test_the_asker_stops_a_running_request(bridge, alice, bob, group, how):
    asked = await keep_busy(alice, group)
    await bob.say(group, "stop")
    if how == "delete":
        ok(await alice.client.room_redact(group, asked))
    else:
        await alice.say(group, how)
    await alice.sees(group, ECHO, f"Canceled by {alice.user_id}.")
    await bridge.settled(await alice.say(group, "@echo stop"))
    assert bridge.prompts() == ["slow 999 busy", "stop"]


async def test_waiting_messages_become_one_turn(bridge, alice, bob, group):
    async with bridge.bridge_down(merge_messages=True):
        pass
    await keep_busy(alice, group)
    first, second, deleted = [await alice.say(group, f"@echo {word}") for word in "abc"]
    await alice.say(group, **edit(second, body="@echo B"))
    ok(await alice.client.room_redact(group, deleted))
    image = await send_file(alice, group, b"png", "image/png")
    await send_file(bob, group, b"for people")
    await bob.say(group, "@echo Bob's")
    await alice.say(group, "@echo later")
    await bridge.admitted(last := await alice.say(group, "@echo apart", **{SEPARATE: True}))
    bridge.finish()
    await bridge.settled(last)
    async with bridge.bridge_down(merge_messages=False):
        assert bridge.prompts()[1:] == ["a\n\nB\n\na.txt", "Bob's", "later", "apart"]
    assert bridge.received[1].files == [("a.txt", "image/png", b"png")]
    async with Ledger(Target(bridge.stack.postgres.dsn("bridge")), 1) as ledger:
        [job_id] = {await admin.find_job(ledger, event) for event in (first, second, image)}
        job = await admin.read_job(ledger, job_id)
    assert (job["state"], job["merged"]) == ("delivered", [second, image])
    kept = "SELECT count(prompt) + count(attachments) FROM bridge_delegations"
    assert await bridge.sql.fetchval(kept) == 0


@pytest.mark.suite("ci")
async def test_only_the_askers_mention_or_thumb_answers_and_only_once(bridge, alice, bob, group):
    bridge.script["blue"] = "TASK_STATE_INPUT_REQUIRED", "Paint it?"
    await alice.say(group, "@echo ask Which colour?")
    first = await alice.sees(group, ECHO, "Which colour?")
    await react(bob, group, first)
    await bob.say(group, "@echo yes")
    await bob.sees(group, ECHO, NOTICES["not_the_asker"])
    await alice.say(group, "@echo blue")
    second = await alice.sees(group, ECHO, "Paint it?")
    await react(alice, group, first)
    await alice.sees(group, ECHO, NOTICES["answer_not_delivered"])
    await bridge.settled(await react(alice, group, second))
    await alice.say(group, "yes", reply_to=second["event_id"])
    await bridge.settled(await alice.say(group, "@echo yes please"))
    assert bridge.prompts() == ["ask Which colour?", "blue", "yes"]
    assert len({message.task for message in bridge.received}) == 1


async def test_a_foreign_or_late_choice_is_no_prompt(bridge, alice, bob, group):
    bridge.script["deploy"] = "TASK_STATE_INPUT_REQUIRED", "Where?\n\n1. Staging: safe\n2. Live"
    await alice.say(group, "@echo deploy")
    question = (await alice.sees(group, ECHO, "Where?"))["event_id"]
    await bob.say(group, "@echo 2")
    await bob.sees(group, ECHO, NOTICES["not_the_asker"])
    for text in ("1", "2", "staging", "Always"):
        await bridge.settled(await alice.say(group, text, reply_to=question))
    await bridge.settled(await alice.say(group, "@echo 3"))
    assert bridge.prompts() == ["deploy", "1", "3"]


async def test_yes_to_a_question_in_a_final_reply_is_a_prompt(bridge, alice, direct):
    await alice.say(direct, "ask Which?")
    await alice.sees(direct, ECHO, "Which?")
    for text in ("this one, shall I go on?", "yes", "no"):
        await bridge.settled(await alice.say(direct, text))
    assert bridge.prompts()[2:] == ["yes", "no"]


async def test_only_real_messages_are_prompts_with_their_data(bridge, alice, direct):
    await alice.say(direct, "Alice wants to verify keys", msgtype="m.key.verification.request")
    await bridge.settled(await alice.say(direct, "Here", msgtype="m.location", geo_uri="geo:1,2"))
    assert bridge.prompts() == ["Here\ngeo:1,2"]


async def test_a_quote_of_a_long_answer_is_shortened_to_fit(bridge, alice, direct):
    await alice.say(direct, "begin\n" + "größe\n" * 1_000 + "end")
    answer = await alice.sees(direct, ECHO, "begin")
    await bridge.settled(await alice.say(direct, "thanks, go on", reply_to=answer["event_id"]))
    prompt = bridge.prompts()[1]
    assert PROMPT_SAFE_BYTES - 10 < len(prompt.encode()) <= PROMPT_SAFE_BYTES
    assert all(part in prompt for part in ("thanks, go on", "> begin", "[shortened]", "> end"))


@pytest.mark.suite("ci")
async def test_an_edit_replaces_a_schedule_until_it_has_ended(bridge, alice, group):
    asked = await alice.say(group, "!schedule in 9d wipe prod")
    await alice.say(group, **edit(asked, body="!schedule in 9 wipe"))
    await alice.sees(group, ECHO, "because its message was edited.\n\nNot scheduled")
    await alice.say(group, **edit(asked, body="!schedule in 1s wipe test"))
    await alice.sees(group, ECHO, "next run")
    await alice.until(bridge.prompts, "the run")
    await alice.say(group, **edit(asked, body="!schedule in 1s wipe again"))
    await alice.sees(group, ECHO, "has ended")
    other = await alice.say(group, "@echo !schedule in 9d wipe stage")
    await bridge.settled(await alice.say(group, **edit(other, body="never mind")))
    live = "SELECT count(*) FROM bridge_schedules WHERE room_id = $1 AND state <> 'ended'"
    assert (bridge.prompts(), await bridge.sql.fetchval(live, group)) == (["wipe test"], 0)


@pytest.mark.parametrize(
    ("command", "edited"),
    [
        ("!status", "!new"),
        ("@echo !help", "@echo deploy"),
        ("@echo stop", "@echo stop!"),
        ("!new", "!new x"),
    ],
)
async def test_an_edited_command_gets_a_notice_and_does_nothing(
    bridge, alice, group, command, edited
):
    await keep_busy(alice, group)
    await alice.say(group, "@echo slow 999 second", **{"corral.separate": True})
    await bridge.admitted(sent := await alice.say(group, command))
    last = await alice.say(group, **edit(sent, body=edited))
    await alice.sees(group, ECHO, "a new message.")
    await alice.until(lambda: bridge.finish() or "second" in str(bridge.prompts()), "the second")
    bridge.finish()
    await bridge.settled(last)
    await alice.sees(group, ECHO, "second")
    said = [event["content"]["body"] for event in alice.messages(group, ECHO)]
    assert sum("Started a new" in text for text in said) == (command == "!new")
    assert len(bridge.prompts()) == 2


async def test_a_missing_file_and_a_stop_among_waiting_messages(bridge, alice, bob, group):
    lost = {
        "msgtype": "m.file",
        "url": "mxc://corral.test/gone",
        "info": {"mimetype": "text/plain"},
    }
    async with bridge.configured(merge_messages=True):
        await keep_busy(bob, group)
        for text in ("@echo wipe", "@echo everything", "@echo stop", "@echo a", "@echo b"):
            await alice.say(group, text)
        await alice.say(group, "report.txt", **lost)
        await bridge.admitted(last := await alice.say(group, "@echo c"))
        bridge.finish()
        await bridge.settled(last)
    assert bridge.prompts() == ["slow 999 busy", "a\n\nb\n\nc"]
    await alice.sees(group, ECHO, f"{NOTICES['attachment_unavailable']} File: report.txt")


@pytest.mark.suite("ci")
async def test_stop_with_more_words_cancels_and_then_runs(bridge, alice, bob, group):
    await keep_busy(alice, group)
    await alice.say(group, "Stop, that is for Bob")
    await bob.say(group, "@echo Stop! I need it")
    await alice.say(group, "@echo stop the server")
    await bridge.admitted(await alice.say(group, "@echo Stop,Bob"))
    cancels = "SELECT count(canceled_by) FROM bridge_delegations WHERE room_id = $1"
    assert await bridge.sql.fetchval(cancels, group) == 0
    await bridge.settled(await alice.say(group, "@echo Stop, wrong folder!"))
    await alice.sees(group, ECHO, f"Canceled by {alice.user_id}.")
    later = ["Stop! I need it", "Stop, wrong folder!"]
    await alice.sees(group, ECHO, "- `@echo stop the server`\n- `@echo Stop,Bob`")
    assert bridge.prompts()[1:] == later
