"""A task's total reaches the outbox, and a waiting turn leaves its producer time to check it."""

from dataclasses import replace

import pytest

from corral.core.failures.kinds import Kind
from corral.core.wire import costs, run_facts, status_facts
from corral.core.wire.costs import TASK_COST_FIELD, TaskCost
from corral.core.wire.issues import Result
from corral.core.wire.status_facts import Failure
from corral.cowboy.engine.budget_pause import PAUSE_MAX_MS, PAUSE_MS, BudgetPause
from corral.runner.protocol import messages
from corral.runner.protocol.messages import RunPhase, RunResult, RunState
from tests.unit.cowboy.engine.deployment import ModelDeployment
from tests.unit.cowboy.engine.test_phases import ask, pass_second

DONE = RunResult("completed", b"done", "", went=True)
HAS_BUDGET = b'{"has_budget":true}'


def tell(model, event):
    model.driver.on_runner_event(messages.decode_event(messages.encode_event(event)))
    model.tick()
    model.talk()


def report(model, entry, micros):
    tell(model, messages.report_cost(model.turn(entry).id, 1, TaskCost("t", micros)))
    pass_second(model)


def finish(model, entry, **fields):
    model.runner.end(model.turn(entry).id, "completed")
    tell(model, replace(model.runner.events.pop(), result=replace(DONE, **fields)))
    model.settle_all()


def list_totals(model):
    entries = [one for one in model.redis.outbox if TASK_COST_FIELD in one.fields]
    return [(one["outcome"], costs.decode(one[TASK_COST_FIELD]).micros) for one in entries]


@pytest.mark.parametrize("runner", ["exec", "acp"])
def test_only_a_grown_total_is_reported_even_without_progress(runner):
    model = ModelDeployment(runner=runner)
    entry = ask(model, b"red")
    for micros in (3, 3, 2, 6):
        report(model, entry, micros)
    finish(model, entry, task_cost=TaskCost("t", 9))
    assert list_totals(model) == [("progress", 3), ("progress", 6), ("completed", 9)]


def test_an_interrupted_turn_keeps_its_total_through_a_restart(model):
    entry = ask(model, b"red")
    lost = RunState(model.turn(entry).id, 1, RunPhase.UNKNOWN, None, task_cost=TaskCost("t", 7))
    model.runner.runs.clear()
    tell(model, lost)
    model.restart()
    model.settle_all()
    assert list_totals(model) == [("interrupted", 7)]


def test_a_reached_cap_is_not_called_an_error_of_the_agent(model):
    entry = ask(model, b"red")
    failure = Failure(kind=Kind.TASK_CAP)
    finish(model, entry, outcome="agent_error", reply=b"", detail="It cost $1.", failure=failure)
    assert model.redis.outbox[-1]["content"] == "It cost $1."


@pytest.mark.parametrize(
    ("chat", "cost_micros", "waits"),
    [(HAS_BUDGET, 1, True), (HAS_BUDGET, 0, False), (b"{}", 1, False)],
)
def test_a_waiting_turn_with_a_budget_starts_only_a_while_after_a_cost(chat, cost_micros, waits):
    model = ModelDeployment(turns_concurrent_max=1)
    first = ask(model, b"red")
    second = ask(model, b"blue", corral_chat=chat)
    finish(model, first, cost_micros=cost_micros)
    assert model.turn(second).starts == (0 if waits else 1)
    model.later(PAUSE_MS)
    pass_second(model)
    assert model.turn(second).starts == 1


def test_a_turn_that_is_cancelled_during_that_pause_never_starts():
    model = ModelDeployment(turns_concurrent_max=1)
    first = ask(model, b"red")
    second = ask(model, b"blue", corral_chat=HAS_BUDGET, message_id=b"second")
    finish(model, first, cost_micros=1)
    model.cancel(b"second", channel=b"blue")
    model.talk()
    model.later(PAUSE_MS)
    pass_second(model)
    [notice] = [one for one in model.redis.outbox if one["outcome"] == "cancelled"]
    assert (notice["turn_id"], notice["corral_starts"]) == (model.turn(second).id, "0")


def test_steady_results_do_not_starve_a_waiting_turn(model):
    turn = replace(model.turn(model.deliver()), chat=HAS_BUDGET, received_at_ms=0, starts=0)
    pause = BudgetPause()
    for now_ms in range(1_000, PAUSE_MAX_MS + 1, 1_000):
        pause.begin(now_ms)
    assert pause.find_end_ms(turn, PAUSE_MAX_MS) == 1_000 + PAUSE_MAX_MS


def test_an_interrupted_turn_keeps_its_issue_result_beside_its_failure(model):
    turn = model.turn(ask(model, b"red")).id
    found = Result(outcome="asks", outcome_line="Which?")
    failure = Failure(pushes="It has pushed.")
    model.runner.runs.clear()
    tell(model, RunState(turn, 1, RunPhase.UNKNOWN, None, failure=failure, issue_result=found))
    model.settle_all()
    notice = model.redis.outbox[-1]
    facts = status_facts.decode(notice[status_facts.FACTS_FIELD])
    assert notice["outcome"] == "interrupted"
    assert run_facts.read(facts.carried).issue_result == found
