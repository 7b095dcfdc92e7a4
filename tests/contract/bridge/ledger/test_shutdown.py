"""A bridge that is asked to stop leaves its jobs to the next one, without a lease to wait out."""

import asyncio

import pytest

from corral.bridge.ledger.queue.lease import LeasedJob
from corral.bridge.worker.coordinator import Coordinator

pytestmark = pytest.mark.suite("ci")


async def test_a_claim_in_flight_does_not_lease_a_stopped_job_again(chat, monkeypatch):
    await chat.start()
    await chat.write("@scout task inf done")
    await chat.wait_for(lambda: chat.agent.gets, "a poll")
    claiming = []
    may_claim = asyncio.Event()
    has_claimed = asyncio.Event()
    claim_jobs = Coordinator._claim_jobs
    release = LeasedJob.release

    async def claim_later(coordinator):
        claiming.append(coordinator)
        await may_claim.wait()
        await claim_jobs(coordinator)
        has_claimed.set()

    async def release_after_the_claim(lease, pause_s):
        await has_claimed.wait()
        await release(lease, pause_s)

    monkeypatch.setattr(Coordinator, "_claim_jobs", claim_later)
    monkeypatch.setattr(LeasedJob, "release", release_after_the_claim)
    await chat.wait_for(lambda: claiming, "a claim")
    stopping = asyncio.create_task(chat.stop())
    await chat.wait_for(lambda: claiming[0]._draining, "the shutdown")
    await chat.ledger.execute("SELECT 1")
    may_claim.set()
    await stopping
    assert await chat.ledger.fetchval("SELECT lease_owner FROM bridge_delegations") is None
