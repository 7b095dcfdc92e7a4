"""`tamq status` and TAMQ's rows of `corral messages`."""

import asyncio
import json

import pytest

from corral.core.diagnosis.listing import OVERDUE_MS, Query
from corral.tamq.cli import status
from corral.tamq.cli.connect import Target
from corral.tamq.terminal.base import Readiness, Ready


@pytest.fixture
async def waiting(service):
    """More pending messages than fit on a page. Returns their ids."""
    await service.register()
    service.queue.terminals["a"].looks = Readiness(Ready.BUSY, "working")
    sent = [await service.send(idempotency_key=str(n), body="secret") for n in range(105)]
    return [receipt["message_id"] for receipt in sent]


async def test_status_counts_past_one_page(service, waiting):
    counts = await asyncio.to_thread(status.count_messages, Target(service.path, None))
    assert counts == {"pending": len(waiting), "awaiting_ack": 0, "failed": 0}


async def test_messages_are_listed_by_their_ids_and_become_stuck(service, waiting):
    async def ask(later_ms=0, **filters):
        query = Query(service.queue.deliverer.clock.wall_ms() + later_ms, limit=2, **filters)
        return (await service.ask("requests", query=vars(query)))["found"]

    found = await ask()
    assert [(row["id"], row["state"]) for row in found["rows"]] == [
        (waiting[-1], "queued"),
        (waiting[-2], "queued"),
    ]
    assert "secret" not in json.dumps(found)
    assert (await ask(attention=True))["total"] == 0
    assert (await ask(OVERDUE_MS + 1, attention=True))["total"] == len(waiting)
    assert await service.refusal("requests", query={"now_ms": "noon"}) == "invalid_request"
