"""`corral-gateway status`, and the gateway's rows of `corral messages`."""

import asyncio

import pytest

from corral.core.clock import wall_ms
from corral.core.diagnosis.listing import STALLED_MS, Query
from corral.gateway import status
from corral.gateway.domain import Send
from corral.gateway.service import Gateway
from corral.gateway.settings import GatewaySettings
from corral.gateway.store import Caller

ANN, BOB = Caller("ann", "scout"), Caller("bob", "scout")


@pytest.fixture
def settings(tmp_path):
    return GatewaySettings(
        socket=tmp_path / "socket", state_dir=tmp_path, redis_url="unix:///unused",
        agents={"scout": {"password_file": tmp_path / "password"}},
        clients={"ann": tmp_path / "ann", "bob": tmp_path / "bob"},
    )  # fmt: skip


async def test_a_stopped_gateway_still_counts_and_lists_its_tasks(settings):
    async with Gateway(settings.database) as gateway:
        first = await gateway.send(ANN, Send("1", "secret", user="@ann:example.org"))
        second = await gateway.send(ANN, Send("2", "secret"))
        await gateway.cancel(ANN, second.task_id)
        await gateway.send(BOB, Send("3", "secret"))
    stored = await asyncio.to_thread(settings.database.read_bytes)

    async def listed(later_ms=0, **more):
        found = await status.list_requests(settings, Query(wall_ms() + later_ms, **more))
        return [(row["sender"], row["state"]) for row in found["ledgers"][status.LEDGER]["rows"]]

    findings, counts = await status.read_status(settings)
    assert {finding.code for finding in findings} == {"ok", "not_serving"}
    assert counts == {"tasks": {"submitted": 2}}
    late = STALLED_MS + 1
    assert await listed(late) == [
        ("bob", "stuck"),
        ("ann", "cancelled"),
        ("@ann:example.org", "stuck"),
    ]
    assert await listed(held=[first.task_id], state="held") == [("@ann:example.org", "held")]
    # A bridge is recognised by one of its tasks, whatever its client is called.
    assert await listed(late, skip_clients_of=[second.task_id]) == [("bob", "stuck")]
    assert await asyncio.to_thread(settings.database.read_bytes) == stored
