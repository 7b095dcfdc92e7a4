"""`corral trace` end to end, with the real services and a live session.

All ten kinds of id lead to the same chain. If the chain is broken, the trace reports where, what is
certain, and what to do.
"""

import asyncio
from typing import Any

import pytest

from corral.local.stack.bridge import BRIDGE, POSTGRES, SYNAPSE
from corral.local.stack.cowboy import DAEMON
from corral.local.stack.gateway import GATEWAY, SOURCE
from tests.harness.chain.live import KINDS, LiveChain
from tests.harness.chain.stack import AGENT

pytestmark = pytest.mark.asyncio(loop_scope="module")

INBOX, OUTBOX = f"{AGENT}:{SOURCE}:inbox", f"{AGENT}:{SOURCE}:outbox"


def ids(told: dict[str, Any]) -> list[tuple[str, str]]:
    return [(hop["kind"], hop["id"]) for hop in told["hops"]]


async def test_each_of_the_ten_ids_leads_to_the_same_chain(live_chain: LiveChain) -> None:
    async with live_chain.talk() as talk:
        await live_chain.answers()
        await talk.wait_for_reply()
    await live_chain.withdrawn()
    whole = await live_chain.trimmed(talk)
    assert [hop["kind"] for hop in whole["hops"]] == list(KINDS)
    assert (whole["complete"], whole["gap"], whole["next"], whole["starts"]) == (
        True,
        None,
        None,
        1,
    )
    for kind, any_id in ids(whole):
        again = await live_chain.chain.trace(any_id)
        assert {**again, "id": None} == {**whole, "id": None}, kind
    keys = live_chain.chain.turns("SELECT message_id FROM turns")
    again = await live_chain.chain.trace(keys[-1][0].decode())  # the producer's own
    assert ids(again) == ids(whole)


# ------------------------------------------------------------ broken on purpose, hop by hop


async def test_an_event_that_was_not_handed_over(live_chain: LiveChain) -> None:
    chain = live_chain.chain
    await chain.kill(BRIDGE)
    async with live_chain.talk() as talk:
        told = await chain.run("corral", "trace", talk.asked, status=64)
        assert told["error"]["message"].startswith("no reachable service has the id")
        assert "has not delivered the event yet" in told["error"]["hint"]
        await chain.start(BRIDGE)
        await live_chain.answers()
        await talk.wait_for_reply()


async def test_a_job_that_nobody_takes(live_chain: LiveChain) -> None:
    """The agent's gateway is not there, so no call leaves."""
    chain = live_chain.chain
    await chain.kill(GATEWAY)
    async with live_chain.talk() as talk:
        told = await live_chain.until(talk, "nothing was executed")
        assert told["hops"][-1]["kind"] in {"job", "message"}
        assert told["starts"] == 0
        assert "a2a-bridge doctor" in told["next"]
        await chain.start(GATEWAY)
        await live_chain.answers()
        await talk.wait_for_reply()


async def test_a_job_that_was_removed(live_chain: LiveChain) -> None:
    """The rest is found without it; what the room has, nobody here can say."""
    chain = live_chain.chain
    async with live_chain.talk() as talk:
        await live_chain.answers()
        await talk.wait_for_reply()
    whole = await live_chain.trimmed(talk)
    await live_chain.execute("DELETE FROM bridge_delegation_controls")
    await live_chain.execute("DELETE FROM bridge_delegations WHERE event_id = $1", talk.asked)
    task = next(hop["id"] for hop in whole["hops"] if hop["kind"] == "task")
    rest = await chain.trace(task)
    assert [hop["kind"] for hop in rest["hops"]] == [
        "message",
        "task",
        "entry",
        "turn",
        "wake",
        "answer",
    ]
    assert rest["complete"]  # its client has fetched the end
    await chain.run("corral", "trace", talk.asked, status=64)


async def test_a_database_that_is_away(live_chain: LiveChain) -> None:
    chain = live_chain.chain
    async with live_chain.talk() as talk:
        await live_chain.answers()
        await talk.wait_for_reply()
    whole = await live_chain.trimmed(talk)
    await chain.kill(POSTGRES)
    turn = next(hop["id"] for hop in whole["hops"] if hop["kind"] == "turn")
    told = await chain.trace(turn)
    assert told["gap"].startswith("a2a-bridge is unreachable: ")
    assert (told["complete"], told["next"], told["starts"]) == (False, "corral doctor", 1)
    await chain.start(POSTGRES)
    assert ids(await chain.trace(turn)) == ids(whole)


async def test_a_task_that_was_removed(live_chain: LiveChain) -> None:
    """The agent goes on; the bridge is told that its task is lost, and tells the room."""
    chain = live_chain.chain
    async with live_chain.talk() as talk:
        turn = await live_chain.shown()
        await chain.kill(BRIDGE)
        live_chain.forget_tasks()
        told = await chain.trace(talk.asked)
        assert told["gap"] == "the task is with an agent outside this host's gateway"
        assert told["hops"][-1]["service"] == "agent"
        assert told["starts"] is None
        await chain.start(BRIDGE)
        await talk.wait_for_reply()
        after = await chain.trace(turn)
        assert after["gap"] == "the job has ended, but its turn is still dispatched"
        assert [hop["kind"] for hop in after["hops"]] == list(KINDS[:8] + KINDS[9:])
        await live_chain.answer(turn)


async def test_an_entry_that_was_removed(live_chain: LiveChain) -> None:
    chain = live_chain.chain
    await chain.stop(DAEMON)
    async with live_chain.talk() as talk:
        silent = await live_chain.until(talk, "cowboy is unreachable: ")
        assert silent["hops"][-1]["kind"] == "task"
        assert silent["starts"] is None
        assert any("the agent's inbox got its message" in text for text in silent["certain"])
        (entry, _), *_ = await chain.deployment.ask("XREVRANGE", INBOX, "+", "-", "COUNT", "1")
        await chain.deployment.ask("XDEL", INBOX, entry)
        await chain.start(DAEMON)
        told = await live_chain.until(talk, "the entry reached the inbox, but is not in the ledger")
        assert told["next"] == f"cowboy doctor {AGENT}"
        await live_chain.cancel(talk)


async def test_a_wake_that_cannot_be_sent(live_chain: LiveChain) -> None:
    live = live_chain.live
    await asyncio.to_thread(live.tamq.kill)
    async with live_chain.talk() as talk:
        told = await live_chain.until(talk, "tamq is unreachable: ")
        assert told["hops"][-1]["kind"] == "turn"
        await asyncio.to_thread(live.tamq.start)
        turn = await live_chain.shown()
        waits = await live_chain.until(talk, "the session has it (")
        assert waits["hops"][-1]["kind"] == "wake"
        assert waits["next"] == f"cowboy explain {AGENT} {turn}"
        await live_chain.answer(turn)
        await talk.wait_for_reply()


async def test_an_answer_that_was_removed(live_chain: LiveChain) -> None:
    chain = live_chain.chain
    async with live_chain.talk() as talk:
        turn = await live_chain.shown()
        await chain.kill(GATEWAY)
        await live_chain.answer(turn)
        waits = await live_chain.until(talk, "the gateway has not applied the reply to its task")
        outbox_id = waits["hops"][-1]["id"]
        assert waits["hops"][-1]["state"] == "completed, unread"
        await chain.deployment.ask("XDEL", OUTBOX, outbox_id)
        told = await chain.trace(talk.asked)
        assert told["hops"][-1]["state"] == "no longer in the outbox"
        assert "corral-gateway doctor" in told["next"]
        await chain.start(GATEWAY)
        await live_chain.cancel(talk)


async def test_a_reply_that_cannot_be_posted(live_chain: LiveChain) -> None:
    chain = live_chain.chain
    async with live_chain.talk() as talk:
        turn = await live_chain.shown()
        await chain.kill(SYNAPSE)
        await live_chain.answer(turn)
        told = await live_chain.until(talk, "the reply is stored, but not recorded as posted")
        assert told["hops"][-1]["kind"] == "answer"
        assert told["next"].startswith("a2a-bridge jobs explain ")
        await chain.start(SYNAPSE)
        await talk.wait_for_reply()
