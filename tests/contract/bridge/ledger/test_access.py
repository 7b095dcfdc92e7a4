"""The settings that keep people, rooms and files away from an agent apply in the service."""

import pytest

from corral.bridge import ports
from tests.contract.bridge.ledger.chat import CAROL, DIRECT, SCOUT
from tests.contract.bridge.ledger.kit import ALICE, BOB, ROOM
from tests.contract.bridge.ledger.stub_homeserver import refuse
from tests.harness.bridge.webhook_sender import sign

pytestmark = pytest.mark.suite("quick")

REMOTE, OTHER = "@eve:elsewhere.test", "!other:example.org"


async def test_by_default_only_local_people_use_and_invite_an_agent(chat):
    chat.server.set_state(ROOM, "m.bridge", protocol={"id": "pager"})
    await chat.start()
    for body in ("@scout reply x", "!new", "!status", "!schedule in 2h x"):
        assert await chat.ask(body, REMOTE) == "sender_not_allowed"
    assert await chat.ask("!new", "@pager_1:example.org") == "sender_not_allowed"
    assert await chat.ask("@scout reply x", SCOUT) is None
    await chat.deliver(chat.server.set_member(OTHER, SCOUT, "invite", by=REMOTE))
    await chat.wait_for(lambda: not chat.server.members(OTHER, "invite"), "a decision")
    assert chat.server.members(OTHER, "leave") == [SCOUT]
    assert chat.prompts == []


async def test_unlisted_people_and_rooms_are_not_read(chat):
    await chat.start(allowed_senders=[ALICE], allowed_rooms=[ROOM], scout={"history_messages": 5})
    assert await chat.ask("@scout reply unlisted", BOB) is None
    assert await chat.ask("reply unlisted", room=DIRECT) is None
    await chat.write("earlier")
    assert await chat.ask("@scout reply x") == "answered"
    assert "earlier" in chat.prompts[0]
    assert "unlisted" not in chat.prompts[0]
    await chat.deliver(chat.server.set_state(ROOM, "m.room.tombstone", replacement_room=OTHER))
    assert not await chat.ledger.fetch("SELECT FROM bridge_room_notices WHERE kind = 'follow'")


async def test_a_removed_senders_question_requests_and_late_output_end(chat):
    await chat.start()
    await chat.ask("reply x", room=DIRECT)
    asking, waiting = await chat.write("@scout ask x"), await chat.write("@scout !mode plan")
    await chat.wait_for_question()
    await chat.start(allowed_senders=[BOB])
    assert await chat.outcome(asking) == "asker_gone"
    assert await chat.outcome(waiting) == "sender_not_allowed"
    chat.agent.late.put_nowait(ports.LateTask(1, "late", "context-1", "", "", False, ALICE))
    assert (
        await chat.wait_for_row("SELECT skipped_why FROM bridge_late_cursors")
        == "sender_not_allowed"
    )


async def test_a_schedule_does_not_run_after_its_owner_has_left(chat):
    await chat.start()
    await chat.write("!schedule in 2h reply x", BOB)
    await chat.stop()
    chat.server.set_member(ROOM, BOB, "leave")
    await chat.ledger.execute("UPDATE bridge_schedules SET next_at = now(), wake_at = now()")
    await chat.start()
    ended = "SELECT reason FROM bridge_delegations"
    assert await chat.wait_for_row(ended) == "owner_without_access"


async def test_an_admin_pauses_only_their_rooms_schedules_and_the_owner_cannot_undo_it(chat):
    async def run(command, sender, room=ROOM):
        await chat.write(f"{command} {name}", sender, room)
        return await chat.ledger.fetchval("SELECT state FROM bridge_schedules")

    chat.server.set_state(ROOM, "m.room.power_levels", users={CAROL: 100})
    chat.server.set_state(DIRECT, "m.room.power_levels", users={ALICE: 100})
    await chat.start(cancel_power_level=50)
    await chat.write("!schedule in 2h reply x", BOB)
    name = await chat.ledger.fetchval("SELECT schedule_id FROM bridge_schedules")
    assert await run("!schedule pause", ALICE) == "active"
    assert await run("!schedule pause", ALICE, DIRECT) == "active"
    assert await run("!unschedule", CAROL) == "active"
    assert await run("!schedule pause", CAROL) == "paused"
    assert await run("!schedule resume", BOB) == "paused"
    assert await run("!schedule resume", CAROL) == "active"
    assert await run("!schedule pause", BOB) == "paused"
    assert await run("!schedule resume", CAROL) == "paused"


@pytest.mark.parametrize(
    ("settings", "refusal"),
    [
        ({"sender_rate_per_min": 0.01, "sender_burst": 2}, "sender_rate_limited"),
        ({"sender_budget": {"runs": 2}}, "sender_budget_exhausted"),
        ({"loop_turns_max": 1, "loop_gap_s": 600}, "loop"),
    ],
)
async def test_a_limit_stops_an_auto_responder(chat, settings, refusal):
    await chat.start(**settings)
    for word in ("first", "second"):
        assert await chat.ask(f"@scout reply {word}") == "answered"
        await chat.deliver(await chat.wait_for_post(word))
    assert await chat.ask("@scout reply third") == refusal


async def test_only_allowed_files_from_the_homeserver_reach_the_agent(chat):
    async def send(url, mimetype="text/plain", size=1):
        info = {"mimetype": mimetype, "size": size}
        return await chat.ask("a.txt", room=DIRECT, msgtype="m.file", url=url, info=info)

    chat.server.media = {"fits": bytes(2048), "large": bytes(2049)}
    await chat.start(attachment_max_bytes=2048, attachment_types=["text/*"])
    assert await send("mxc://example.org/fits", "image/png") == "attachment_type_refused"
    assert await send("mxc://example.org/fits", size=2049) == "attachment_too_large"
    assert await send("mxc://example.org/large") == "attachment_too_large"
    assert await send("mxc://example.org/large/../fits") == "attachment_unavailable"
    assert await send("mxc://example.org/fits") == "answered"
    assert [len(file.data) for sent in chat.agent.sends for file in sent.files] == [2048]


async def test_a_process_that_only_works_acknowledges_no_transaction(chat):
    await chat.start(takes_transactions=False, unready="takes_no_transactions")
    assert await chat.outcome(await chat.deliver(chat.add_message("@scout x"), 503)) is None


async def test_a_webhook_without_its_secret_accepts_nothing(chat, tmp_path):
    hook = {"agent": "scout", "room": ROOM, "prompt": "reply x", "auth": "github"}
    await chat.start(webhooks={"ci": hook | {"secret_file": tmp_path / "missing"}})
    assert await chat.call_hook("ci", b"{}", sign("github", b"{}", "1", secret="")) == 503


async def test_an_agent_does_not_join_a_room_in_order_to_reply(chat):
    chat.server.create_room(OTHER, ALICE)
    chat.server.responses["/send/"] = lambda: refuse(403, "M_FORBIDDEN")
    await chat.start()
    await chat.ask("@scout reply x", room=OTHER)
    assert (chat.prompts, chat.server.members(OTHER)) == ([], [ALICE])
