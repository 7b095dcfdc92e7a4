"""Late output reaches the outbox once, after the reply that it follows, and only if enabled."""

from dataclasses import replace

import pytest

from corral.core.wire import issues, run_facts, status_facts
from corral.core.wire.pulls import EventKind, PullEvent
from corral.core.wire.run_facts import RunFacts
from corral.cowboy.engine import late_turns, outgoing
from corral.runner.protocol.messages import Late, RunResult
from tests.unit.cowboy.engine import stages
from tests.unit.cowboy.engine.deployment import ModelDeployment

REPORT = RunResult("completed", b"report", "", went=True)


def offer(model, after, report=REPORT):
    """Commit the runner's event, and return the channels of all late turns."""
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


def test_only_late_output_carries_an_event_of_a_pull_request():
    event = PullEvent(id="e1", kind=EventKind.TURN, pull="p", number=12)
    result = REPORT.with_facts(RunFacts(pull_event=event))
    model = ModelDeployment(late_output=True)
    request = model.turn(stages.running(model))
    machine = model.driver.machine
    model.post(lambda: machine.on_finished(request.id, request.attempt, result))
    offer(model, request.id, result)
    facts = []
    for turn in machine.turns.open.values():
        fields = outgoing.outbox_fields(turn)
        encoded = dict(zip(fields[::2], fields[1::2], strict=True)).get(status_facts.FACTS_FIELD)
        carried = status_facts.decode(encoded or "").carried
        facts.append((turn.late, run_facts.read(carried).pull_event))
    assert facts == [(False, None), (True, event)]


@pytest.mark.parametrize("outcome", ["completed", "input_required", "agent_error"])
def test_any_result_of_an_issue_task_names_its_pull_request_but_no_label(outcome):
    pull = issues.Result(pull_number=3, pull_url="https://forge.test/pulls/3")
    label = issues.LabelEvent(
        id="e1", kind=issues.LabelKind.ADDED, project="shop", repository="r", number=1
    )
    result = replace(REPORT, outcome=outcome).with_facts(RunFacts(issue_result=pull))
    model = ModelDeployment()
    request = model.turn(stages.running(model))
    machine = model.driver.machine
    labelled = result.with_facts(RunFacts(label_event=label))
    model.post(lambda: machine.on_finished(request.id, request.attempt, labelled))
    model.driver.commit(fail=False)
    (turn,) = machine.turns.open.values()
    turn.wants_reports = True
    fields = outgoing.outbox_fields(turn, auto_continue=True)
    assert fields[::2].count(status_facts.FACTS_FIELD) == 1
    facts = status_facts.decode(fields[fields.index(status_facts.FACTS_FIELD) + 1])
    assert run_facts.read(facts.carried) == RunFacts(issue_result=pull)
    assert (facts.failure is not None) == (outcome == "agent_error")
