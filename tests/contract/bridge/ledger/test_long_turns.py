"""A long turn is stuck only while its agent shows no activity."""

from dataclasses import replace

import pytest

from corral.bridge import ports
from corral.bridge.diagnosis import faults
from tests.contract.bridge.ledger.chat import DIRECT

pytestmark = pytest.mark.suite("ci")
PASS_TIME = """UPDATE bridge_delegations
    SET created_at = created_at - $1::text::interval, prepared_at = prepared_at - $1::interval,
        task_known_at = task_known_at - $1::interval, active_at = active_at - $1::interval"""


async def test_only_65_minutes_without_activity_raise_the_alert(chat, monkeypatch):
    async def get(name, task_id):
        view = (await get_task(name, task_id)).view
        return ports.Task(replace(view, reports_progress=True, status_time=stamp))

    async def is_stuck_after(interval):
        async with chat.ledger.connection() as connection, connection.transaction():
            await connection.execute("SET LOCAL session_replication_role = replica")  # no guards
            await connection.execute(PASS_TIME, interval)
            found = await faults.find_faults(connection, chat.bridge.settings)
        return faults.STUCK in [finding.code for finding in found]

    stamp = "first"
    get_task = chat.agent.get
    monkeypatch.setattr(chat.agent, "get", get)
    await chat.start()
    await chat.write("task inf x", room=DIRECT)
    await chat.wait_for_row("SELECT polls > 1 FROM bridge_delegations")
    assert await is_stuck_after("3 hours")
    stamp = "second"
    await chat.wait_for_row("SELECT active_at FROM bridge_delegations")
    assert not await is_stuck_after("64 minutes")
    assert await is_stuck_after("2 minutes")
