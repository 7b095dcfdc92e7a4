"""The agent learns which conversation `!new` has replaced, and never of another one."""

from dataclasses import replace
from datetime import timedelta

import pytest

from corral.bridge.ledger.transactions.conversations import SQL
from tests.contract.bridge.ledger.chat import DIRECT
from tests.contract.bridge.ledger.kit import ALICE, BOB
from tests.unit.bridge.sample_events import in_thread


@pytest.fixture(autouse=True)
def _card(chat):
    chat.agent.card_answer = replace(chat.agent.card_answer, chat=True)


def list_lineages(chat):
    return [sent.chat.lineage for sent in chat.agent.sends]


@pytest.mark.suite("quick")
async def test_a_lineage_stays_in_its_room_and_ends_with_a_guest(chat):
    await chat.start()
    for body in ("reply a", "!new reply b", "!new"):
        await chat.ask(body, room=DIRECT)
    await chat.ask("@scout reply elsewhere")
    await chat.deliver(chat.server.set_member(DIRECT, BOB, "invite", by=ALICE))
    await chat.ask("@scout reply c", room=DIRECT)
    assert list_lineages(chat) == ["", "context-1", "", ""]


async def test_a_lineage_outlasts_empty_conversations_and_the_purge(chat):
    await chat.start()
    for body in ("!new", "reply a", "!new", "!new", "reply b", "!new reply c"):
        await chat.ask(body, room=DIRECT)
        await chat.ledger.execute(SQL["purge"], timedelta(0))
    assert list_lineages(chat) == ["", "context-1", "context-1"]
    assert await chat.ledger.fetchval("SELECT count(*) FROM bridge_predecessors") == 1
    assert await chat.ledger.fetchval("SELECT count(*) FROM bridge_contexts") == 2


async def test_a_conversation_can_end_before_its_first_message_is_sent(chat):
    await chat.start(scout={"context": "thread"})
    await chat.write("@scout ask which", BOB)
    await chat.wait_for_question()
    root = await chat.write("@scout reply a")
    last = await chat.write("@scout !new reply b", **in_thread(root))
    await chat.ledger.execute(SQL["purge"], timedelta(days=1))
    assert len(chat.prompts) == 1
    await chat.write("!cancel", BOB)
    await chat.outcome(last)
    await chat.ask("@scout !new reply in another thread")
    first = "SELECT context_id FROM bridge_delegations WHERE event_id = $1"
    assert list_lineages(chat) == ["", "", await chat.ledger.fetchval(first, root), ""]
