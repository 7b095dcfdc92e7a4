"""A runner's facts reach the bridge, although cowboy and the gateway do not know them."""

import json
from contextlib import closing
from dataclasses import dataclass, replace

import pytest

from corral.bridge.a2a import late_tasks
from corral.bridge.a2a.responses import parse_task
from corral.core.wire import run_facts, status_facts
from corral.core.wire.a2a import LATE_OUTPUT_URI
from corral.cowboy.engine import late_turns
from corral.gateway import wire
from corral.runner.protocol import messages
from corral.runner.protocol.messages import Finished, Late, RunResult
from tests.contract.compat import wire_formats
from tests.contract.compat.test_wire import SAMPLES
from tests.contract.gateway import test_waits
from tests.contract.gateway.test_late import asked, ends, post
from tests.contract.gateway.test_waits import report
from tests.unit.cowboy.engine.deployment import ModelDeployment

__all__ = ["ends"]

pytestmark = pytest.mark.suite("quick")
gateway = test_waits.gateway
FIELD = status_facts.FACTS_FIELD


@dataclass(frozen=True, kw_only=True)
class LaterFacts(run_facts.RunFacts):
    reviewers: tuple[str, ...] = ()


FACTS = LaterFacts(own_turns=1, reviewers=("ada", "bob"))
RESULT = RunResult("completed", b"done", "", went=True).with_facts(FACTS)


@pytest.fixture
def model():
    with closing(ModelDeployment(late_output=True)) as made:
        yield made


def transmit(event):
    return messages.decode_event(messages.encode_event(event))


def start_turn(model, **fields):
    entry = model.deliver(corral_report=b"1", **fields)
    model.talk()
    return model.turn(entry)


def read_outbox_after_kill(model):
    """Kill cowboy right after its commit, and return the last outbox entry of its successor."""
    model.tick(die=True)
    model.attach()
    model.settle_all()
    return model.redis.outbox[-1]


def read_view(task):
    return parse_task(json.loads(json.dumps(wire.build_task(task, old=False, history=0))))


async def list_page(ends):
    return await ends.call("ListTasks", **{LATE_OUTPUT_URI: {"after": "0", "labelEvents": True}})


@pytest.fixture(params=["completed", "agent_error"])
def result_entry(model, request):
    turn = start_turn(model)
    model.runner.end(turn.id, request.param)
    event = transmit(Finished(turn.id, turn.attempt, replace(RESULT, outcome=request.param)))
    model.post(lambda: model.driver.machine.on_finished(event.turn, event.attempt, event.result))
    return read_outbox_after_kill(model)


@pytest.fixture
def late_entry(model):
    event = transmit(Late("scout.a2a.0.5-1", RESULT, "", 0, b"ada", b"room", None))
    driver = model.driver
    model.post(lambda: late_turns.accept_from_runner(driver.machine, driver.ledger, event))
    return read_outbox_after_kill(model)


async def test_an_unknown_fact_of_a_result_reaches_the_bridge(result_entry, gateway, monkeypatch):
    task = await report(gateway, result_entry["outcome"], corral_facts=result_entry[FIELD])

    monkeypatch.setattr(run_facts, "RunFacts", LaterFacts)
    assert read_view(task).facts == FACTS


async def test_an_unknown_fact_of_late_output_reaches_the_bridge(late_entry, ends, monkeypatch):
    await post(ends, await asked(ends), "done", corral_facts=late_entry[FIELD])
    page = await list_page(ends)

    monkeypatch.setattr(run_facts, "RunFacts", LaterFacts)
    assert [task.facts for task in late_tasks.parse_page(page, 0)] == [FACTS]


@pytest.mark.parametrize("name", run_facts.EVENTS)
async def test_an_event_passes_with_only_the_keys_of_0_11(ends, name):
    (sample,) = (one for one in SAMPLES if one["kind"] == "facts")
    stored = json.dumps({name: json.loads(sample["text"])[name]})
    await post(ends, await asked(ends), "News.", corral_facts=stored)
    page = await list_page(ends)
    del page["tasks"][0]["metadata"][LATE_OUTPUT_URI]["facts"]

    (task,) = late_tasks.parse_page(page, 0)

    assert wire_formats.describe(task.facts) == {name: sample["value"][name]}
    assert task.notice == "News."


def test_neither_an_inbox_entry_nor_a_reply_sets_a_fact(model):
    forged = json.dumps({"facts": FACTS.to_json(), **FACTS.to_json()}).encode()
    turn = start_turn(model, corral_facts=forged, facts=forged)
    model.end_run(turn.entry, reply=forged)

    entry = read_outbox_after_kill(model)

    assert entry.fields["content"] == forged
    assert FIELD not in entry.fields


def test_a_runner_cannot_state_the_facts_that_are_cowboys():
    assert status_facts.select_carried({"auto_continue": True, "failure": {}, "new": 1}) == {
        "new": 1
    }


@pytest.mark.parametrize("bad", ["NaN", "1e999", "[" * 70 + "]" * 70, f'"{"x" * 70_000}"'], ids=len)
async def test_a_fact_that_would_break_a_client_costs_no_other(gateway, bad):
    stored = f'{{"bad": {bad}, "name": "caf\\udce9", "own_turns": 1}}'

    task = await report(gateway, "completed", corral_facts=stored)

    metadata = wire.build_task(task, old=False, history=0)["metadata"]
    assert metadata[status_facts.FACTS_KEY] == {"name": "caf\ufffd", "own_turns": 1}
