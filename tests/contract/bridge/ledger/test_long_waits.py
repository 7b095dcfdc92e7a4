"""A question can wait for hours without a false alert, and those behind it are told why."""

from dataclasses import replace

import pytest

from corral.bridge.ledger.operators.admin import SQL
from tests.contract.bridge.ledger.chat import edit
from tests.contract.bridge.ledger.kit import ALICE, BOB
from tests.contract.bridge.ledger.test_listing import states
from tests.unit.bridge.sample_events import reply

WAITING = "has not answered"


@pytest.mark.parametrize(
    "order", [pytest.param("room", marks=pytest.mark.suite("ci")), "conversation"]
)
async def test_a_person_behind_a_question_is_told_once(chat, one_target, order):
    await chat.start(order=order)
    await chat.write("@scout ask x")
    question = await chat.wait_for_question()
    first, second = [await chat.write(f"@scout reply {word}", BOB) for word in ("one", "two")]
    assert ALICE in (await chat.wait_for_post(WAITING))["content"]["body"]
    await chat.write("*", BOB, **edit(first, "@scout reply edited"))

    await chat.ledger.execute("UPDATE bridge_delegations SET created_at = now() - interval '12h'")
    assert await states(one_target, attention=True) == {}
    ages = {row["state"]: row["oldest_s"] for row in await chat.ledger.fetch(SQL["gauges"])}
    assert ages["pending"] == 0

    await chat.write("yes", **reply(question))
    assert await chat.outcome(second) == "answered"
    assert chat.prompts == ["ask x", "yes", "reply edited", "reply two"]
    assert len(chat.find_posts(WAITING)) == 1


@pytest.mark.parametrize("order", ["room", "conversation"])
async def test_order_decides_who_waits_behind_a_question(chat, order):
    await chat.start(order=order, scout={"context": "thread"})
    await chat.write("@scout ask x")
    await chat.wait_for_question()
    await chat.write("@scout reply elsewhere")
    await chat.write("@scout reply too", BOB)
    if order == "room":
        await chat.wait_for(lambda: len(chat.find_posts(WAITING)) == 2, "the notices")
    else:
        await chat.wait_for_post("too")
        assert not chat.find_posts(WAITING)


async def test_an_agents_own_wait_replaces_the_bridges(chat):
    await chat.start(scout={"input_wait_timeout_s": 0.01})
    assert await chat.ask("@scout ask x") == "input_timeout"
    assert chat.find_posts("Send a new message to continue")


@pytest.mark.parametrize(("turn_s", "renewed"), [(3_600, True), (7_200, False), (None, False)])
async def test_an_answer_gets_a_whole_turn_if_the_task_timeout_allows(chat, turn_s, renewed):
    chat.agent.card_answer = replace(chat.agent.card_answer, turn_timeout_s=turn_s)
    await chat.start(scout={"task_timeout_s": 3_660})
    await chat.write("@scout ask x")
    await chat.wait_for_question()
    left = await chat.ledger.fetchval("SELECT deadline_left FROM bridge_delegations")
    assert (left.total_seconds() == 3_660) == renewed
