"""Acknowledgements: timing, rejection, retry, expiry, repetition and short counts."""

import pytest

from corral.cowboy.domain import Ack, Outcome, State
from corral.cowboy.engine.open_turns import FORGOTTEN_RETRY_MS, RETRY_MS, retry_delay_ms
from corral.cowboy.streams.connection import NotNow
from corral.cowboy.streams.consumer import SETTLE_MAX
from tests.unit.cowboy.engine import stages
from tests.unit.cowboy.engine.deployment import ModelDeployment
from tests.unit.cowboy.engine.model_redis import Faults

NOT_NOW = Faults(ack=NotNow("LOADING"), own_ack=NotNow("LOADING"))


def test_dispatch_acknowledges_with_the_hand_over(model: ModelDeployment) -> None:
    entry = stages.dispatched(model)
    turn = model.turn(entry)
    assert (turn.ack, turn.ack_attempts) == (Ack.UNACKED, 1), "the attempt is committed first"
    model.settle_all()
    assert model.turn(entry).ack is Ack.ACKED
    assert model.redis.pending == set()
    assert model.state(entry) is State.DISPATCHED
    model.finish()


def test_an_acknowledgement_shares_a_packet_with_its_reply() -> None:
    model = ModelDeployment(runner="echo")
    model.settle_all()
    for _ in range(SETTLE_MAX + 1):
        model.add()
    model.read()
    model.tick()
    packets = model.driver.outgoing.packets
    assert len(packets) == 2
    for packet in packets:
        assert packet.acks == [turn for turn, _, _ in packet.effects]
        assert len(packet.work.acks) <= SETTLE_MAX
    model.settle_all()
    assert model.redis.pending == set()


def test_dispatch_leaves_pending_what_only_waits(model: ModelDeployment) -> None:
    entry = stages.queued(model)
    model.settle_all()
    assert model.redis.pending == {entry}
    assert model.turn(entry).ack_attempts == 0
    model.finish()


def test_reply_acknowledges_with_the_answer_and_in_its_script() -> None:
    model = ModelDeployment(ack="reply")
    entry = stages.replying(model)
    model.settle_all()
    assert not model.notes("ack_short")
    turn = model.turn(entry)
    assert (turn.state, turn.ack, turn.ack_attempts) == (State.DONE, Ack.ACKED, 0)
    assert model.redis.pending == set()
    model.finish()


@pytest.mark.parametrize("stage", [stages.dispatched, stages.running, stages.replying, stages.held])
def test_reply_leaves_pending_what_has_no_answer(stage: stages.Stage) -> None:
    model = stages.holding_model("reply")
    entry = stage(model)
    model.reclaim()
    model.tick()
    if stage is not stages.replying:
        model.settle_all()
    assert entry in model.redis.pending
    assert model.turn(entry).ack_attempts == 0
    model.finish()


@pytest.mark.parametrize("ack", ["dispatch", "reply"])
def test_entries_without_a_turn_and_empty_ones_are_acknowledged_at_once(ack: str) -> None:
    model = ModelDeployment(ack=ack)
    first = model.deliver(message_id=b"m")
    second = model.deliver(message_id=b"m")
    blank = model.deliver(b"")
    model.settle_all()
    assert model.redis.pending == ({first} if ack == "reply" else set())
    assert model.turn(blank).closed
    assert second not in {turn.entry for turn in model.turns()}
    model.finish()


def test_a_refused_acknowledgement_is_tried_again_later() -> None:
    model = ModelDeployment(ack_attempts_max=3)
    entry = stages.dispatched(model)
    model.settle_all(stages.ACK_REFUSED)
    assert model.turn(entry).ack_attempts == 2
    model.tick()
    assert not model.driver.outgoing.packets, "not before its time"
    model.later(retry_delay_ms(2))
    model.tick()
    model.settle_all()
    assert model.turn(entry).ack is Ack.ACKED
    assert not model.notes("ack_forgotten")
    model.finish()


@pytest.mark.parametrize("most", [1, 3])
def test_acknowledgements_are_forgotten_at_their_limit_and_not_before(most: int) -> None:
    model = ModelDeployment(ack_attempts_max=most)
    entry = stages.dispatched(model)
    for attempt in range(1, most + 1):
        assert (model.turn(entry).ack, model.turn(entry).ack_attempts) == (Ack.UNACKED, attempt)
        model.settle_all(stages.ACK_REFUSED)
        model.later(RETRY_MS[-1])
        model.tick()
    assert model.turn(entry).ack is Ack.FORGOTTEN
    assert model.turn(entry).ack_attempts == most
    assert not model.driver.outgoing.packets
    assert len(model.notes("ack_forgotten")) == 1
    model.finish()


@pytest.mark.parametrize("policy", ["dispatch", "reply"])
def test_a_deferred_ack_is_retried_on_redelivery(policy: str) -> None:
    model = ModelDeployment(ack_attempts_max=1, ack=policy)
    entry = stages.replying(model)
    model.settle_all(stages.ACK_REFUSED)
    assert (model.state(entry), model.turn(entry).ack) == (State.DONE, Ack.FORGOTTEN)
    assert model.driver.intake.watermark < entry
    model.reclaim()
    model.tick()
    model.settle_all()
    assert model.turn(entry).closed
    assert model.driver.intake.watermark == entry
    assert model.outcomes(entry) == [Outcome.COMPLETED]
    model.finish()


def test_a_deferred_ack_may_be_refused_again() -> None:
    model = ModelDeployment(ack_attempts_max=1)
    entry = stages.forgotten(model)
    model.reclaim()
    model.tick()
    model.settle_all(stages.ACK_REFUSED)
    assert model.turn(entry).ack is Ack.FORGOTTEN
    model.finish()


def test_a_done_turn_with_a_deferred_ack_closes() -> None:
    model = ModelDeployment(ack_attempts_max=1)
    entry = stages.replying(model)
    model.lose_answer()  # the XACK of this packet was done
    assert model.redis.pending == set()
    model.attach()
    model.tick()
    model.settle_all(stages.ACK_REFUSED)
    assert model.turn(entry).ack is Ack.FORGOTTEN
    model.detach()
    model.attach()  # Redis offers nothing again: it is not pending
    model.tick()
    model.settle_all()
    assert model.turn(entry).closed
    assert model.driver.intake.watermark == entry
    model.finish()


@pytest.mark.parametrize("policy", ["dispatch", "reply"])
@pytest.mark.parametrize("restart", [False, True])
def test_a_lost_response_and_refused_retries_do_not_block_trimming(policy, restart):
    model = ModelDeployment(ack_attempts_max=1, ack=policy)
    entry = stages.replying(model)
    model.lose_answer()
    assert model.redis.pending == set(), "the XACK succeeded, so nothing is redelivered"
    (model.restart if restart else model.attach)()
    for faults in (stages.ACK_REFUSED, stages.ACK_REFUSED, NOT_NOW):
        model.tick()
        model.settle_all(faults)
        assert model.turn(entry).ack is Ack.FORGOTTEN
        assert model.driver.machine.turns.next_due_ms() is not None
        model.later(FORGOTTEN_RETRY_MS)
    model.tick()  # on the same connection
    model.settle_all()
    assert model.turn(entry).closed
    assert len(model.notes("ack_forgotten")) == 1
    model.trim()
    assert not model.redis.entries
    model.finish()


def test_a_deleted_entry_with_a_deferred_ack_closes() -> None:
    model = ModelDeployment(ack_attempts_max=1)
    entry = stages.forgotten(model)
    assert model.turn(entry).ack is Ack.FORGOTTEN
    model.redis.delete(entry)
    model.reclaim()  # Redis takes it off the pending list by itself, and says so once
    model.tick()
    assert model.turn(entry).closed
    assert model.driver.intake.watermark == entry
    model.finish()


def test_a_deferred_ack_is_redelivered_while_the_reply_is_in_flight() -> None:
    model = ModelDeployment(ack_attempts_max=1)
    entry = stages.running(model)
    model.settle_all(stages.ACK_REFUSED)
    assert model.turn(entry).ack is Ack.FORGOTTEN
    model.end_run(entry)
    answer = model.driver.outgoing.packets[0]
    model.reclaim()
    model.tick()
    assert model.turn(entry).ack is Ack.UNACKED
    assert model.driver.outgoing.packets[0] is answer
    model.settle_all()
    assert model.turn(entry).closed, "and not only when it is offered once more"
    model.finish()


def test_an_unreachable_or_busy_redis_spends_no_attempt() -> None:
    model = ModelDeployment(ack_attempts_max=1)
    entry = stages.dispatched(model)
    model.settle_all(NOT_NOW)
    model.later(500)
    model.tick()
    model.settle_all(NOT_NOW)
    model.detach()
    model.attach()
    model.tick()
    assert (model.turn(entry).ack, model.turn(entry).ack_attempts) == (Ack.UNACKED, 1)
    model.settle_all()
    assert model.turn(entry).ack is Ack.ACKED
    model.finish()


def test_a_zero_count_on_the_first_ack_is_an_anomaly(model: ModelDeployment) -> None:
    entry = stages.dispatched(model)
    model.redis.pending.clear()  # as with the wrong group
    model.settle_all()
    assert model.turn(entry).ack is Ack.ACKED
    assert [note.detail for note in model.notes("ack_short")] == ["0 of 1"]


def test_a_count_below_a_whole_batch() -> None:
    model = ModelDeployment(turns_concurrent_max=3)
    entries = [model.add(channel=b"c%d" % number) for number in range(3)]
    model.read()
    model.tick()
    model.redis.pending.discard(entries[1])
    model.settle_all()
    assert [note.detail for note in model.notes("ack_short")] == ["2 of 3"]
    model.finish()


@pytest.mark.parametrize("crash", [True, False])
def test_a_repeated_acknowledgement_may_well_be_zero(
    model: ModelDeployment, *, crash: bool
) -> None:
    entry = stages.dispatched(model)
    model.lose_answer()
    assert model.redis.pending == set()
    if crash:
        model.restart()
    else:
        model.attach()
        model.tick()
    model.settle_all()
    assert model.turn(entry).ack is Ack.ACKED
    assert not model.notes("ack_short"), "its first attempt had been done"
    model.finish()


def test_an_unsent_ack_is_not_a_repeat(model: ModelDeployment) -> None:
    model.detach()
    model.attach()
    model.tick()
    stages.dispatched(model)
    model.redis.pending.clear()
    model.settle_all()
    assert len(model.notes("ack_short")) == 1


@pytest.mark.parametrize("stage", [stages.dispatched, stages.unacknowledged])
def test_a_deleted_entry_makes_no_short_count(model: ModelDeployment, stage: stages.Stage) -> None:
    entry = stage(model)
    model.redis.delete(entry)
    model.reclaim()
    model.tick()
    model.later(60_000)
    model.tick()
    model.settle_all()
    assert model.turn(entry).ack is Ack.ACKED
    assert not model.notes("ack_short")
    model.finish()


def test_an_entry_that_is_offered_again_is_acknowledged_again_and_never_started_again() -> None:
    model = ModelDeployment()
    entry = stages.running(model)
    model.reclaim()
    model.tick()
    model.settle_all()
    model.end_run(entry)
    model.settle_all()
    assert model.turn(entry).attempt == 1
    assert model.runner.went[model.turn(entry).id] == 1
    assert model.outcomes(entry) == [Outcome.COMPLETED]
    model.finish()


def test_the_delays_grow_to_a_limit() -> None:
    delays = [retry_delay_ms(attempts) for attempts in range(12)]
    assert delays == sorted(delays)
    assert delays[0] == delays[1] == RETRY_MS[0]
    assert delays[-1] == RETRY_MS[-1]
