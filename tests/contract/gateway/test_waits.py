"""A task is submitted until its turn starts, and its timeout says what was done."""

import itertools

import pytest

from corral.core.clock import ManualClock
from corral.core.failures.kinds import Leftover
from corral.core.failures.texts import LEFTOVERS
from corral.core.wire import waits
from corral.core.wire.push_line import LABEL
from corral.core.wire.status_facts import Failure, StatusFacts, decode
from corral.gateway import domain, wire
from corral.gateway.domain import DAY_S, Send, State
from corral.gateway.relay import parse_outbox_entry
from corral.gateway.service import Gateway
from corral.gateway.store import TaskFilter
from tests.contract.gateway.test_expiry import ANN, publish

pytestmark = pytest.mark.suite("quick")
TASK = domain.task_id("ann", "m-1")
OUTBOX_IDS = itertools.count()


@pytest.fixture
async def gateway(tmp_path):
    async with Gateway(tmp_path / "g.db", clock=ManualClock()) as made:
        await made.send(ANN, Send("m-1", "work"))
        await publish(made)
        yield made


async def report(gateway, outcome="progress", message="m-1", **fields):
    fields |= {"outcome": outcome, "thread": TASK, "message_id": domain.entry_key("ann", message)}
    entry = {name.encode(): value.encode() for name, value in fields.items()}
    await gateway.apply_answer(parse_outbox_entry("scout", b"%d-0" % next(OUTBOX_IDS), entry))
    return await gateway.get(ANN, TASK)


async def pass_time(gateway, seconds):
    gateway.clock.advance(seconds)
    await gateway.sweep()
    return await gateway.get(ANN, TASK)


def show(task):
    shown = wire.build_task(task, old=True, history=0)
    return shown["status"]["state"], waits.read_wait(shown.get("metadata"))


async def test_a_task_is_submitted_until_its_turn_starts(gateway):
    assert show(await gateway.get(ANN, TASK)) == ("submitted", "inbox")
    assert show(await report(gateway, corral_phase="questions")) == ("submitted", "questions")
    assert (await gateway.page(ANN, TaskFilter(9, state=State.SUBMITTED))).total == 1
    assert show(await report(gateway, corral_phase="started")) == ("working", None)
    progress = await report(gateway, content="so far")
    assert await report(gateway, corral_phase="started") == progress


@pytest.mark.parametrize(
    ("fields", "notice", "ending"),
    [
        ({"corral_starts": "0"}, "not_started", "Nothing ran this time."),
        ({"corral_starts": "1", "corral_actions": "- deploy"}, "expired", "- deploy"),
        ({}, "expired", "will not be shown."),
    ],
)
async def test_a_timeout_says_what_cowboy_confirms(gateway, fields, notice, ending):
    await pass_time(gateway, DAY_S - 1)
    await report(gateway, corral_phase="busy")
    await pass_time(gateway, 1)
    assert [one.kind for one in await gateway.take_deliveries("scout", 9)] == ["cancel"]
    task = await report(gateway, "cancelled", **fields)
    assert (task.state, task.notice, task.text.endswith(ending)) == (State.FAILED, notice, True)


async def test_an_unconfirmed_timeout_does_not_claim_that_nothing_ran(gateway):
    await report(gateway, corral_phase="busy")
    await pass_time(gateway, DAY_S)
    task = await pass_time(gateway, waits.STOP_WAIT_S)
    assert (task.state, task.notice, task.stopped) == (State.FAILED, "expired", None)


async def test_a_task_whose_answer_never_started_has_still_run(gateway):
    await report(gateway, "input_required", content="sure?")
    await gateway.send(ANN, Send("m-2", "yes", task_id=TASK))
    await publish(gateway)
    await gateway.cancel(ANN, TASK)
    assert (await report(gateway, "cancelled", "m-2", corral_starts="0")).stopped.started


async def test_a_cancellation_that_comes_after_the_turn_says_that_nothing_was_stopped(gateway):
    await report(gateway, corral_phase="started")
    await gateway.cancel(ANN, TASK)
    task = await report(gateway, "completed", content="The deployment runs in the background.")
    assert task.state is State.CANCELED
    assert task.stopped.actions == LEFTOVERS[Leftover.TOO_LATE]
    assert decode(task.facts).failure.leftovers == Leftover.TOO_LATE


@pytest.mark.parametrize("outcome", ["completed", "input_required", "interrupted"])
async def test_a_result_that_a_cancellation_overtakes_keeps_its_pushes(gateway, outcome):
    line = f"{LABEL} Pushed `corral/1`."
    facts = StatusFacts(Failure(pushes=line)).encode() if outcome == "interrupted" else ""
    await report(gateway, corral_phase="started")
    await gateway.cancel(ANN, TASK)
    task = await report(gateway, outcome, content=f"Done.\n\n{line}", corral_facts=facts)
    assert (task.state, task.cost_pending) == (State.CANCELED, False)
    assert decode(task.facts).failure.pushes == line


async def test_neither_waiting_nor_sleeping_uses_a_turns_time(gateway):
    clock = gateway.clock
    await pass_time(gateway, DAY_S - 1)
    await report(gateway, corral_phase="started")
    clock.set_wall_ms(clock.wall_ms() + 3 * DAY_S * 1000)
    await pass_time(gateway, 5)
    assert clock.wall_ms() - (await gateway.count_tasks()).oldest_ms["scout"] == 5_000
    assert not await gateway.take_deliveries("scout", 9)
    await pass_time(gateway, DAY_S)
    assert await gateway.take_deliveries("scout", 9)


async def test_progress_restarts_the_wait_that_an_alert_reads(gateway):
    await report(gateway, corral_phase="started")
    await pass_time(gateway, 7_200)
    await report(gateway, content="so far")
    await pass_time(gateway, 5)
    assert gateway.clock.wall_ms() - (await gateway.count_tasks()).oldest_ms["scout"] == 5_000
