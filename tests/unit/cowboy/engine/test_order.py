"""Ordering within a channel, slots across channels, the echo runner and status queries."""

import pytest

from corral.cowboy.domain import Kind, Outcome, State
from corral.cowboy.engine.machine import TurnMachine
from tests.unit.cowboy.engine import stages
from tests.unit.cowboy.engine.deployment import ModelDeployment
from tests.unit.cowboy.engine.samples import AGENT, SOURCE, entry_id, source_config


def test_one_channel_is_served_in_order_and_one_at_a_time() -> None:
    model = ModelDeployment(turns_concurrent_max=4)
    entries = [model.add(b"%d" % number, channel=b"red") for number in range(4)]
    model.read()
    model.tick()
    for number, entry in enumerate(entries):
        model.talk()
        assert model.runner.running == [model.turn(entry).id]
        assert [model.state(later) for later in entries[number + 1 :]] == [State.RECEIVED] * (
            3 - number
        )
        model.end_run(entry)
    model.finish()


def test_entries_without_channel_share_one(model: ModelDeployment) -> None:
    first, second, third = (model.add(channel=channel) for channel in (None, b"", None))
    model.read()
    model.tick()
    assert [model.state(entry) for entry in (first, second, third)] == [
        State.DISPATCHED, State.RECEIVED, State.RECEIVED,
    ]  # fmt: skip
    model.finish()


@pytest.mark.parametrize("most", [1, 2])
def test_no_more_runs_than_slots_and_every_channel_gets_its_turn(most: int) -> None:
    model = ModelDeployment(turns_concurrent_max=most)
    for channel in (b"red", b"red", b"blue", b"green"):
        model.add(channel=channel)
    model.read()
    model.tick()
    served: list[str] = []
    while len(served) < 4:
        model.talk()
        running = model.runner.running
        assert 1 <= len(running) <= most
        served.append(running[0])
        model.runner.end(running[0], "completed")
        model.talk()
    ids = [turn.id for turn in model.turns()]
    assert sorted(served) == sorted(ids)
    assert served.index(ids[1]) == 3, "the second of red waits for the others' first"
    model.finish()


@pytest.mark.parametrize(("left", "running"), [(0, 0), (1, 1), (9, 2)])
def test_the_agents_own_limit(left: int, running: int) -> None:
    model = ModelDeployment(turns_concurrent_max=2)
    model.driver.machine.slots_left = lambda: left
    for channel in (b"red", b"blue", b"green"):
        model.add(channel=channel)
    model.read()
    model.tick()
    assert len(model.driver.machine.turns.dispatched) == running


def test_without_a_runner_nothing_is_handed_over() -> None:
    model = ModelDeployment(started=False)
    model.attach()
    model.tick()
    entry = model.deliver()
    assert model.state(entry) is State.RECEIVED
    model.finish()
    assert model.outcomes(entry) == [Outcome.COMPLETED]


# ---------------------------------------------------------------- echo


def test_echo_answers_in_the_tick_that_takes_the_entry() -> None:
    model = ModelDeployment(runner="echo", started=False)
    model.attach()
    model.tick()
    entry = model.deliver(b"hello", channel=b"red")
    turn = model.turn(entry)
    assert (turn.state, turn.starts, turn.attempt) == (State.REPLYING, 0, 0)
    model.settle_all()
    assert model.answers(entry) == [(Outcome.COMPLETED, "hello")]
    assert model.turn(entry).closed


def test_echo_at_its_limit_and_one_past_it() -> None:
    limit = source_config(runner="echo").runner.reply_max_bytes
    model = ModelDeployment(runner="echo")
    fits, exceeds = model.deliver(b"x" * limit), model.deliver(b"x" * (limit + 1))
    model.finish()
    assert model.outcomes(fits) == [Outcome.COMPLETED]
    assert model.outcomes(exceeds) == [Outcome.REPLY_TOO_LARGE]


def test_a_machine_needs_only_names_and_settings() -> None:
    machine = TurnMachine(AGENT, SOURCE, source_config())
    assert not machine.runner_up
    assert TurnMachine(AGENT, SOURCE, source_config(runner="echo")).runner_up
    assert machine.find_dispatched("scout.a2a.1.1-0", 1) is None
    assert machine.turns.oldest_unanswered() is None


def test_the_oldest_unanswered_turn_and_the_count_by_state() -> None:
    model = ModelDeployment(channel_backlog_max=2)
    open_turns = model.driver.machine.turns
    first = stages.running(model)
    model.later(5)
    for _ in range(2):
        stages.other(model)
    model.cancel(b"1-0")
    oldest = open_turns.oldest_unanswered()
    assert oldest is not None
    assert oldest.entry == first == entry_id(1)
    assert open_turns.parked == {stages.CHANNEL: 1}
    assert open_turns.count_by_state() == {"dispatched": 1, "received": 3}, (
        "queued, parked and the cancel"
    )
    assert Kind.CANCEL in {turn.kind for turn in open_turns.open.values()}
    model.finish()
    assert open_turns.oldest_unanswered() is None
    assert open_turns.count_by_state() == {}


def test_a_pending_restart_starts_no_turn_and_resumes_none() -> None:
    model = ModelDeployment(on_interrupt="resume")
    interrupted = model.deliver(channel=b"red")
    model.talk()
    model.driver.shared.is_restart_pending = lambda: True
    queued = model.deliver(channel=b"blue")
    model.lose_runner(dead=True)
    model.connect_runner()
    model.talk()
    assert model.runner.running == []
    assert model.state(queued) is State.RECEIVED
    model.driver.shared.is_restart_pending = lambda: False
    model.later(1_000)
    model.tick()
    model.talk()
    assert set(model.runner.running) == {model.turn(entry).id for entry in (interrupted, queued)}
    model.finish()


def test_an_answer_passes_a_pending_restart() -> None:
    model = ModelDeployment(runner="acp")
    model.driver.shared.is_restart_pending = lambda: True
    answer = model.deliver(b"yes", channel=b"red", corral_approval=b"question")
    model.talk()
    assert model.runner.running == [model.turn(answer).id]
