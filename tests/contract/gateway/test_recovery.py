"""The gateway publishes again what Redis lost, and limits what one agent can occupy."""

import asyncio

import pytest

from corral.core.clock import ManualClock
from corral.gateway.domain import Limits, Send, State
from corral.gateway.errors import TasksFullError
from corral.gateway.service import Gateway
from corral.gateway.store import Caller
from corral.local.servers.wait import until_async
from corral.local.stack.cowboy import DAEMON, REDIS
from tests.contract.gateway import kit
from tests.contract.gateway.test_stream import ANN, SOURCE, WAIT_S, carried, passed_on, rested
from tests.contract.kit import AGENT, CAT, House

pytestmark = pytest.mark.suite("ci")

LARGE = "x" * 40_000


@pytest.fixture
async def house(one_backend):
    async with House(one_backend, only=(SOURCE,), changes={SOURCE: {"runner": dict(CAT)}}) as house:
        yield house


async def publish_all(gateway, first_id=1):
    deliveries = await gateway.take_deliveries(AGENT, 99)
    for number, delivery in enumerate(deliveries, first_id):
        await gateway.mark_published(delivery, f"{number}-0")
    return [delivery.text[:1] or delivery.kind for delivery in deliveries]


async def test_after_a_flush_each_task_ends_and_none_runs_twice(house, tmp_path):
    await house.start(REDIS)
    async with carried(house, tmp_path) as gateway:
        answered = await gateway.send(ANN, Send("a", "answered"))
        await until_async(lambda: passed_on(gateway, answered), WAIT_S, "the entry")
    await house.start()
    await until_async(lambda: house.outbox(SOURCE), WAIT_S, "the reply")
    await house.until_status(SOURCE, open=0)
    await house.stop(DAEMON)
    await house.admin("FLUSHALL")
    async with carried(house, tmp_path) as gateway:
        unread = await gateway.send(ANN, Send("b", "unread"))
        await until_async(lambda: passed_on(gateway, unread), WAIT_S, "the entry")
        await house.admin("FLUSHALL")  # this time under an idle connection
        await house.start(DAEMON)
        assert (await rested(gateway, unread)).text == "unread"
        assert "lost the reply" in (await rested(gateway, answered)).text

        async def outbox_is_empty():
            return not await house.outbox(SOURCE)

        await until_async(outbox_is_empty, WAIT_S, "the last reply to be erased")
    starts = await asyncio.to_thread(house.ledger_rows, "SELECT sum(starts) FROM turns")
    assert starts == [(2,)]


async def test_a_lost_entry_is_published_again_while_its_client_keeps_retrying(house, tmp_path):
    await house.start(REDIS)
    async with carried(house, tmp_path) as gateway:
        task = await gateway.send(ANN, Send("a", "hello"))
        await until_async(lambda: passed_on(gateway, task), WAIT_S, "the entry")
        await house.admin("FLUSHALL")

        async def is_back_after_a_retry():
            await gateway.send(ANN, Send("a", "hello"))
            return await house.admin("XLEN", f"{AGENT}:{SOURCE}:inbox") == 1

        await until_async(is_back_after_a_retry, WAIT_S, "the entry to be published again")


@pytest.mark.suite("quick")
async def test_only_lost_entries_are_requeued_and_only_while_cowboy_deduplicates(tmp_path):
    clock = ManualClock()
    async with Gateway(tmp_path / "g.db", clock=clock) as gateway:
        tasks = [await gateway.send(ANN, Send(name, name)) for name in "abcd"]
        await publish_all(gateway, first_id=8)
        await gateway.cancel(ANN, tasks[0].task_id)
        await publish_all(gateway, first_id=12)
        assert await gateway.requeue_lost(AGENT, "12-0") == 0
        await gateway.send(ANN, Send("e", "e"))
        for _ in range(2):
            await gateway.requeue_lost(AGENT, "9-0")
        assert await publish_all(gateway, first_id=20) == ["c", "d", "cancel", "e"]
        clock.advance(23.5 * 3600)
        assert await gateway.requeue_lost(AGENT, "") == 0


@pytest.mark.suite("quick")
async def test_large_messages_wait_for_room_and_keep_their_channels_order(tmp_path):
    async with Gateway(tmp_path / "g.db", limits=Limits(inbox_max_bytes=50_000)) as gateway:
        messages = [
            ("a" + LARGE, "1"),
            ("b" + LARGE, "2"),
            ("c" + LARGE, "3"),
            ("d", "3"),
            ("e", "4"),
        ]
        tasks = [await gateway.send(ANN, Send(text[0], text, at)) for text, at in messages]
        assert await publish_all(gateway) == ["a", "b", "e"]
        assert await publish_all(gateway) == []
        await kit.reply(gateway, tasks[0], State.COMPLETED, "done")
        assert await publish_all(gateway) == ["c", "d"]


@pytest.mark.suite("quick")
async def test_a_dead_agent_does_not_block_the_clients_other_agents(tmp_path):
    async with Gateway(tmp_path / "g.db", limits=Limits(open_tasks_max=1)) as gateway:
        await gateway.send(ANN, Send("a", "hello"))
        with pytest.raises(TasksFullError):
            await gateway.send(ANN, Send("b", "hello"))
        task = await gateway.send(Caller(ANN.client, "other"), Send("c", "hello"))
        assert task.state is State.SUBMITTED
