"""SIGKILL at each conversation crash point: the user sees every reply once."""

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from corral.bridge import crashpoints
from corral.bridge.intake.stages.thread_gaps import NOTE
from corral.bridge.ledger.database import Target
from corral.core.crashpoints import registered
from corral.local.servers import wait
from tests.contract.bridge.conversation.deployment import (
    ECHO,
)
from tests.harness import postgres
from tests.harness.bridge.nio_person import TIMEOUT_S, ok, shown

pytestmark = pytest.mark.asyncio(loop_scope="session")

KILLS = [
    (crashpoints.ROOM_NOTICE, "!new", "new conversation", 0),
    (crashpoints.ROOM_NOTICE_SENT, "!help", "start a new conversation", 0),
    (crashpoints.DOWNLOADED, "a.txt", "a.txt", 1),
]


@pytest.mark.suite("ci")
async def test_every_point_is_killed_at():
    assert {kill[0] for kill in KILLS} == {one for one in registered() if one.startswith("rooms.")}


@pytest.mark.parametrize("kill", KILLS, ids=lambda kill: kill[0])
async def test_a_kill_loses_nothing_and_repeats_nothing(bridge, alice, direct, kill):
    point, body, reply, starts = kill
    await bridge.settled(alice.timeline[direct][-1]["event_id"])
    file = {
        "msgtype": "m.file",
        "url": await alice.upload(b"x", "text/plain"),
        "info": {"mimetype": "text/plain"},
    }
    await bridge.killed.arm(point)
    await bridge.settled(await alice.say(direct, body, **(file if starts else {})))
    await alice.sync(0)
    assert point in bridge.killed.kills()
    [_welcome, answer] = alice.messages(direct, ECHO)
    assert reply in shown(answer)["body"]
    assert [one.files for one in bridge.received] == [[("a.txt", "text/plain", b"x")]] * starts


async def test_a_reply_to_a_question_that_was_not_recorded_answers_it(bridge, alice, group):
    await bridge.killed.arm(crashpoints.QUESTION_SENT)
    await alice.say(group, "@echo ask Which?")
    question = await alice.sees(group, ECHO, "Which?")
    async with postgres.no_claims(Target(bridge.stack.postgres.dsn("bridge"))):
        await bridge.admitted(await alice.say(group, "blue", reply_to=question["event_id"]))
    await alice.sees(group, ECHO, "You said: blue")
    assert crashpoints.QUESTION_SENT in bridge.killed.kills()


async def test_a_backlog_is_read_as_it_was_meant(bridge, alice, bob, group):
    async with bridge.bridge_down():
        await alice.say(group, "bye Bob")
        root = await alice.say(group, "@echo first")
        await alice.say(group, "follow-up", thread=root)
        ok(await bob.client.room_leave(group))
        last = await alice.say(group, "alone now")
    await bridge.settled(last)
    assert bridge.prompts() == ["first", "follow-up", "alone now"]


async def test_catch_up_finds_a_lost_direct_message_and_revives_nothing(
    bridge, alice, direct, group
):
    root = await alice.say(group, "lunch?")
    await alice.say(group, "before the agent was asked", thread=root)
    await bridge.settled(await alice.say(group, "@echo asked", thread=root))
    swallowed = []

    async def swallow(request):
        swallowed.append(await request.text())
        return web.json_response({})

    async with (
        bridge.bridge_down(catch_up_interval_s=0.2),
        RawTestServer(swallow, port=bridge.stack.settings.listen_port),
    ):
        lost = await alice.say(direct, "lost")
        await wait.until_true(lambda: lost in str(swallowed), TIMEOUT_S, "the transaction")
    await bridge.settled(lost)
    async with bridge.bridge_down(catch_up_interval_s=0):
        quote = f"Quoted message from {alice.user_id}:\n> lunch?"
        assert bridge.prompts() == [f"asked\n\n{quote}\n\n{NOTE}", "lost"]
