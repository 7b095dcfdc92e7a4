"""What Synapse would push to the phone during a backlog, with a real Gitea and Corral's check."""

import os

import pytest

from corral.runner.follow import poller
from tests.agents.test_backlog import WORK
from tests.agents.test_forge import SHORT_WAITS, gitea, read_post, request_budget, shop
from tests.agents.test_isolation import lab
from tests.agents.test_overnight import WAIT_S, Night
from tests.contract.bridge.conversation.test_notifications import notified
from tests.contract.conftest import reachable
from tests.contract.local.test_account import BOT, accept_chat, alice, bot, server
from tests.harness.bridge.nio_person import NioPerson, ok, shown

__all__ = ["alice", "bot", "gitea", "lab", "reachable", "server", "shop"]
pytestmark = [pytest.mark.skipif(os.geteuid() != 0, reason="needs root"), pytest.mark.timeout(1200)]
ASK = "Ask.\nsh cowboy issue result asks 'Which currency?'"


async def open_group(alice, server, folder):
    async with NioPerson(server.url, "bob", folder) as bob:
        room = ok(await alice.client.room_create(invite=[bob.user_id])).room_id
        ok(await bob.client.join(room))
    ok(await alice.client.room_invite(room, BOT))
    await alice.membership(room, BOT, "join")
    return room


@pytest.mark.parametrize("chat", ["direct", "group"])
async def test_a_backlog_of_ten_with_one_question_rings_twice(shop, alice, server, tmp_path, chat):
    for number in range(1, 11):
        shop.forge.add_issue(f"Part {number}", "The shop needs it.", "owner")
    for module in (poller, request_budget):  # a notice still comes 20 s after its checks
        shop.extend_module(module, SHORT_WAITS[module])
    with shop.shell.up(*shop.prepare_stub(), "--project-check=shop=true"):
        room = await accept_chat(alice)
        assert alice.client.rooms[room].encrypted
        if chat == "group":
            room = await open_group(alice, server, tmp_path)
        night = Night(alice, room, shop.base)
        before = await notified(alice)
        await alice.say(room, f"!issue 1: {ASK}\n2-10: {WORK}", mention=[BOT])
        await alice.until(lambda: "Summary for" in str(night.list_posts()), "it", 3 * WAIT_S)
        posts = night.list_posts()
        assert "Summary for" in posts[-1]
        assert len(shop.list_pulls()) == 9
        assert str(posts).count("The checks have passed") == 9
        assert "They pass together" in posts[-1]
        assert "Finished." not in str(posts)

        bodies = {one["event_id"]: shown(one)["body"] for one in alice.messages(room, BOT)}
        question, summary = (bodies[one] for one in await notified(alice) if one not in before)
        assert question.startswith("Issue 1:")
        assert summary == posts[-1]

        shop.forge.set_role("colleague", "write")
        shop.forge.add_review(shop.list_pulls()[0]["number"], "colleague", "approved", "Good.")
        await read_post(night, "approved", len(posts))
        assert len(await notified(alice)) == len(before) + 3
