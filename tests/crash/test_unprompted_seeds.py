"""Jobs that no message started, in encrypted rooms, while two workers and PostgreSQL are killed.

CORRAL_UNPROMPTED_SEEDS sets the number of random runs; CORRAL_SEED repeats them.
"""

import os
from datetime import UTC, datetime, timedelta

import pytest
import pytest_asyncio

from tests.harness.bridge.encrypted_stack import encrypted_stack
from tests.harness.bridge.unprompted_trial import (
    SETTINGS,
    WORKER,
    add_worker,
    check_instants,
    run_trial,
)

SEEDS = int(os.environ.get("CORRAL_UNPROMPTED_SEEDS", "2"))


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def stack():
    async with encrypted_stack(**SETTINGS) as made:
        await add_worker(made)
        try:
            yield made
        finally:
            await made.supervisor.stop(WORKER)


@pytest.mark.asyncio(loop_scope="module")
@pytest.mark.parametrize("run", range(SEEDS))
async def test_everything_due_ends_exactly_once(stack, rng, run):
    async with stack.member(f"alice{run}") as alice:
        violations, ends = await run_trial(stack, alice, rng)
    print(dict(ends))  # noqa: T201
    assert violations == []
    assert ends["schedule", "answered"]
    assert any(origin == "webhook" for origin, _ in ends)


def test_the_checker_finds_a_lost_and_a_doubled_instant():
    first_at, step = datetime(2030, 1, 1, tzinfo=UTC), timedelta(seconds=1)
    run = {"event_id": "schedule:a:2030-01-01T00:00:00Z"}
    skips = [{"first_at": first_at, "instants": 2}]
    errors = check_instants("a", first_at, step, first_at + 2 * step, [run], skips)
    assert [error.partition(" has ")[2] for error in errors] == ["2 outcomes", "0 outcomes"]
