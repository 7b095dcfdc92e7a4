"""Smoke test of the parts of `./corral bench bridge` that need no homeserver."""

from tests.bench.bridge import backlog, growth, intake, jobs, memory, schedules, webhooks
from tests.bench.bridge.stand import BridgeStand

FEW = 20


async def test_every_contender_is_measured_and_every_mention_is_in_the_ledger() -> None:
    said: list[str] = []
    async with BridgeStand() as stand:
        stand.start()
        found = await intake.throughput(stand, FEW, 1, said.append)
    for runs in found["contenders"].values():
        assert set(runs) == {"1", "100"}
        for run in runs.values():
            assert run["transactions_per_s"] > 0
            assert 0 < run["p50_ms"] <= run["p99_ms"] <= run["max_ms"]
    assert len(found["ratios"]) == 6
    assert said


async def test_a_drain_and_a_kill() -> None:
    assert (await jobs.drain(1, jobs=FEW))["jobs_per_s"] > 0
    killed = await jobs.after_a_kill(1, jobs=2 * FEW)
    assert killed["max"] > 0
    assert killed["all_taken_max"] > 0


async def test_memory_is_sampled_while_every_mention_is_answered():
    found = await memory.measure(FEW, print)
    assert list(found["resident_mib"]) == list(range(FEW + 1))
    assert found["peak_mib"] > found["resident_mib"][0] > 0


async def test_growth_compares_ledgers_of_the_bridge() -> None:
    said: list[str] = []
    found = await growth.compare(400, 10, said.append)
    assert found["claim_ratio"] > 0
    assert found["admission_ratio"] > 0
    assert said


async def test_schedules_are_measured_idle_and_due():
    found = await schedules.measure(1_000, idle_s=2, due=5)
    assert found["idle_ratio"] > 0
    assert 0 < found["delay_median_s"] <= found["delay_max_s"]


async def test_webhooks_are_measured_beside_transactions():
    assert (await webhooks.measure(FEW, 1))["of_transactions"] > 0


async def test_waiting_issue_tasks_are_measured():
    assert (await backlog.measure(idle_s=2))["memory_ratio"] > 0
