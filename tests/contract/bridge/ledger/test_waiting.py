"""Nobody waits without a reason: order, cancellation, blocking agents, early notices, retries."""

import asyncio
import time

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from corral.bridge import ids, ports
from corral.bridge.domain import Limits
from corral.bridge.incoming import Cancel, NoticeKind, RoomNotice
from corral.bridge.worker.job.context import AgentPolicy
from corral.bridge.worker.sending import blocking
from corral.core.wire import a2a
from corral.cowboy.domain import Outcome
from corral.local.agents.a2a_echo import EchoAgent
from corral.local.servers.ports import free_port
from corral.local.servers.wait import at, until_true
from tests.contract.bridge.ledger.bridge import PATIENCE_S, Bridge
from tests.contract.bridge.ledger.kit import ALICE, BOB, ROOM, mention
from tests.contract.bridge.ledger.test_with_agents import bridged

pytestmark = pytest.mark.suite("ci")


async def shows(bridge, text):
    await until_true(lambda: text in bridge.peers.rooms.said(), PATIENCE_S, text)


async def test_order_per_conversation_holds_up_only_the_same_agent_and_thread(one_target):
    async with Bridge(one_target, order_per_conversation=True) as bridge:
        await bridge.receive(
            mention("a", text="task inf first", context_key=f"{ROOM} $a"),
            mention("b", text="reply second", context_key=f"{ROOM} $a"),
            mention("c", text="reply thread", context_key=f"{ROOM} $c"),
            mention("d", text="reply agent", ghost="other"),
        )
        await shows(bridge, "thread")
        await shows(bridge, "agent")
        await bridge.reaches("awaiting_task")
        bridge.peers.agent.finish()
        await bridge.quiet(4)
        assert bridge.peers.rooms.said()[2:] == ["first", "second"]


@pytest.mark.parametrize("per_conversation", [False, True])
async def test_order_and_capacity_hold_across_a_room_upgrade(one_target, per_conversation):
    policy = {"limits": Limits(room_queue_capacity=3), "order_per_conversation": per_conversation}
    async with Bridge(one_target, **policy) as bridge:
        await bridge.receive(mention("a", text="task inf one"), mention("b", text="reply two"))
        await bridge.reaches("awaiting_task")
        moved = RoomNotice("moved", NoticeKind.MOVED, "!new", "scout", context_key=ROOM)
        moved_in = [mention(name, text=f"reply {name}", room="!new") for name in ("three", "four")]
        await bridge.receive(moved)
        await bridge.receive(*moved_in, mention("c", text="reply elsewhere", room="!other"))
        await shows(bridge, "elsewhere")
        await shows(bridge, "NOTICE queue_room_capacity_rejected")
        bridge.peers.agent.finish()
        await bridge.quiet(5)
        assert bridge.peers.rooms.said()[2:] == ["one", "two", "three"]


async def test_cancelling_a_waiting_request_frees_its_place_at_once(one_target):
    async with Bridge(one_target, limits=Limits(room_queue_capacity=2)) as bridge:
        await bridge.receive(mention("a", text="task inf one"), mention("b", text="reply never"))
        await bridge.reaches("awaiting_task")
        await bridge.receive(Cancel("$x", ROOM, ALICE, "$b", 0))
        await bridge.receive(mention("c", text="reply two"))
        await shows(bridge, "NOTICE canceled")
        bridge.peers.agent.finish()
        await bridge.quiet(3)
        assert bridge.peers.rooms.said() == ["NOTICE canceled", "one", "two"]


@pytest.mark.parametrize(("text", "cancel", "last"), [
    ("reply done", False, "done"),
    ("reply done", True, "NOTICE call_abandoned"),
    ("task inf x", True, "NOTICE task_canceled"),
])  # fmt: skip
async def test_a_blocking_agent_gets_a_placeholder_and_can_be_cancelled(
    one_target, monkeypatch, text, cancel, last
):
    monkeypatch.setattr(blocking, "BLOCKING_AFTER_S", 0.0)
    policy = AgentPolicy(reconcile=True)
    async with Bridge(one_target, agent=policy, placeholder_after_s=0.0) as bridge:
        agent, release = bridge.peers.agent, asyncio.Event()
        send = agent.send

        async def block(submission):
            response = await send(submission)
            await release.wait()
            return response

        agent.send = block
        await bridge.receive(mention("a", text=text))
        await shows(bridge, "PLACEHOLDER")
        await bridge.receive(Cancel("$x", ROOM, ALICE, "$a", 0)) if cancel else release.set()
        await bridge.quiet()
        assert (bridge.peers.rooms.said(), len(agent.sends)) == ([last], 1)


async def test_a_call_that_blocks_past_the_request_timeout_keeps_its_answer(one_target):
    agent = EchoAgent(f"http://127.0.0.1:{(port := free_port())}/")

    @web.middleware
    async def delay(request, handler):
        if b"SendMessage" in await request.read():
            await at(time.monotonic() + 3)  # an agent that is slower than the timeout
        return await handler(request)

    application = agent.application()
    application.middlewares.append(delay)
    async with (
        TestServer(application, port=port),
        bridged(one_target, f"http://127.0.0.1:{port}/", request_timeout_s=2) as bridge,
    ):
        await bridge.receive(mention("a", text="hello"))
        await bridge.quiet()
        assert bridge.peers.rooms.said() == ["hello"]


async def test_a_rejected_credential_gets_one_early_notice_and_the_request_still_runs(bridge):
    await bridge.receive(mention("a", text="unauthorized 3 up"))
    await bridge.quiet()
    notices = await bridge.pool.fetch("SELECT kind, reply_to FROM bridge_room_notices")
    assert [tuple(row) for row in notices] == [("auth_failed", "$a")]
    assert bridge.peers.rooms.said() == ["up"]


async def test_a_muted_ghost_runs_nothing_and_another_one_says_so(bridge):
    bridge.peers.rooms.muted.add("scout")
    await bridge.receive(mention("a", text="reply x"))
    assert await bridge.quiet() == [("dead", "ghost_muted")]
    [notice] = bridge.peers.rooms.events
    assert (notice.ghost, notice.text) == ("other", "NOTICE ghost_muted")
    assert bridge.peers.agent.sends == []


@pytest.mark.suite("quick")
async def test_an_interrupted_turn_is_unknown_and_only_its_asker_retries_it_once(bridge):
    assert (Outcome.INTERRUPTED, Outcome.POISONED) == a2a.INTERRUPTED_OUTCOMES
    failed = ports.TaskView("task-1", "c", ports.TaskState.FAILED, "Any words", notice="poisoned")
    bridge.peers.agent.get_answers = [ports.Task(failed)]
    await bridge.receive(mention("a", text="task inf x"))
    assert await bridge.quiet() == [("ambiguous", "task_interrupted")]
    retry = {"text": "reply again", "retry_of": ids.job("$a", "scout")}
    for count, (name, sender) in enumerate((("b", BOB), ("c", ALICE), ("d", ALICE)), 2):
        await bridge.receive(mention(name, sender=sender, **retry))
        await bridge.quiet(count)
    nothing = "NOTICE nothing_to_retry"
    assert bridge.peers.rooms.said() == ["NOTICE task_interrupted", nothing, "again", nothing]
    assert (await bridge.rows())[0]["resolved_by"] == ALICE


async def test_a_stuck_agent_leaves_workers_and_queue_places_for_the_others(one_target):
    limits = Limits(global_queue_capacity=6, agent_queue_capacity=5)
    async with Bridge(one_target, concurrency=4, agent_concurrency=3, limits=limits) as bridge:
        stuck = [mention(f"s{n}", text="task inf stuck", room=f"!r{n}") for n in range(6)]
        await bridge.receive(*stuck[:4])
        for request in stuck[4:]:
            await bridge.receive(request)
        await shows(bridge, "NOTICE queue_agent_capacity_rejected")
        await until_true(lambda: len(bridge.peers.agent.tasks) >= 3, PATIENCE_S, "three tasks")
        await bridge.receive(mention("o", text="reply alive", ghost="other"))
        await shows(bridge, "alive")
        assert len(bridge.peers.agent.tasks) == 3
