"""Late output reaches the outbox once, after the reply that it follows, and only if enabled."""

import pytest

from corral.cowboy.engine import late_turns
from corral.runner.protocol.messages import Late, RunResult
from tests.unit.cowboy.engine import stages
from tests.unit.cowboy.engine.deployment import ModelDeployment


def offer(model, after):
    """Commit the runner's event, and return the channels of all late turns."""
    report = RunResult("completed", b"report", "", went=True)
    event = Late("scout.a2a.0.5-1", report, after, 1, b"ada", b"room", None)
    driver = model.driver
    model.post(lambda: late_turns.accept_from_runner(driver.machine, driver.ledger, event))
    driver.commit(fail=False)
    driver.follow_up(lambda _orders: None)
    return [turn.channel for turn in model.turns() if turn.late]


@pytest.mark.parametrize(("enabled", "channels"), [(True, [b"room"]), (False, [])])
def test_repeated_output_is_recorded_at_most_once(enabled, channels):
    model = ModelDeployment(late_output=enabled)
    for _ in range(2):
        assert offer(model, "scout.a2a.1.1-0") == channels


def test_output_waits_for_the_reply_that_it_follows():
    model = ModelDeployment(late_output=True)
    entry = stages.running(model)
    assert offer(model, model.turn(entry).id) == []
    model.end_run(entry)
    assert offer(model, model.turn(entry).id) == [b"room"]
