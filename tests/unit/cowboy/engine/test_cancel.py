"""Cancel entries: at every stage of the target, by each of its ids, and when cancelling fails."""

from collections.abc import Callable

import pytest

from corral.core.errors import UsageError
from corral.cowboy.domain import Outcome, State, unpack_id
from tests import suites
from tests.unit.cowboy.engine import stages
from tests.unit.cowboy.engine.deployment import ModelDeployment
from tests.unit.cowboy.engine.stages import CHANNEL, STAGES, TARGET_ID, Stage, holding_model

TOO_LATE = (
    stages.replying,
    stages.unacknowledged,
    stages.forgotten,
    stages.done,
    stages.dead,
    stages.cancelled,
    stages.empty,
)
IN_TIME = tuple(stage for stage in STAGES if stage not in TOO_LATE)
RUNNING = (stages.dispatched, stages.running)


def by_entry(_: ModelDeployment, entry: bytes) -> bytes:
    return unpack_id(entry)


def by_turn(model: ModelDeployment, entry: bytes) -> bytes:
    return model.turn(entry).id.encode()


def by_message(*_: object) -> bytes:
    return TARGET_ID


def named(stage: Stage) -> str:
    return stage.__name__


NAMES = (by_entry, by_turn, by_message)
all_names = pytest.mark.parametrize("name", NAMES)
one_quick_name = pytest.mark.parametrize("name", suites.sample_cases(NAMES, every=len(NAMES)))
both_acks = pytest.mark.parametrize("ack", ["dispatch", "reply"])


@pytest.mark.parametrize("stage", list(STAGES), ids=named)
def test_each_stage_has_its_named_state(stage: Stage) -> None:
    model = holding_model()
    entry = stage(model)
    assert model.state(entry) is STAGES[stage]
    model.finish()


@both_acks
@one_quick_name
@pytest.mark.parametrize("stage", IN_TIME, ids=named)
def test_a_cancel_in_time(
    stage: Stage, name: Callable[[ModelDeployment, bytes], bytes], ack: str
) -> None:
    model = holding_model(ack)
    entry = stage(model)
    order = model.cancel(name(model, entry))
    if stage in RUNNING:
        assert model.state(entry) is State.DISPATCHED, "not before its run is over"
        assert model.outcomes(order) == []
    model.quiesce()
    assert model.state(entry) is State.CANCELLED
    assert model.state(order) is State.DONE
    assert model.outcomes(entry)[-1] == Outcome.CANCELLED
    assert model.outcomes(order) == [Outcome.CANCEL_APPLIED]
    assert model.runner.went[model.turn(entry).id] <= 1
    model.finish()


@both_acks
@one_quick_name
@pytest.mark.parametrize("stage", TOO_LATE, ids=named)
def test_a_cancel_too_late(
    stage: Stage, name: Callable[[ModelDeployment, bytes], bytes], ack: str
) -> None:
    model = holding_model(ack)
    entry = stage(model)
    before = model.turn(entry)
    order = model.cancel(name(model, entry))
    assert model.turn(entry).generation == before.generation
    model.finish()
    assert model.outcomes(order) == [Outcome.CANCEL_TOO_LATE]
    assert model.turn(entry).outcome is before.outcome


@all_names
@pytest.mark.parametrize("stage", suites.sample_cases(IN_TIME, every=3), ids=named)
def test_a_cancel_survives_a_crash(
    stage: Stage, name: Callable[[ModelDeployment, bytes], bytes]
) -> None:
    model = holding_model()
    entry = stage(model)
    order = model.cancel(name(model, entry))
    model.restart()
    model.finish()
    assert model.state(entry) is State.CANCELLED
    assert model.outcomes(order) == [Outcome.CANCEL_APPLIED]


def test_a_cancel_in_the_batch_of_its_target(model: ModelDeployment) -> None:
    entry = model.add(message_id=TARGET_ID)
    order = model.add(None, kind=b"cancel", cancels=TARGET_ID)
    by_id = model.add()
    second = model.add(None, kind=b"cancel", cancels=unpack_id(by_id))
    model.read()
    model.tick()
    assert model.state(entry) is State.REPLYING
    assert not model.runner.events, "none of them was handed over"
    model.finish()
    assert model.outcomes(order) == model.outcomes(second) == [Outcome.CANCEL_APPLIED]
    assert model.state(entry) is model.state(by_id) is State.CANCELLED


def test_a_cancel_of_a_parked_target_in_the_same_batch() -> None:
    model = ModelDeployment(channel_backlog_max=1)
    stages.other(model)
    entry = model.add(channel=CHANNEL, message_id=TARGET_ID)
    order = model.add(None, kind=b"cancel", cancels=TARGET_ID)
    model.read()
    model.tick()
    model.finish()
    assert model.state(entry) is State.CANCELLED
    assert model.outcomes(order) == [Outcome.CANCEL_APPLIED]


@pytest.mark.parametrize(
    "name",
    [None, b"", b"nothing", b"77-0", b"77-", b"-0", b"1-0-0", b"%d-0" % 2**64, b"scout.a2a.1.77-0",
     b"scout.a2a.x.1-0", "\u0661-0".encode(), b"1_0-0", b"+1-0", b"9" * 60],
    ids=repr,
)  # fmt: skip
def test_nothing_to_cancel(model: ModelDeployment, name: bytes | None) -> None:
    entry = model.deliver()
    order = model.deliver(None, kind=b"cancel", cancels=name)
    assert model.state(entry) is State.DISPATCHED
    model.finish()
    assert model.outcomes(order) == [Outcome.CANCEL_UNKNOWN]
    assert model.outcomes(entry) == [Outcome.COMPLETED]


def test_a_cancel_of_itself_or_of_a_cancel(model: ModelDeployment) -> None:
    itself = model.deliver(None, kind=b"cancel", cancels=b"1-0")
    by_message = model.deliver(None, kind=b"cancel", cancels=b"me", message_id=b"me")
    of_cancel = model.deliver(None, kind=b"cancel", cancels=unpack_id(itself))
    model.finish()
    for order in (itself, by_message, of_cancel):
        assert model.outcomes(order) == [Outcome.CANCEL_UNKNOWN]


def test_a_cancel_of_a_cancel_that_waits(model: ModelDeployment) -> None:
    entry = stages.running(model)
    first = model.cancel(TARGET_ID)
    second = model.cancel(unpack_id(first))
    model.finish()
    assert model.outcomes(first) == [Outcome.CANCEL_APPLIED]
    assert model.outcomes(second) == [Outcome.CANCEL_UNKNOWN]
    assert model.state(entry) is State.CANCELLED


def test_two_cancels_of_one_run(model: ModelDeployment) -> None:
    stages.running(model)
    orders = [model.cancel(TARGET_ID) for _ in range(2)]
    model.finish()
    for order in orders:
        assert model.outcomes(order) == [Outcome.CANCEL_APPLIED]


def test_the_agent_was_faster_than_the_kill(model: ModelDeployment) -> None:
    entry = stages.running(model)
    order = model.cancel(TARGET_ID)
    model.end_run(entry, "completed", b"done after all")
    model.finish()
    assert model.answers(entry) == [(Outcome.COMPLETED, "done after all")]
    assert model.outcomes(order) == [Outcome.CANCEL_TOO_LATE]


def test_the_runner_refuses_what_was_cancelled(model: ModelDeployment) -> None:
    model.runner.refusing = "no_such_program"
    entry = stages.dispatched(model)
    order = model.cancel(TARGET_ID)
    model.finish()
    assert model.outcomes(entry) == [Outcome.START_FAILED]
    assert model.outcomes(order) == [Outcome.CANCEL_TOO_LATE]


@pytest.mark.parametrize("stage", RUNNING, ids=named)
@pytest.mark.parametrize("dead", [True, False])
def test_the_runner_is_lost_with_the_kill(stage: Stage, *, dead: bool) -> None:
    model = ModelDeployment(on_interrupt="resume")
    entry = stage(model)
    model.lose_runner(dead=dead)
    order = model.cancel(TARGET_ID)
    model.connect_runner()
    model.talk()
    model.finish()
    assert model.state(entry) is State.CANCELLED
    assert model.outcomes(order) == [Outcome.CANCEL_APPLIED]
    assert model.runner.went[model.turn(entry).id] == (stage is stages.running)


def test_a_cancel_waits_for_the_killed_run_and_holds_its_channel(model: ModelDeployment) -> None:
    entry = stages.running(model)
    behind = stages.other(model)
    model.cancel(TARGET_ID)
    assert model.state(behind) is State.RECEIVED
    model.end_run(entry, "killed", b"")
    assert model.state(entry) is State.REPLYING
    assert model.state(behind) is State.DISPATCHED
    model.finish()


def test_the_newest_message_of_an_id_is_meant(model: ModelDeployment) -> None:
    older = model.deliver(b"one", channel=CHANNEL, message_id=TARGET_ID)
    newer = model.deliver(b"two", channel=CHANNEL, message_id=TARGET_ID)
    model.cancel(TARGET_ID)
    model.finish()
    assert model.state(older) is State.DONE
    assert model.state(newer) is State.CANCELLED


def test_a_cancel_that_carries_the_id_it_cancels_survives_a_crash(model: ModelDeployment) -> None:
    entry = stages.running(model)
    order = model.cancel(TARGET_ID, message_id=TARGET_ID)
    model.restart()
    model.finish()
    assert model.state(entry) is State.CANCELLED
    assert model.outcomes(order) == [Outcome.CANCEL_APPLIED]


def test_a_turn_id_means_its_own_epoch(model: ModelDeployment) -> None:
    former = stages.running(model)
    turn_id = model.turn(former).id
    model.empty_redis()
    model.attach()
    model.tick()
    fresh = model.deliver(channel=b"blue")
    assert fresh == former, "the same entry id in a new stream"
    order = model.cancel(turn_id.encode())
    model.finish()
    by_incarnation = {turn.incarnation: turn.state for turn in model.turns() if turn.entry == fresh}
    assert by_incarnation == {1: State.CANCELLED, 2: State.DONE}
    assert model.outcomes(order) == [Outcome.CANCEL_APPLIED]


@pytest.mark.parametrize("prefix", [b"other.a2a.1.", b"scout.b2b.1."])
def test_a_turn_id_of_another_source_names_no_turn_here(prefix: bytes) -> None:
    model = ModelDeployment()
    entry = stages.dispatched(model)
    order = model.cancel(prefix + unpack_id(entry))
    model.finish()
    assert model.outcomes(order) == [Outcome.CANCEL_UNKNOWN]
    assert model.outcomes(entry) == [Outcome.COMPLETED]


def test_a_cancel_by_entry_id_means_the_stream_it_came_from_even_after_a_crash() -> None:
    model = ModelDeployment()
    former = stages.running(model)
    order = model.cancel(unpack_id(former))
    model.empty_redis()
    model.attach()
    model.tick()
    assert model.deliver(channel=b"blue") == former
    model.restart()
    model.talk()
    model.finish()
    states = {(turn.incarnation, turn.entry): turn.state for turn in model.turns()}
    assert states[1, former] is State.CANCELLED
    assert states[2, former] is State.DONE
    assert model.turn(order).outcome is Outcome.CANCEL_APPLIED


def test_a_later_message_of_the_id_is_not_what_a_waiting_cancel_meant() -> None:
    model = ModelDeployment()
    entry = stages.running(model)
    model.cancel(TARGET_ID)
    later = model.deliver(b"other words", channel=b"blue", message_id=TARGET_ID)
    model.restart()
    model.talk()
    model.finish()
    assert model.state(entry) is State.CANCELLED
    assert model.state(later) is State.DONE


def test_two_cancels_that_carry_the_id_they_cancel(model: ModelDeployment) -> None:
    entry = stages.running(model)
    first = model.cancel(TARGET_ID, message_id=TARGET_ID)
    second = model.cancel(TARGET_ID, message_id=TARGET_ID, sender=b"ann")
    model.finish()
    assert model.outcomes(first) == model.outcomes(second) == [Outcome.CANCEL_APPLIED]
    assert model.state(entry) is State.CANCELLED


def test_an_epoch_that_no_ledger_can_hold(model: ModelDeployment) -> None:
    order = model.cancel(b"scout.a2a.%d.1-0" % 2**70)
    model.finish()
    assert model.outcomes(order) == [Outcome.CANCEL_UNKNOWN]


def test_a_message_id_that_looks_like_a_turn_id_of_elsewhere(model: ModelDeployment) -> None:
    entry = model.deliver(message_id=b"other.a2a.1.5-0")
    order = model.cancel(b"other.a2a.1.5-0")
    model.finish()
    assert model.outcomes(order) == [Outcome.CANCEL_APPLIED]
    assert model.state(entry) is State.CANCELLED


# ------------------------------------------------------------------------------- by an operator


def operator_cancels(model: ModelDeployment, entry: bytes) -> list[UsageError]:
    """The operator's command, as a tick runs it; what it refused with."""
    driver, turn, refused = model.driver, model.turn(entry), list[UsageError]()

    def event() -> None:
        try:
            found = driver.intake.load_turn(turn.incarnation, entry, driver.ledger)
            driver.machine.cancel_by_operator(found)
        except UsageError as error:
            refused.append(error)

    model.post(event)
    model.tick()
    return refused


@both_acks
@pytest.mark.parametrize("stage", IN_TIME, ids=named)
def test_an_operator_cancels_in_time(stage: Stage, ack: str) -> None:
    model = holding_model(ack)
    entry = stage(model)
    assert operator_cancels(model, entry) == []
    if stage in RUNNING:
        assert model.state(entry) is State.DISPATCHED, "not before its run is over"
    model.quiesce()
    assert model.state(entry) is State.CANCELLED
    assert model.outcomes(entry)[-1] == Outcome.CANCELLED
    model.finish()


@pytest.mark.parametrize("stage", TOO_LATE, ids=named)
def test_an_operator_cancels_too_late(stage: Stage) -> None:
    model = holding_model()
    entry = stage(model)
    before = model.turn(entry)
    state, outcome, generation = before.state, before.outcome, before.generation
    assert operator_cancels(model, entry) == []
    after = model.turn(entry)
    assert (after.generation, after.outcome) == (generation, outcome)
    assert state is State.REPLYING or after.state is state
    model.finish()


def test_an_operator_cannot_cancel_a_cancellation_or_what_is_not_there() -> None:
    model = holding_model()
    order = model.cancel(TARGET_ID)
    (refused,) = operator_cancels(model, order)
    assert "itself a request to cancel" in refused.message
    with pytest.raises(UsageError, match="no such turn"):
        model.driver.intake.load_turn(1, b"\xff" * 16, model.driver.ledger)
    model.finish()
