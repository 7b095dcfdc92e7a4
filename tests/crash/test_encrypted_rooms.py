"""matrix-nio talks to an agent in encrypted rooms of a real Synapse while the bridge is killed.

CORRAL_ENCRYPTION_SEEDS sets the number of random runs; CORRAL_SEED repeats them.
"""

import hmac
import itertools
import os
import time

import pytest
import pytest_asyncio

from corral.bridge import crashpoints as bridge
from corral.bridge import ids
from corral.bridge.domain import Reason
from corral.bridge.encryption import crashpoints
from corral.bridge.ledger.database import connection
from corral.bridge.matrix.messages import NOTICES
from corral.local.servers import wait
from corral.local.servers.encrypting_client import EncryptingPerson
from corral.local.servers.matrix_client import shown
from corral.local.stack.bridge import BRIDGE, POSTGRES
from tests.harness.bridge.encrypted_stack import GHOST, TIMEOUT_S, encrypted_stack, secret_text

pytestmark = pytest.mark.asyncio(loop_scope="module")

SEEDS = int(os.environ.get("CORRAL_ENCRYPTION_SEEDS", "3"))
SETUP = [crashpoints.DEVICE, crashpoints.GENERATED, crashpoints.UPLOADED, crashpoints.PUBLISHED]
MESSAGE = [
    point for name, point in vars(crashpoints).items() if name.isupper() and point not in SETUP
]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def stack():
    async with encrypted_stack(*SETUP) as made:
        yield made


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def alice(stack):
    async with stack.member("alice") as person:
        yield person


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def room(alice):
    """Every reply here needs a new room key."""
    return await alice.encrypted_room(rotation_period_msgs=1)


async def say_with_new_key(alice, room, text):
    alice.client.invalidate_outbound_session(room)
    return await alice.say(room, text)


async def only_reply(stack, alice, room, asked):
    await alice.until(lambda: alice.replies(room, asked), "a reply")
    await stack.idle()
    await alice.sync(0)
    assert all(map(alice.can_decrypt, await alice.ciphertexts(room)))
    (reply,) = alice.replies(room, asked)
    return reply["content"]["body"]


@pytest.mark.suite("ci")
async def test_kills_during_setup_leave_one_cross_signed_device(stack, alice):
    assert set(SETUP) <= set(stack.kills())
    async with alice.raw() as raw:
        keys = await raw.call("POST", "/keys/query", {"device_keys": {GHOST: []}})
    (device,) = keys["device_keys"][GHOST].values()
    (signer,) = keys["self_signing_keys"][GHOST]["keys"]
    assert signer in device["signatures"][GHOST]


@pytest.mark.suite("ci")
async def test_direct_conversation_with_a_file_each_way(stack, alice, room):
    text = f"{secret_text()} grüße 🔐"
    assert await only_reply(stack, alice, room, await alice.say(room, text)) == text
    assert await alice.exchange_file(room, b"\x00\xff file") == b"elif \xff\x00"
    await stack.idle()


@pytest.mark.parametrize("point", [bridge.SCHEDULE_DUE, bridge.INTAKE, bridge.SCHEDULE_WRITTEN])
async def test_a_timed_retry_runs_once_after_a_kill(stack, alice, room, point):
    text = f"fail {secret_text()}"
    await only_reply(stack, alice, room, await alice.say(room, text))
    command = await say_with_new_key(alice, room, "!retry in 3 days")
    confirmation = await only_reply(stack, alice, room, command)
    assert "will run again" in confirmation
    assert text[:40] in confirmation
    async with stack.killed_at(point):
        due = "UPDATE bridge_schedules SET next_at = now(), wake_at = now() WHERE event_id = $1"
        await stack.value(due, command)
    await alice.until(lambda: len(alice.replies(room, command)) == 2, "the retry's result")
    await stack.until("SELECT state = 'ended' FROM bridge_schedules WHERE event_id = $1", command)
    await stack.idle()
    # A kill during the call leaves its outcome unknown, and then the agent may not have it.
    is_unknown = "unknown" in shown(alice.replies(room, command)[1])
    assert stack.agent.starts(text) in ((1, 2) if is_unknown else (2,))


@pytest.mark.suite("ci")
async def test_group_conversation_with_a_file_each_way(stack, alice):
    async with stack.member("bob") as bob:
        room, chatter = await alice.encrypted_room(bob), secret_text()
        ignored = await bob.say(room, chatter)
        await bob.sees(room, GHOST, (await alice.ask(room))["content"]["body"])
        assert await bob.exchange_file(room, b"abc", mention=[GHOST]) == b"cba"
        await stack.idle()
    assert stack.agent.starts(chatter) == 0
    erased = "SELECT event IS NULL FROM bridge_encrypted_events WHERE event_id = $1"
    assert await stack.value(erased, ignored)
    assert await alice.ciphertexts(room)


@pytest.mark.suite("ci")
async def test_only_an_encrypted_message_answers_and_leaves_no_guessable_digest(stack, alice):
    room, question = await alice.encrypted_room(), secret_text()
    asked = await alice.say(room, f"ask {question}")
    posted = (await alice.sees(room, GHOST, question))["event_id"]
    relation = {"m.relates_to": {"m.in_reply_to": {"event_id": posted}}}
    async with alice.raw() as raw:
        await raw.send(room, {"msgtype": "m.text", "body": "plain yes"} | relation)
    await alice.sees(room, GHOST, NOTICES[Reason.UNENCRYPTED])
    answer = await alice.say(room, "yes", reply_to=posted)
    await alice.sees(room, GHOST, "You said: yes")
    await stack.idle()
    assert stack.agent.starts("plain yes") == 0
    query = "SELECT array_agg(fingerprint) FROM bridge_delegation_controls WHERE job_id = $1"
    stored = await stack.value(query, ids.job(asked, "echo"))
    guesses = [("continuation", answer, alice.user_id, 1, "yes"), ("question", "", "", 1, question)]
    key = stack.settings.encryption_key.get_secret_value().encode()
    for guess in itertools.starmap(ids.fingerprint, guesses):
        assert guess not in stored
        assert hmac.digest(key, guess, "sha256") in stored


@pytest.mark.parametrize("point", [*MESSAGE, bridge.REPLY_SENT])
async def test_one_readable_reply_after_a_kill(stack, alice, room, point):
    text = secret_text()
    async with stack.killed_at(point):
        asked = await say_with_new_key(alice, room, text)
    assert await only_reply(stack, alice, room, asked) == text
    assert stack.agent.starts(text) == 1


async def test_messages_sent_while_the_bridge_is_down_are_answered_in_order(stack, alice, room):
    texts = [secret_text() for _ in range(3)]
    async with stack.down():
        asked = [await say_with_new_key(alice, room, text) for text in texts]
    assert [await only_reply(stack, alice, room, one) for one in asked] == texts
    assert stack.agent.prompts[-3:] == texts


async def test_a_question_and_an_edit_appear_once(stack, alice):
    room, question, answer = await alice.encrypted_room(), secret_text(), secret_text()
    async with stack.killed_at(bridge.QUESTION_SENT):
        await alice.say(room, f"ask {question}")
    thread = (await alice.sees(room, GHOST, question))["event_id"]
    async with stack.killed_at(bridge.EDIT_SENT):
        await alice.say(room, answer, thread=thread)
    await stack.idle()
    assert "m.new_content" in (await alice.sees(room, GHOST, "Finished."))["content"]
    bodies = [one["content"]["body"] for one in alice.messages(room, GHOST)]
    assert [sum(text in body for body in bodies) for text in (question, answer)] == [1, 1]
    assert all(map(alice.can_decrypt, await alice.ciphertexts(room)))


async def test_progress_and_a_file_appear_once(stack, alice):
    room = await alice.encrypted_room()
    async with stack.killed_at(bridge.PART_SENT):
        assert await alice.exchange_file(room, b"abc") == b"cba"
    async with stack.killed_at(bridge.PROGRESS_SENT):
        await alice.say(room, "slow 8 finished")
    await alice.sees(room, GHOST, "finished")
    await stack.idle()
    bodies = [one["content"]["body"] for one in alice.messages(room, GHOST)]
    progress = [body for body in bodies if "% done" in body]
    assert len(progress) == len(set(progress)) > 0
    assert sum("file" in one["content"] for one in alice.messages(room, GHOST)) == 1
    assert all(map(alice.can_decrypt, await alice.ciphertexts(room)))


async def test_a_notice_appears_once_if_postgres_is_killed_during_its_encryption(stack, alice):
    room = await alice.encrypted_room(rotation_period_msgs=1)  # each post stores a new room key
    await only_reply(stack, alice, room, await alice.say(room, "!schedule in 2h report"))
    async with connection(stack.target) as holder:
        await holder.execute("BEGIN; LOCK bridge_room_keys IN SHARE MODE")
        await stack.value(
            "UPDATE bridge_schedules SET next_at = now() - interval '30 days', wake_at = now()"
            " WHERE room_id = $1",
            room,
        )
        await stack.until("SELECT true FROM pg_locks WHERE NOT granted")
        assert stack.supervisor.kill(POSTGRES)
        await stack.supervisor.ready(POSTGRES, TIMEOUT_S)
    await stack.idle()
    await alice.ask(room)  # the room has everything before this reply
    assert sum("missed its run" in shown(post) for post in alice.messages(room, GHOST)) == 1


async def test_the_demos_scripted_person_reads_replies_across_a_kill(stack, alice):
    room, texts = await alice.encrypted_room(), [secret_text(), secret_text()]
    async with EncryptingPerson(await stack.person()) as person:
        await person.publish_keys()
        await alice.client.room_invite(room, person.user_id)
        await person.join(room)
        person.encrypted_rooms.add(room)
        for text in texts:
            async with stack.killed_at(bridge.REPLY_SENT):
                await person.say(room, text, mention=[GHOST])
            await person.until(room, lambda event, text=text: shown(event) == text, "the reply")
            await alice.sees(room, person.user_id, text)
            await stack.idle()
        assert [shown(one) for one in await person.history(room) if shown(one)] == texts


@pytest.mark.parametrize("run", range(SEEDS))
async def test_random_kills(stack, alice, rng, run):
    room = await alice.encrypted_room(rotation_period_msgs=rng.randint(1, 3))
    asked, kill_after = {}, rng.randrange(3)
    for number in range(3):
        if rng.random() < 0.5:
            alice.client.invalidate_outbound_session(room)
        text = secret_text()
        asked[await alice.say(room, text)] = text
        if number == kill_after:
            await wait.at(time.monotonic() + rng.uniform(0, 0.25))
            assert stack.supervisor.kill(POSTGRES if rng.random() < 0.1 else BRIDGE)
    await alice.until(lambda: all(alice.replies(room, one) for one in asked), "all replies")
    for name in (POSTGRES, BRIDGE):
        await stack.supervisor.ready(name, TIMEOUT_S)
    for event_id, text in asked.items():
        reply = await only_reply(stack, alice, room, event_id)
        assert reply in (text, NOTICES[Reason.CALL_UNCERTAIN])
        assert stack.agent.starts(text) <= 1
