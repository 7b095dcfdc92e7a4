"""A flushed Redis or deleted stream starts a new stream epoch, whichever turns were open."""

import pytest

from corral.cowboy.domain import ZERO_ID, Ack, Outcome, State
from tests import suites
from tests.unit.cowboy.engine import stages
from tests.unit.cowboy.engine.deployment import ModelDeployment
from tests.unit.cowboy.engine.stages import STAGES, Stage, holding_model

both_acks = pytest.mark.parametrize("ack", ["dispatch", "reply"])


def empty_and_attach(model: ModelDeployment) -> None:
    model.empty_redis()
    model.attach()
    model.tick()


@both_acks
@pytest.mark.parametrize(
    "stage", suites.sample_cases(list(STAGES), every=3), ids=lambda stage: stage.__name__
)
@pytest.mark.parametrize("crash", [False, True])
def test_open_turns_go_on_in_a_new_epoch(stage: Stage, ack: str, *, crash: bool) -> None:
    model = holding_model(ack)
    entry = stage(model)
    (before,) = (turn for turn in model.turns() if turn.entry == entry)
    model.empty_redis()
    if crash:
        model.crash()
        model.connect_runner()
    model.attach()
    model.tick()
    (turn,) = (turn for turn in model.turns() if turn.entry == entry)
    assert turn.ack is Ack.ACKED, "its entry is gone, so nothing of it is pending"
    assert not turn.parked
    assert model.driver.intake.watermark == ZERO_ID
    model.quiesce()
    (turn,) = (turn for turn in model.turns() if turn.entry == entry)
    if stage is stages.parked:
        assert turn.outcome is Outcome.PAYLOAD_LOST
        assert model.outcomes(entry) == [Outcome.PAYLOAD_LOST]
    elif before.terminal:
        assert turn.outcome is before.outcome
    elif stage in {stages.held, stages.telling_held}:
        assert turn.state is State.HELD
    else:
        assert turn.outcome is Outcome.COMPLETED
    model.finish()


def test_the_same_ids_in_a_new_stream_are_new_turns(model: ModelDeployment) -> None:
    former = stages.running(model)
    empty_and_attach(model)
    fresh = model.deliver(channel=b"blue")
    assert fresh == former
    assert [turn.incarnation for turn in model.turns()] == [1, 2]
    assert [turn.id for turn in model.turns()] == ["scout.a2a.1.1-0", "scout.a2a.2.1-0"]
    model.finish()
    assert sorted(model.outcomes(fresh)) == [Outcome.COMPLETED] * 2


def test_a_channel_keeps_its_order_across_epochs(model: ModelDeployment) -> None:
    first = stages.running(model)
    stages.other(model)
    empty_and_attach(model)
    fresh = stages.other(model)
    assert fresh == first
    former = [turn for turn in model.turns() if turn.incarnation == 1]
    (new,) = (turn for turn in model.turns() if turn.incarnation == 2)
    model.runner.end(former[0].id, "completed")
    model.talk()
    running = [turn.id for turn in model.turns() if turn.state is State.DISPATCHED]
    assert running == [former[1].id]
    model.finish()
    assert model.turn(new.entry).state is State.DONE


def test_many_parked_turns_of_several_channels_are_lost_with_their_stream_and_told() -> None:
    model = ModelDeployment(channel_backlog_max=1)
    for channel in (b"red", b"blue", None):
        for _ in range(3):
            model.add(channel=channel)
    model.read()
    model.tick()
    parked = [turn.id for turn in model.turns() if turn.parked]
    assert len(parked) == 6
    empty_and_attach(model)
    assert model.driver.machine.turns.parked == {}
    model.finish()
    lost = {turn.id for turn in model.turns() if turn.outcome is Outcome.PAYLOAD_LOST}
    assert lost == set(parked)


def test_killed_after_the_new_epoch_was_committed_and_before_redis_knew() -> None:
    model = ModelDeployment()
    entry = stages.running(model)
    model.empty_redis()
    model.attach(die_before_claim=True)
    model.attach()
    model.connect_runner()
    model.tick()
    assert model.driver.intake.stream_epoch == 3
    model.finish()
    assert model.outcomes(entry) == [Outcome.COMPLETED]


def test_an_epoch_that_could_not_be_committed_is_begun_again(model: ModelDeployment) -> None:
    stages.running(model)
    model.empty_redis()
    driver = model.driver
    driver.urgent.append(lambda: driver.intake.start_stream_epoch(2, driver.ledger))
    model.tick(fail=True)
    assert driver.intake.stream_epoch == 1
    model.attach()
    assert driver.intake.stream_epoch == 2
    model.finish()


def test_answers_that_were_lost_with_redis_are_added_again(model: ModelDeployment) -> None:
    entry = stages.replying(model)
    model.lose_answer()
    model.redis.empty()
    model.attach()
    model.tick()
    model.finish()
    assert model.outcomes(entry) == [Outcome.COMPLETED]


def test_a_cancel_that_waits_goes_on_in_a_new_epoch(model: ModelDeployment) -> None:
    entry = stages.running(model)
    order = model.cancel(stages.TARGET_ID)
    empty_and_attach(model)
    model.finish()
    assert model.state(entry) is State.CANCELLED
    assert model.outcomes(order) == [Outcome.CANCEL_APPLIED]
