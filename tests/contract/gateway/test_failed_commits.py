"""When a commit fails, the gateway acknowledges nothing: not to its client, and not to Redis."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from corral.core.errors import StorageError
from corral.gateway import relay
from corral.gateway.domain import Send
from corral.gateway.service import Gateway
from tests.contract.gateway.test_conversations import ends, message
from tests.contract.gateway.test_stream import ANN, house, passed_on, stream
from tests.harness.failing_commits import fail_sqlite_commits

__all__ = ["ends", "house"]  # fixtures

pytestmark = pytest.mark.suite("quick")


async def test_no_request_is_confirmed(ends):
    await ends.send("hello")
    task_id = (await ends.outbox(await ends.inbox(), "input_required", "Which?"))["id"]
    at_once = {"configuration": {"returnImmediately": True}}
    for method, params in (
        ("SendMessage", {"message": message("new"), **at_once}),
        ("SendStreamingMessage", {"message": message("streamed")}),
        ("SendMessage", {"message": message("answer") | {"taskId": task_id}, **at_once}),
        ("CancelTask", {"id": task_id}),
    ):
        async with fail_sqlite_commits(ends.gateway._writer, "tasks"):
            for _ in range(2):  # the repetition must not pass for a duplicate
                async with ends.post(method, **params) as response:
                    assert b"storage error" in await response.content.readline(), method
        async with ends.post(method, **params) as response:
            assert b'"result"' in await response.content.readline(), method


@asynccontextmanager
async def run_relay(running):
    task = asyncio.create_task(running.run())
    try:
        yield
    finally:
        task.cancel()
        await asyncio.wait([task])


async def test_redis_keeps_deduplication_keys_replies_and_late_output(house, tmp_path, monkeypatch):
    monkeypatch.setattr(relay, "BLOCK_MS", 100)
    keys = stream(house)
    async with Gateway(tmp_path / "gateway.db") as gateway:
        task = await gateway.send(ANN, Send("m", "hello"))
        (delivery,) = await gateway.take_deliveries(keys.agent, 1)
        running = relay.Relay(gateway, keys)
        async with fail_sqlite_commits(gateway._writer, "tasks"), run_relay(running):
            await house.until(lambda: running.trouble["publish"] == StorageError.code, "a failure")
        async with run_relay(running):
            await house.until_async(lambda: passed_on(gateway, task), "the publication")
            assert await house.admin("XLEN", keys.inbox) == 1

            async def count_kept():
                summary = await house.admin("XPENDING", keys.outbox, relay.GROUP)
                return summary["pending"], await house.admin("XLEN", keys.outbox)

            async def is_acknowledged():
                return await count_kept() == (0, 0) and not running.trouble["read"]

            await house.until(lambda: not running.trouble["read"], "the reader")
            route = ("thread", task.task_id, "message_id", delivery.entry_key)
            for slot in ("reply", "late"):
                fields = (*route, "outcome", "completed", "slot", slot, "content", slot)
                async with fail_sqlite_commits(gateway._writer, "tasks"):
                    await house.admin("XADD", keys.outbox, "*", *fields)
                    await house.until(lambda: running.trouble["read"], "a failure")
                    assert await count_kept() == (1, 1)
                await house.until_async(is_acknowledged, "the acknowledgement")
        (late,) = await gateway.list_late(ANN, 0, 9, 0)
        texts = [(await gateway.get(ANN, one.task_id)).text for one in (task, late)]
    assert texts == ["reply", "late"]
