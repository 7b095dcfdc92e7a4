"""The facts of a notice or progress report pass from the outbox to the bridge as data."""

import pytest

from corral.bridge.a2a.responses import parse_task
from corral.core.wire.status_facts import Failure, StatusFacts, Todo, decode
from corral.gateway import wire
from corral.gateway.domain import DAY_S
from tests.contract.gateway import test_waits
from tests.contract.gateway.test_waits import pass_time, report

pytestmark = pytest.mark.suite("quick")
gateway = test_waits.gateway


def read(task):
    view = parse_task(wire.build_task(task, old=False, history=0))
    return StatusFacts(view.failure, view.todo, view.reports_progress)


async def test_facts_last_as_long_as_their_status(gateway):
    todo = StatusFacts(todo=Todo("test", 1, 3))
    assert read(await report(gateway, corral_facts=todo.encode())) == todo
    assert read(await report(gateway, content="so far")) == StatusFacts()
    failure = StatusFacts(Failure("ran `make`", resets_at_ms=60_000))
    assert read(await report(gateway, "agent_error", corral_facts=failure.encode())) == failure
    gateway.mark_read(await pass_time(gateway, 1))
    assert read(await pass_time(gateway, 2 * DAY_S)) == StatusFacts()


@pytest.mark.parametrize("reports", [True, False, None])
async def test_the_start_says_whether_progress_follows(gateway, reports):
    facts = StatusFacts(reports_progress=reports)
    assert read(await report(gateway, corral_phase="started", corral_facts=facts.encode())) == facts


@pytest.mark.parametrize(("has_failed", "state"), [(True, "failed"), (False, "rejected")])
async def test_only_a_failed_transcriber_fails_the_task(gateway, has_failed, state):
    facts = StatusFacts(Failure(transcriber_failed=has_failed)).encode()
    task = await report(gateway, "audio_not_understood", corral_facts=facts)
    assert (task.state, task.notice) == (state, "audio_not_understood")


def test_invalid_facts_are_ignored():
    for field in ("{", "[]", "[" * 100_000, '{"todo": {"item": "a", "total": NaN}, "failure": 1}'):
        assert decode(field) == StatusFacts()
    odd = '{"failure": {"actions": 1, "nothing_ran": "no", "resets_at_ms": 1e99}}'
    assert decode(odd).failure == Failure()
