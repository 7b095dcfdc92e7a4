"""Schedules as a person sees them, with SIGKILL at each of their crash points."""

import json
import socket

import pytest

from corral.bridge import crashpoints
from corral.core.crashpoints import registered
from corral.core.wire.schedule_requests import SCHEDULE_KEY
from corral.local.servers.ports import LOOPBACK
from tests.contract.bridge.conversation.deployment import ECHO, SCRIBE
from tests.harness.bridge.nio_person import ok, shown

pytestmark = pytest.mark.asyncio(loop_scope="session")

POINTS = sorted(point for point in registered() if point.startswith("schedules.run."))
WAIT_POINTS = [
    crashpoints.RUN_WAIT_WRITTEN,
    crashpoints.RUN_WAIT_COMMITTED,
    crashpoints.ROOM_NOTICE_SENT,
]


async def make_due(bridge, room_id, seconds_ago):
    await bridge.sql.execute(
        "UPDATE bridge_schedules SET next_at = now() - make_interval(secs => $2), wake_at = now() "
        "WHERE room_id = $1",
        room_id,
        seconds_ago,
    )


@pytest.mark.parametrize(
    "point",
    [
        crashpoints.ROOM_NOTICE,
        crashpoints.REPLY_SENT,
        *(
            pytest.param(point, marks=[pytest.mark.suite("ci")] * (point.endswith("committed")))
            for point in POINTS
        ),
    ],
)
async def test_a_reminder_arrives_once_across_a_kill(bridge, alice, direct, point):
    await bridge.settled(alice.timeline[direct][-1]["event_id"])
    await bridge.killed.arm(point)
    asked = await alice.say(direct, "!schedule in 1s Asia/Tokyo stretch")
    confirmed = await alice.sees(direct, ECHO, "next run")
    await alice.sees(direct, ECHO, f"Schedule {shown(confirmed)['body'].split('`')[1]}:")
    await bridge.settled(asked)
    await alice.sync(0)
    assert point in bridge.killed.kills()
    texts = [shown(event)["body"] for event in alice.messages(direct, ECHO)[1:]]
    [confirmation] = [text for text in texts if "Asia/Tokyo" in text]
    [reminder] = [text for text in texts if text != confirmation]
    assert reminder.startswith(f"Schedule {confirmation.split('`')[1]}:")
    assert bridge.prompts() == ["stretch"]


@pytest.mark.parametrize("point", [crashpoints.RESULT, crashpoints.ROOM_NOTICE_SENT])
async def test_an_agents_request_makes_one_schedule_across_a_kill(bridge, alice, direct, point):
    bridge.data_parts["remind me"] = {SCHEDULE_KEY: [{"when": "in 9d", "prompt": "Stretch."}]}
    await bridge.settled(alice.timeline[direct][-1]["event_id"])
    kills = bridge.killed.kills().count(point)
    await bridge.killed.arm(point)
    await bridge.settled(await alice.say(direct, "remind me"))
    await alice.sync(0)
    assert bridge.killed.kills().count(point) == kills + 1
    texts = [shown(event)["body"] for event in alice.messages(direct, ECHO)]
    assert sum("Stretch." in text for text in texts) == 1
    query = "SELECT count(*) FROM bridge_schedules WHERE room_id = $1"
    assert await bridge.sql.fetchval(query, direct) == 1


@pytest.mark.parametrize("point", WAIT_POINTS)
async def test_a_reminder_behind_a_question_notifies_once_across_a_kill(
    bridge, alice, direct, point
):
    await bridge.settled(await alice.say(direct, "!schedule in 9d stretch"))
    await alice.say(direct, "ask Which?")
    await alice.sees(direct, ECHO, "Which?")
    kills = bridge.killed.kills().count(point)
    await bridge.killed.arm(point)
    await make_due(bridge, direct, 0)
    notice = await alice.sees(direct, ECHO, "has not answered")
    assert notice["content"]["m.mentions"] == {"user_ids": [alice.user_id]}
    assert "stretch" in notice["content"]["body"]
    await bridge.settled(await alice.say(direct, "blue"))
    await alice.sync(0)
    assert bridge.killed.kills().count(point) == kills + 1
    assert sum("is due" in shown(event)["body"] for event in alice.messages(direct, ECHO)) == 1
    assert bridge.prompts() == ["ask Which?", "blue", "stretch"]


@pytest.mark.parametrize("point", WAIT_POINTS)
async def test_an_offline_agents_schedule_notifies_once_across_a_kill(bridge, alice, direct, point):
    asked = await alice.say(direct, "!schedule every 9d news")
    await bridge.settled(asked)
    agents = json.loads(bridge.stack.config_file.read_text())["agents"]
    kills = bridge.killed.kills().count(point)
    with socket.socket() as closed:
        closed.bind((LOOPBACK, 0))
        offline = agents["echo"] | {"url": f"http://{LOOPBACK}:{closed.getsockname()[1]}/"}
        try:
            async with bridge.bridge_down(agents=agents | {"echo": offline}):
                pass
            await bridge.killed.arm(point)
            await make_due(bridge, direct, 600)
            await alice.sees(direct, ECHO, "Its agent is offline")
            await bridge.until("SELECT count(*) = count(done_at) FROM bridge_room_notices")
            await make_due(bridge, direct, 0)
            await bridge.until("SELECT skips FROM bridge_schedules WHERE room_id = $1", direct)
        finally:
            async with bridge.bridge_down(agents=agents):
                pass
    await bridge.settled(asked)
    await alice.sync(0)
    assert bridge.killed.kills().count(point) == kills + 1
    assert sum(" for:" in shown(event)["body"] for event in alice.messages(direct, ECHO)) == 1
    assert bridge.prompts() == ["news"]


async def test_the_owner_gets_a_scheduled_question_and_loses_access_by_leaving(
    bridge, alice, bob, group
):
    await bob.say(group, "!schedule every 1h ask Which?")
    await bob.sees(group, ECHO, "next run")
    bob.timeline.clear()  # the confirmation quotes the same text
    await make_due(bridge, group, 600)
    question = await bob.sees(group, ECHO, "Which?")
    assert question["content"]["m.mentions"] == {"user_ids": [bob.user_id]}
    await bridge.settled(await bob.say(group, "blue", reply_to=question["event_id"]))
    await bob.sees(group, ECHO, "You said: blue")
    ok(await bob.client.room_leave(group))
    await make_due(bridge, group, 0)
    await alice.sees(group, ECHO, "is paused because its owner has no access")
    assert bridge.prompts() == ["ask Which?", "blue"]


async def test_a_time_is_in_the_zone_of_its_authors_profile(bridge, alice, direct):
    url = f"{bridge.url}/_matrix/client/v3/profile/{alice.user_id}/m.tz"
    headers = {"Authorization": f"Bearer {alice.client.access_token}"}
    for zone, used in (("Asia/Tokyo", "Asia/Tokyo"), ("../nowhere", "UTC")):
        (await bridge.http.put(url, json={"m.tz": zone}, headers=headers)).raise_for_status()
        await alice.say(direct, "!schedule tomorrow at 9:00 p.m. stretch")
        await alice.sees(direct, ECHO, f"21:00 {used}")


async def test_a_schedule_among_several_agents_needs_a_mention(bridge, alice):
    room_id = await alice.room(ECHO, SCRIBE)
    await alice.say(room_id, "!schedule in 9d stretch")
    await alice.sees(room_id, ECHO, "Not scheduled: several agents are here")
    await alice.say(room_id, "@scribe !schedule in 9d stretch")
    await alice.sees(room_id, SCRIBE, "next run")
    await alice.say(room_id, "!unschedule")  # without an id, it needs exactly one schedule
    await alice.sees(room_id, ECHO, "Removed schedule")


async def test_a_declared_schedule_waits_for_its_room(bridge, alice):
    alias = alice.user_id[1:].partition(":")[0]
    room = f"#{alias}:{alice.user_id.partition(':')[2]}"
    declared = {"when": "every 1s", "agent": "echo", "room": room, "prompt": "news"}
    async with bridge.bridge_down(schedules={"morning": declared}):
        pass
    try:
        await alice.sees(await alice.room(ECHO, alias=alias), ECHO, "Schedule morning:")
    finally:
        async with bridge.bridge_down(schedules={}):
            pass
    await bridge.until("SELECT state = 'ended' FROM bridge_schedules WHERE source = 'config'")
