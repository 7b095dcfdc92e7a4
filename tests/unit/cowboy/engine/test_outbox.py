"""Replies reach the outbox once, or are rejected, abandoned, undelivered or superseded."""

import pytest

from corral.cowboy.domain import METADATA_FIELDS, NOTICES, Outcome, Slot, State, unpack_id
from corral.cowboy.engine.outgoing import NOT_NOW_RETRY_MS
from corral.cowboy.streams.connection import Full, NotNow, Refused
from tests.unit.cowboy.engine import stages
from tests.unit.cowboy.engine.deployment import ModelDeployment
from tests.unit.cowboy.engine.model_redis import NO_FAULTS, Faults

REFUSED = Refused("NOPERM")
OUTBOX = Faults(outbox=REFUSED)
DEAD = Faults(dead=REFUSED)
BOTH = Faults(outbox=REFUSED, dead=REFUSED)
RETRIES_MS = 30_000
BINDING = {name: b"the %s" % name.encode() for name in METADATA_FIELDS}

both_acks = pytest.mark.parametrize("ack", ["dispatch", "reply"])


def again(model: ModelDeployment, faults: Faults, times: int = 1) -> None:
    """So many attempts, each when it is due."""
    for _ in range(times):
        model.later(RETRIES_MS)
        model.tick()
        model.settle_round(faults)


def answered_and_refused(model: ModelDeployment, times: int) -> bytes:
    """A turn whose outbox entry was refused so many times."""
    entry = model.deliver(b"question", message_id=b"m", sender=b"ann")
    model.talk()
    model.end_run(entry, reply=b"the answer")
    model.settle_round(OUTBOX)
    again(model, OUTBOX, times - 1)
    return entry


@both_acks
def test_an_answer_carries_its_routing_fields_and_is_added_once(ack: str) -> None:
    model = ModelDeployment(ack=ack)
    entry = model.deliver(b"question", **BINDING, resubmit_of=b"1-0")
    model.talk()
    model.end_run(entry, reply=b"the answer")
    model.settle_all()
    (added,) = model.redis.outbox
    assert added.fields == BINDING | {
        "content": b"the answer",
        "in_reply_to": unpack_id(entry),
        "turn_id": model.turn(entry).id.encode(),
        "outcome": b"completed",
        "slot": b"reply",
    }
    assert not model.redis.markers, "forgotten once its id is committed"
    turn = model.turn(entry)
    assert (turn.outbox_id, turn.terminal_at_ms) == (added.id, model.clock.wall_ms())
    model.finish()


def test_a_notice_is_marked_and_echoes_only_the_given_fields(model: ModelDeployment) -> None:
    entry = model.deliver(b"x", kind=b"odd", sender=b"ann")
    model.settle_all()
    (added,) = model.redis.outbox
    assert set(added.fields) == {
        "content", "in_reply_to", "turn_id", "outcome", "slot", "sender"
    }  # fmt: skip
    assert (added["slot"], added["outcome"]) == (Slot.NOTICE, Outcome.KIND_UNKNOWN)
    assert added["content"] == NOTICES[Outcome.KIND_UNKNOWN]
    assert model.turn(entry).closed


@both_acks
def test_a_lost_response_is_retried_and_adds_one_entry(ack: str) -> None:
    model = ModelDeployment(ack=ack)
    entry = stages.replying(model)
    model.lose_answer()
    assert model.outcomes(entry) == [Outcome.COMPLETED]
    assert model.state(entry) is State.REPLYING
    model.restart()
    model.settle_all()
    assert model.turn(entry).closed
    model.finish()
    assert model.outcomes(entry) == [Outcome.COMPLETED]


def test_a_crash_after_the_answer_was_recorded_leaves_a_deduplication_key_that_is_swept() -> None:
    model = ModelDeployment()
    entry = stages.replying(model)
    while model.driver.outgoing.packets:
        model.settle()
    model.tick(die=True)
    assert model.state(entry) is State.DONE
    assert model.redis.markers
    model.restart()
    model.settle_all()
    assert not model.redis.markers
    model.finish()


def test_a_deduplication_key_of_an_answer_that_is_not_recorded_is_not_swept() -> None:
    model = ModelDeployment()
    entry = stages.replying(model)
    model.lose_answer()
    model.attach()
    model.driver.commit()
    model.driver.follow_up(lambda _: None)
    packet = model.driver.outgoing.packets[0]
    assert not packet.work.markers
    model.settle_all()
    assert model.outcomes(entry) == [Outcome.COMPLETED]
    model.finish()


@pytest.mark.parametrize("fault", [Full("OOM"), NotNow("LOADING")])
def test_a_full_or_busy_redis_spends_no_attempt(fault: NotNow) -> None:
    model = ModelDeployment(outbox_attempts_max=1)
    entry = stages.replying(model)
    model.refuse(fault)
    assert model.driver.outgoing.packets, "the packet is kept"
    for _ in range(3):
        model.settle_all(Faults(outbox=fault))
        assert model.turn(entry).effect_attempts == 0
        model.later(NOT_NOW_RETRY_MS - 1)
        model.tick()
        assert not model.driver.outgoing.packets
        model.later(1)
        model.tick()
    model.settle_all()
    assert model.outcomes(entry) == [Outcome.COMPLETED]
    model.finish()


def test_a_script_that_is_refused_as_a_whole_spends_an_attempt() -> None:
    model = ModelDeployment(outbox_attempts_max=2)
    entry = stages.running(model)
    model.settle_all()
    model.end_run(entry)
    model.refuse(REFUSED)
    model.tick()
    assert model.turn(entry).effect_attempts == 1
    model.finish()
    assert model.outcomes(entry) == [Outcome.COMPLETED]


def test_refusals_below_their_limit_lose_nothing() -> None:
    model = ModelDeployment(outbox_attempts_max=3)
    entry = answered_and_refused(model, 2)
    turn = model.turn(entry)
    assert (turn.state, turn.intent, turn.effect_attempts) == (State.REPLYING, State.DONE, 2)
    again(model, NO_FAULTS)
    assert model.answers(entry) == [(Outcome.COMPLETED, "the answer")]
    assert not model.redis.dead
    model.finish()


@both_acks
@pytest.mark.parametrize("most", [1, 3])
def test_at_the_limit_the_answer_goes_to_the_dead_letters_and_a_notice_is_tried(
    most: int, ack: str
) -> None:
    model = ModelDeployment(outbox_attempts_max=most, ack=ack)
    entry = answered_and_refused(model, most)
    turn = model.turn(entry)
    assert (turn.state, turn.intent, turn.outcome) == (
        State.REPLYING, State.DEAD, Outcome.OUTBOX_REFUSED,
    )  # fmt: skip
    assert turn.body == b"the answer", "until it is in the dead letters"
    assert len(model.notes("outbox_refused")) == 1
    model.tick()
    again(model, NO_FAULTS)
    assert model.state(entry) is State.DEAD
    assert model.turn(entry).body is None
    assert model.answers(entry) == [(Outcome.OUTBOX_REFUSED, NOTICES[Outcome.OUTBOX_REFUSED])]
    (letter,) = model.redis.dead
    assert (letter["content"], letter["reply"]) == ("question", "the answer")
    assert (letter["turn_id"], letter["entry"]) == (turn.id, "1-0")
    assert (letter["message_id"], letter["sender"]) == ("m", "ann")
    model.finish()


@both_acks
def test_when_even_the_notice_is_refused_the_turn_is_dead_and_that_is_recorded(ack: str) -> None:
    model = ModelDeployment(outbox_attempts_max=2, ack=ack)
    entry = answered_and_refused(model, 2)
    again(model, OUTBOX)
    assert model.turn(entry).dead_id is not None
    assert model.state(entry) is State.REPLYING
    again(model, OUTBOX)
    turn = model.turn(entry)
    assert (turn.state, turn.outbox_id, turn.effect_attempts) == (State.DEAD, None, 2)
    assert [note.entry for note in model.notes("notice_undelivered")] == ["1-0"]
    assert len(model.redis.dead) == 1
    assert model.outcomes(entry) == []
    model.finish()
    assert entry not in model.redis.pending


def test_the_last_copy_of_a_reply_is_never_dropped() -> None:
    model = ModelDeployment(outbox_attempts_max=2)
    entry = answered_and_refused(model, 2)
    again(model, BOTH, 20)
    turn = model.turn(entry)
    assert (turn.state, turn.body) == (State.REPLYING, b"the answer")
    again(model, NO_FAULTS)
    assert model.state(entry) is State.DEAD
    assert [letter["reply"] for letter in model.redis.dead] == ["the answer"]
    model.finish()


def test_a_dead_letter_is_written_once_while_its_notice_is_refused() -> None:
    model = ModelDeployment(outbox_attempts_max=5)
    answered_and_refused(model, 5)
    again(model, OUTBOX, 3)
    again(model, NO_FAULTS)
    assert len(model.redis.dead) == 1
    model.finish()


def test_a_notice_is_told_once_while_its_dead_letter_is_refused() -> None:
    model = ModelDeployment(outbox_attempts_max=2)
    entry = answered_and_refused(model, 2)
    again(model, DEAD, 3)
    assert model.outcomes(entry) == [Outcome.OUTBOX_REFUSED]
    assert model.state(entry) is State.REPLYING
    again(model, NO_FAULTS)
    assert model.outcomes(entry) == [Outcome.OUTBOX_REFUSED]
    assert model.state(entry) is State.DEAD
    model.finish()


def test_attempts_survive_a_crash() -> None:
    model = ModelDeployment(outbox_attempts_max=3)
    entry = answered_and_refused(model, 2)
    model.restart()
    model.settle_all()
    assert model.state(entry) is State.REPLYING, "a reconnection does not hurry it"
    again(model, OUTBOX)
    assert model.turn(entry).outcome is Outcome.OUTBOX_REFUSED
    model.finish()


@pytest.mark.parametrize("crash", [False, True])
def test_answers_that_are_lost_again_and_again_add_nothing_twice(*, crash: bool) -> None:
    model = stages.holding_model()
    abandoned = stages.held(model)
    answered = model.deliver(channel=b"blue")
    model.talk()
    model.abandon(abandoned)
    model.tick()
    model.end_run(answered)
    for _ in range(4):
        model.lose_answer()
        if crash:
            model.crash()
        model.attach()
        model.tick()
    model.finish()
    assert model.outcomes(answered) == [Outcome.COMPLETED]
    assert model.outcomes(abandoned) == [Outcome.HELD, Outcome.ABANDONED]
    assert len(model.redis.dead) == 1


def test_the_deduplication_key_of_an_answer_that_was_refused_since_is_not_swept() -> None:
    model = ModelDeployment(outbox_attempts_max=3)
    entry = stages.running(model)
    model.settle_all()
    model.end_run(entry)
    model.lose_answer()  # it is in the outbox, and nobody here knows
    model.attach()
    model.tick()
    model.refuse(REFUSED)
    model.tick()
    assert model.turn(entry).effect_attempts == 1
    model.restart()
    model.settle_all()
    again(model, NO_FAULTS)
    model.finish()
    assert model.outcomes(entry) == [Outcome.COMPLETED]


def test_a_refusal_of_an_older_effect_changes_nothing() -> None:
    model = ModelDeployment(on_interrupt="hold", outbox_attempts_max=1)
    entry = stages.telling_held(model)
    packet = model.driver.outgoing.packets.popleft()
    model.cancel(stages.TARGET_ID)
    before = model.turn(entry)
    model.driver.outgoing.on_script_refused(packet, REFUSED)
    model.tick()
    turn = model.turn(entry)
    assert (turn.intent, turn.effect_attempts) == (State.CANCELLED, 0)
    assert turn.generation == before.generation
    model.finish()


def test_an_answer_to_an_older_effect_does_not_end_the_newer_one() -> None:
    model = ModelDeployment(on_interrupt="hold")
    entry = stages.telling_held(model)
    packet = model.driver.outgoing.packets[0]
    answer = model.redis.settle(packet.work)
    model.driver.outgoing.dequeue_packet(packet)
    model.cancel(stages.TARGET_ID)
    model.driver.outgoing.on_response(packet, answer)
    model.tick()
    assert (model.state(entry), model.turn(entry).intent) == (State.REPLYING, State.CANCELLED)
    model.finish()
    assert model.outcomes(entry) == [Outcome.HELD, Outcome.CANCELLED]


def test_a_held_notice_that_is_refused_ends_in_the_dead_letters() -> None:
    model = ModelDeployment(on_interrupt="hold", outbox_attempts_max=1)
    entry = stages.telling_held(model)
    model.settle_all(OUTBOX)
    again(model, NO_FAULTS)
    assert model.state(entry) is State.DEAD
    assert model.redis.dead[0]["content"] == "do it"
    model.finish()


def test_terminal_turns_have_no_content(model: ModelDeployment) -> None:
    secret = b"only between us"
    entry = model.deliver(secret)
    model.talk()
    assert model.turn(entry).content == secret
    model.end_run(entry, reply=secret)
    assert model.turn(entry).body == secret
    model.settle_all()
    turn = model.turn(entry)
    assert (turn.content, turn.body) == (None, None)
    model.finish()
