"""Which messages of a group reach the agent. `conversation` repeats this on Synapse."""

import pytest

from tests.contract.bridge.ledger.chat import SCOUT
from tests.contract.bridge.ledger.kit import ALICE, BOB
from tests.harness.bridge import peers
from tests.unit.bridge.sample_events import in_thread, reply

pytestmark = pytest.mark.suite("quick")


def mention(*users):
    return {"m.mentions": {"user_ids": list(users)}}


async def test_typed_mentions_follow_ups_and_replies(chat):
    await chat.start()
    asked = await chat.write("@scout reply first")
    await chat.outcome(asked)
    answer = (await chat.wait_for_post("first"))["event_id"]
    await chat.ledger.execute("DELETE FROM bridge_delegations")  # purged
    await chat.ask("reply below the request", **in_thread(asked))
    await chat.ask("reply below the answer", **in_thread(answer))
    aside = await chat.write("an aside", BOB, **in_thread(answer))
    await chat.ask("for Bob", **in_thread(answer), **mention(BOB))
    to_aside = {"rel_type": "m.thread", "event_id": answer, "m.in_reply_to": {"event_id": aside}}
    await chat.ask("also for Bob", **{"m.relates_to": to_aside})
    pill = await chat.write("scout: reply pill", **mention(SCOUT))
    await chat.ask("copied mentions", BOB, **reply(pill), **mention(ALICE, SCOUT))
    await chat.ask("reply why?", BOB, **reply(answer))
    assert chat.prompts == [
        "reply first",
        "reply below the request",
        "reply below the answer",
        "reply pill",
        f"reply why?\n\nQuoted message from {SCOUT}:\n> first",
    ]
    threaded = await chat.wait_for_post("below the answer")
    assert threaded["content"]["m.relates_to"]["event_id"] == answer


async def test_a_question_is_answered_by_reply_and_only_by_the_asker(chat, monkeypatch):
    monkeypatch.setattr(type(chat.agent), "send", peers.Agent.send)  # which asks for no tool
    await chat.start()
    request = await chat.write("@scout ask Which colour?")
    question = await chat.wait_for_question()
    await chat.write("red", BOB, **in_thread(question))
    await chat.write("blue", **reply(question))
    assert await chat.outcome(request) == "answered"
    assert chat.prompts == ["ask Which colour?", "blue"]
