"""After a lost response or a restart, nothing is sent twice and nothing is missed."""

import asyncio

import pytest
from aiohttp import web

from corral.bridge import ports
from corral.bridge.intake.membership import joins
from tests.contract.bridge.ledger.chat import DIRECT, SCOUT
from tests.contract.bridge.ledger.kit import ALICE, ROOM
from tests.contract.bridge.ledger.stub_homeserver import refuse
from tests.unit.bridge.sample_events import reply, text

pytestmark = pytest.mark.suite("quick")

NEW_ROOM = "!new:example.org"


async def test_a_reply_whose_response_was_lost_is_not_posted_again(chat):
    def post_and_fail():
        chat.server.responses.clear()
        txn_id = next(path for path in chat.server.paths if "/send/" in path).rpartition("/")[2]
        chat.server.add(ROOM, SCOUT, "m.room.message", text("pong", **{"corral.id": txn_id}))
        return refuse(502, "")

    chat.server.responses["/send/"] = post_and_fail
    await chat.start()
    assert await chat.ask("@scout reply pong") == "answered"
    assert len(chat.find_posts("pong")) == 1


async def test_an_interrupted_answer_is_not_sent_again(chat):
    async def hang(submission):
        chat.agent.sends.append(submission)
        await asyncio.Event().wait()

    await chat.start()
    await chat.write("@scout ask x")
    question = await chat.wait_for_question()
    chat.agent.send = hang
    await chat.write("yes", **reply(question))
    await chat.wait_for(lambda: "yes" in chat.prompts, "the answer")
    await chat.start()
    await chat.wait_for_row("SELECT 1 FROM bridge_delegation_controls WHERE state = 'ambiguous'")
    assert chat.prompts == ["ask x", "yes"]


async def test_a_message_is_not_sent_again_once_the_agent_may_have_purged_its_id(chat):
    chat.agent.card_answer = ports.Card("agent", "1.0", idempotent_for_s=1e-6)
    chat.agent.idempotent = True
    await chat.start(scout={"idempotent": True})
    assert await chat.ask("@scout lost x") == "call_uncertain"
    assert chat.prompts == ["lost x"]


async def test_catch_up_runs_what_no_transaction_delivered(chat):
    await chat.start()
    await chat.ask("@scout reply delivered")
    for body in ("@scout reply missed", *["chatter"] * 10, "@scout reply newest"):
        chat.add_message(body)
    await chat.start(catch_up_interval_s=0.02)
    await chat.wait_for_post("newest")
    assert chat.prompts == ["reply delivered", "reply missed", "reply newest"]


async def start_slow_join(chat):
    """Write between an invitation and the join. The returned event lets the bridge read that."""
    is_asked, may_read = asyncio.Event(), asyncio.Event()

    async def read_history():
        del chat.server.responses["/messages"]
        is_asked.set()
        await may_read.wait()
        return web.json_response({"chunk": chat.server.timeline(NEW_ROOM)[::-1]})

    chat.server.create_room(NEW_ROOM, ALICE)
    await chat.start()
    chat.server.responses["/messages"] = read_history
    invitation = chat.server.set_member(NEW_ROOM, SCOUT, "invite", by=ALICE)
    chat.add_message("reply first", room=NEW_ROOM)
    await chat.deliver(invitation)
    await chat.wait_for(is_asked.is_set, "the search for early messages")
    return may_read


async def test_a_message_after_the_join_does_not_overtake_one_from_before_it(chat):
    may_read = await start_slow_join(chat)
    second = asyncio.create_task(chat.write("reply second", room=NEW_ROOM))
    assert await chat.ask("@scout reply elsewhere") == "answered"
    may_read.set()
    await second
    assert await chat.ask("reply third", room=NEW_ROOM) == "answered"
    assert chat.prompts == ["reply elsewhere", "reply first", "reply second", "reply third"]
    assert len(chat.find_posts("second", NEW_ROOM)) == 1


async def test_a_join_that_hangs_does_not_block_the_homeserver(chat, monkeypatch):
    monkeypatch.setattr(joins, "WAIT_MAX_S", 0.01)
    may_read = await start_slow_join(chat)
    assert await chat.ask("reply second", room=NEW_ROOM) == "answered"
    may_read.set()
    await chat.wait_for_post("first", NEW_ROOM)
    assert chat.prompts == ["reply second", "reply first"]


async def test_a_message_is_not_acknowledged_while_its_room_cannot_be_read(chat):
    await chat.start()
    await chat.ask("reply first", room=DIRECT)
    chat.server.responses["/joined_members"] = lambda: refuse(502, "")
    await chat.start()
    message = chat.add_message("reply second", room=DIRECT)
    await chat.deliver(message, 503)
    chat.server.responses.clear()
    assert await chat.outcome(await chat.deliver(message)) == "answered"
