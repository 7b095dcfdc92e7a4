"""What the homeserver would push to the asker's phone, in plain and encrypted rooms."""

import aiohttp
import pytest
import pytest_asyncio

from corral.bridge import crashpoints
from tests.contract.bridge.conversation.deployment import ECHO
from tests.harness.bridge.encrypted_stack import encryption_on
from tests.harness.bridge.nio_person import NioPerson, ok, shown

pytestmark = pytest.mark.asyncio(loop_scope="session")

CAUSE = "The agent ended with an error. (the API key has expired)"
FAILURE = ("TASK_STATE_FAILED", f"{CAUSE}\n\nIts text so far:\n\nthe secret is", "exit_nonzero")
HELD = "The agent was interrupted; an operator will decide whether to retry."


async def notifications(person):
    """The events that notify the person, oldest first."""
    url = f"{person.client.homeserver}/_matrix/client/v3/notifications?limit=200"
    headers = {"Authorization": f"Bearer {person.client.access_token}"}
    async with aiohttp.request("GET", url, headers=headers) as response:
        found = (await response.json())["notifications"]
    return [one["event"] for one in reversed(found) if one["event"]["type"] != "m.room.member"]


async def notified(person):
    return [one["event_id"] for one in await notifications(person)]


@pytest_asyncio.fixture(loop_scope="session", params=["plain", "encrypted"])
async def chat(request, bridge, bob, tmp_path):
    """Ann, and a group of Ann, Bob and Echo."""
    key = "a-key-that-is-long-enough-for-the-tests"
    state = encryption_on() if request.param == "encrypted" else []
    async with (
        bridge.configured(encryption=bool(state), **({"encryption_key": key} if state else {})),
        NioPerson(bridge.url, "alice", tmp_path) as ann,
    ):
        room = await ann.room(ECHO, initial_state=state)
        ok(await ann.client.room_invite(room, bob.user_id))
        ok(await bob.client.join(room))
        await ann.membership(room, bob.user_id, "join")
        yield ann, room


async def test_the_right_messages_notify(bridge, bob, chat):
    ann, room = chat

    await ann.say(room, "slow 600 the answer", mention=[ECHO])
    await ann.sees(room, ECHO, "Working on it")
    bridge.finish()
    expected = [(await ann.sees(room, ECHO, "the answer"))["event_id"]]
    assert await notified(ann) == expected
    assert expected[0] not in await notified(bob)

    bridge.failing["/upload"] = 403, "M_USER_LIMIT_EXCEEDED"
    bridge.files["chart"] = "chart.png"
    await ann.say(room, "chart", mention=[ECHO])
    notice = await ann.sees(room, ECHO, "`chart.png` is missing")
    assert "M_USER_LIMIT_EXCEEDED" in shown(notice)["body"]
    assert (await notified(ann))[-1] == notice["event_id"]

    await ann.say(room, "!schedule every 1 hour: water the plants", mention=[ECHO])
    await ann.sees(room, ECHO, "It sends this text")
    await bridge.sql.execute(
        "UPDATE bridge_schedules SET next_at = now() - interval '3 hours', wake_at = now() "
        "WHERE room_id = $1",
        room,
    )
    missed = await ann.sees(room, ECHO, "missed 3 runs")
    assert "water the plants" in shown(missed)["body"]
    assert missed["event_id"] in await notified(ann)


async def test_a_reminder_that_a_budget_skips_is_named(bridge, alice, direct):
    await bridge.sql.execute("TRUNCATE bridge_usage")
    await alice.say(direct, "!schedule in 1 hour: take the pills")
    await alice.sees(direct, ECHO, "It sends this text")
    async with bridge.configured(unprompted_budget={"runs": 0}):
        due = "UPDATE bridge_schedules SET next_at = now(), wake_at = now() WHERE room_id = $1"
        await bridge.sql.execute(due, direct)
        notice = await alice.sees(direct, ECHO, "It was for: `take the pills`")
        assert await notified(alice) == [notice["event_id"]]
        await bridge.until("SELECT count(excerpt) = 0 FROM bridge_delegations")


async def test_a_held_turn_gets_a_notice_and_holds_up_nothing(bridge, alice, direct):
    bridge.script["deploy"] = ("TASK_STATE_SUBMITTED", HELD, "held")
    await alice.say(direct, "deploy")
    notice = await alice.sees(direct, ECHO, HELD)
    assert await notified(alice) == [notice["event_id"]]
    await alice.say(direct, "!retry")
    await alice.sees(direct, ECHO, "nothing to retry")
    await alice.say(direct, "next")
    await alice.sees(direct, ECHO, "next")
    task = bridge.agent._tasks[bridge.received[0].task]
    task.state, task.text = "TASK_STATE_COMPLETED", "Deployed."
    await alice.sees(direct, ECHO, "Deployed.")
    assert sum(HELD in shown(one)["body"] for one in alice.messages(direct, ECHO)) == 1


async def test_a_failed_run_can_be_retried_once_and_a_finished_one_never(bridge, alice, direct):
    async def ask(text):
        await bridge.settled(await alice.say(direct, text))
        await alice.sync(0)
        bodies = [shown(event)["body"] for event in alice.messages(direct, ECHO)]
        return [body for body in bodies if not body.startswith("This retry repeats")][-1]

    bridge.script["build"] = FAILURE
    notice = await ask("build")
    assert notice.startswith(CAUSE)
    assert notice.endswith("Part of the work may have run. Send !retry to run it again.")
    del bridge.script["build"]
    assert await ask("!retry") == "build"
    assert "nothing to retry" in await ask("!retry")

    not_run = "The agent could not be started. Nothing ran this time."
    bridge.script["start"] = ("TASK_STATE_FAILED", not_run, "start_failed")
    assert await ask("start") == f"{not_run}\n\nSend !retry to run it again."
    bridge.script["start"] = ("TASK_STATE_FAILED", f"{CAUSE}\n\n{not_run}", "exit_nonzero")
    assert "may have run" in await ask("!retry")
    del bridge.script["start"]
    assert await ask("!retry") == "start"

    bridge.script["test"] = FAILURE
    bridge.script["dump"] = ("TASK_STATE_FAILED", "Too large.", "reply_too_large")
    await ask("test")
    assert await ask("dump") == "Too large."
    assert "nothing to retry" in await ask("!retry")
    assert bridge.prompts() == ["build", "build", "start", "start", "start", "test", "dump"]


@pytest.mark.parametrize("encrypted", [False, True])
async def test_one_progress_message_survives_a_kill_and_never_notifies(bridge, tmp_path, encrypted):
    settings = {"encryption": True, "encryption_key": "a-key-that-is-long-enough-for-the-tests"}
    async with (
        bridge.configured(plain_direct_chats=True, **(settings if encrypted else {})),
        NioPerson(bridge.url, "alice", tmp_path) as ann,
    ):
        room = await ann.room(ECHO, initial_state=encryption_on() if encrypted else [])
        kills = bridge.killed.kills().count(crashpoints.PROGRESS_SENT)
        await bridge.killed.arm(crashpoints.PROGRESS_SENT)
        await ann.say(room, "slow 600 the answer")
        await bridge.until(
            "UPDATE bridge_delegations SET prepared_at = prepared_at - interval '1 minute', "
            "created_at = created_at - interval '1 minute' "
            "WHERE state = 'awaiting_task' RETURNING true"
        )
        message = await ann.sees(room, ECHO, "Working on it")
        if encrypted:  # otherwise the task ends while the message is not recorded
            await bridge.until(
                "SELECT true FROM bridge_delegations "
                "WHERE progress_event_id <> '' AND terminal_at IS NULL"
            )
        bridge.finish()
        last = await ann.sees(room, ECHO, "Finished.")
        assert bridge.killed.kills().count(crashpoints.PROGRESS_SENT) == kills + 1
        assert last["content"]["m.relates_to"]["event_id"] == message["event_id"]
        posts = [one for one in ann.messages(room, ECHO) if "m.new_content" not in one["content"]]
        _welcome, _progress, answer = posts
        assert "the answer" in shown(answer)["body"]
        assert await notified(ann) == [answer["event_id"]]
