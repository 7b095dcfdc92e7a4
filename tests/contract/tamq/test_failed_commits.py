"""When a commit fails, TAMQ does not respond `ok`. The same request succeeds later."""

import pytest

from corral.tamq.errors import TamqError
from corral.tamq.protocol.requests import MessageId
from corral.tamq.terminal.base import Readiness, Ready
from tests.contract.tamq.kit import SEND, registered
from tests.harness.failing_commits import fail_sqlite_commits

pytestmark = pytest.mark.suite("quick")

DECISION = {"actor": "alice", "why": "started again"}


async def request_after_failure(service, table, **fields):
    await service.queue.settle()
    async with fail_sqlite_commits(service.queue.writer, table):
        for _ in range(2):  # the repetition must not pass for a duplicate
            with pytest.raises(TamqError) as refusal:
                await service.request(fields)
            assert refusal.value.retryable, refusal.value
    return await service.request(fields)


async def test_no_change_of_a_session_is_confirmed(service):
    session = await request_after_failure(service, "endpoints", **registered())
    assert not session["existing"]
    for op in ("heartbeat", "unregister"):
        await request_after_failure(service, "endpoints", op=op, endpoint_id=session["endpoint_id"])


async def test_no_send_retry_or_acknowledgement_is_confirmed(service):
    await service.register(policy={"delivery_max_attempts": 1, "delivery_ack_mode": "acknowledged"})
    sent = await request_after_failure(service, "messages", **SEND)
    assert not sent["deduplicated"]
    message = {"message_id": sent["message_id"]}
    await service.queue.until(MessageId.parse(sent["message_id"]), "awaiting_ack")
    assert len(service.queue.terminals["a"].wakes) == 1
    await service.queue.advance(30)
    await service.queue.until(MessageId.parse(sent["message_id"]), "failed")
    await request_after_failure(service, "messages", op="retry", **message, **DECISION)
    await service.queue.until(MessageId.parse(sent["message_id"]), "awaiting_ack")
    receipt = await request_after_failure(service, "messages", op="ack", **message)
    assert receipt["state_before"] == "awaiting_ack"


async def test_no_rebinding_is_confirmed(service):
    first = await service.register("a")
    service.queue.terminals["a"].looks = Readiness(Ready.DRAFT, "draft")
    message = {"message_id": (await service.send())["message_id"]}
    await service.register("b")
    await service.ask("unregister", endpoint_id=first["endpoint_id"])
    receipt = await request_after_failure(service, "messages", op="rebind", **message, **DECISION)
    assert receipt["rebound"]
