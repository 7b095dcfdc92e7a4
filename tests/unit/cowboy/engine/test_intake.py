"""Intake classifies entries as turns, duplicates, conflicts, empty, lost or redelivered."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from corral.cowboy.domain import Ack, Entry, Outcome, State, unpack_id
from tests import suites
from tests.unit.cowboy.engine import stages
from tests.unit.cowboy.engine.deployment import ModelDeployment
from tests.unit.cowboy.engine.samples import CONTENT_MAX_BYTES, METADATA_MAX_BYTES, entry_id
from tests.unit.cowboy.engine.stages import STAGES, Stage, holding_model

WORDS: dict[str, bytes | None] = {"content": b"words", "message_id": b"m", "channel": b"red"}

both_acks = pytest.mark.parametrize("ack", ["dispatch", "reply"])


def entries_with_turns(model: ModelDeployment) -> list[bytes]:
    return [turn.entry for turn in model.turns()]


# ---------------------------------------------------------------- the same again


@both_acks
def test_the_same_message_again_starts_nothing(ack: str) -> None:
    model = ModelDeployment(ack=ack)
    first = model.deliver(**WORDS)
    second = model.deliver(**WORDS)
    model.settle_all()
    assert second not in model.redis.pending
    model.finish()
    third = model.deliver(**WORDS)
    model.settle_all()
    model.finish()
    assert entries_with_turns(model) == [first]
    assert [note.entry for note in model.notes("duplicate")] == [
        unpack_id(third).decode(),
        unpack_id(second).decode(),
    ]
    assert model.redis.pending == set()
    assert model.driver.intake.watermark == third


def test_the_same_message_in_one_batch(model: ModelDeployment) -> None:
    entries = [model.add(**WORDS) for _ in range(3)]
    model.read()
    model.tick()
    model.settle_all()
    model.finish()
    assert entries_with_turns(model) == entries[:1]
    assert len(model.notes("duplicate")) == 2


def test_a_reused_id_with_other_content_is_an_anomaly_and_starts_a_turn() -> None:
    model = ModelDeployment()
    first = model.deliver(**WORDS)
    second = model.deliver(**(WORDS | {"content": b"other"}))
    model.finish()
    assert model.outcomes(first) == model.outcomes(second) == [Outcome.COMPLETED]
    assert [note.entry for note in model.notes("conflict")] == [unpack_id(second).decode()]
    assert not model.notes("duplicate")


def test_duplicates_and_conflicts_mixed_in_one_batch(model: ModelDeployment) -> None:
    other = WORDS | {"content": b"other"}
    first, _, second, _ = (model.add(**words) for words in (WORDS, WORDS, other, other))
    model.read()
    model.tick()
    model.settle_all()
    model.finish()
    assert entries_with_turns(model) == [first, second]
    assert len(model.notes("duplicate")) == 2
    assert len(model.notes("conflict")) == 1


def test_messages_without_an_id_are_never_duplicates(model: ModelDeployment) -> None:
    words = WORDS | {"message_id": None}
    entries = [model.deliver(**words), model.deliver(**words), model.deliver(**words)]
    assert entries_with_turns(model) == entries
    model.finish()


def test_a_refused_message_again_is_a_duplicate_too(model: ModelDeployment) -> None:
    large = WORDS | {"content": b"x" * (CONTENT_MAX_BYTES + 1)}
    first, second = model.deliver(**large), model.deliver(**large)
    model.finish()
    assert model.outcomes(first) == [Outcome.CONTENT_TOO_LARGE]
    assert model.outcomes(second) == []


def test_duplicates_are_known_after_a_restart_and_after_redis_was_emptied() -> None:
    model = ModelDeployment()
    model.deliver(**WORDS)
    model.finish()
    model.restart()
    model.deliver(**WORDS)
    model.settle_all()
    model.empty_redis()
    model.restart()
    model.deliver(**WORDS)
    model.settle_all()
    model.finish()
    assert len(model.turns()) == 1
    assert len(model.notes("duplicate")) == 2


# ---------------------------------------------------------------- what cannot be used


@pytest.mark.parametrize(
    ("fields", "outcome"),
    [
        ({"content": b"x" * (CONTENT_MAX_BYTES + 1)}, Outcome.CONTENT_TOO_LARGE),
        ({"content": b"x", "thread": b"t" * (METADATA_MAX_BYTES + 1)}, Outcome.METADATA_INVALID),
        ({"content": b"x", "channel": b"\xff"}, Outcome.METADATA_INVALID),
        ({"content": b"x", "kind": b"odd"}, Outcome.KIND_UNKNOWN),
    ],
)
@both_acks
def test_a_refused_entry_gets_a_notice_and_disturbs_no_other(
    fields: dict[str, bytes | None], outcome: Outcome, ack: str
) -> None:
    model = ModelDeployment(ack=ack)
    bad, good = model.add(**fields), model.add()
    model.read()
    model.tick()
    assert model.state(good) is State.DISPATCHED
    turn = model.turn(bad)
    assert (turn.state, turn.outcome, turn.content) == (State.REPLYING, outcome, None)
    model.finish()
    assert model.outcomes(bad) == [outcome]
    assert model.runner.went[turn.id] == 0


@both_acks
def test_an_empty_entry_is_acknowledged_counted_and_not_answered(ack: str) -> None:
    model = ModelDeployment(ack=ack)
    blank, fieldless = model.add(b" \n"), model.add(None)
    model.read()
    model.tick()
    for entry in (blank, fieldless):
        turn = model.turn(entry)
        assert (turn.state, turn.outcome, turn.ack) == (State.EMPTY, Outcome.EMPTY, Ack.UNACKED)
    model.settle_all()
    assert model.redis.pending == set()
    assert len(model.notes("empty")) == 2
    model.finish()
    assert model.outcomes(blank) == []


# ---------------------------------------------------------------- what is gone


@both_acks
def test_an_entry_that_was_trimmed_before_it_was_read_is_acknowledged_and_recorded(
    ack: str,
) -> None:
    model = ModelDeployment(ack=ack)
    entry = model.add()
    model.redis.read(1)
    model.detach()  # the answer was lost, so nobody has seen it
    model.redis.delete(entry)
    model.attach()
    model.tick()
    model.settle_all()
    assert model.redis.pending == set()
    assert [note.entry for note in model.notes("trimmed")] == [unpack_id(entry).decode()]
    assert model.turns() == []
    model.finish()
    assert model.driver.intake.watermark == entry


def test_an_entry_that_the_group_does_not_offer_is_recorded_unless_it_was_taken() -> None:
    model = ModelDeployment()
    intake, ledger = model.driver.intake, model.driver.ledger
    taken, other = model.deliver(), model.add()
    model.post(lambda: intake.note_skipped_entry(taken, ledger))
    model.post(lambda: intake.note_skipped_entry(other, ledger))
    model.tick()
    assert [note.entry for note in model.notes("passed_over")] == [unpack_id(other).decode()]


def test_an_entry_that_redis_took_off_the_list_itself(model: ModelDeployment) -> None:
    entry = model.add()
    model.redis.read(1)
    model.redis.delete(entry)
    model.reclaim()
    model.tick()
    assert [note.kind for note in model.notes("deleted")] == ["deleted"]
    assert not model.driver.outgoing.packets, "there is nothing to acknowledge"
    model.finish()


@pytest.mark.parametrize(
    "stage", suites.sample_cases(list(STAGES), every=3), ids=lambda stage: stage.__name__
)
@both_acks
def test_a_deleted_entry_ends_as_any_other(stage: Stage, ack: str) -> None:
    model = holding_model(ack)
    entry = stage(model)
    model.redis.delete(entry)
    model.reclaim()
    model.tick()
    model.finish()
    lost = stage is stages.parked
    assert (model.turn(entry).outcome is Outcome.PAYLOAD_LOST) == lost
    assert not model.notes("ack_short")


# ---------------------------------------------------------------- offered again


@pytest.mark.parametrize("stage", list(STAGES), ids=lambda stage: stage.__name__)
@both_acks
def test_an_entry_that_is_offered_again_is_not_started_again(stage: Stage, ack: str) -> None:
    model = holding_model(ack)
    entry = stage(model)
    before = model.turn(entry)
    fields = model.redis.log[entry]
    intake, ledger = model.driver.intake, model.driver.ledger
    for _ in range(2):
        model.post(lambda: intake.ingest([Entry(entry, fields), Entry(entry, fields)], ledger))
        model.tick()
        assert model.turn(entry).generation == before.generation
    model.finish()
    assert model.runner.went[before.id] <= 1 + model.checks.releases[before.id]


@both_acks
def test_a_waiting_turn_stays_pending(ack: str) -> None:
    model = ModelDeployment(ack=ack)
    entry = stages.queued(model)
    model.reclaim()
    model.tick()
    model.settle_all()
    assert entry in model.redis.pending
    model.finish()


def test_an_entry_offered_twice_at_its_first_time(model: ModelDeployment) -> None:
    entry = model.add()
    (item,) = model.redis.read(1)
    intake, ledger = model.driver.intake, model.driver.ledger
    model.post(lambda: intake.ingest([item, item], ledger))
    model.post(lambda: intake.ingest([item], ledger))
    model.tick()
    assert entries_with_turns(model) == [entry]
    model.finish()
    assert model.outcomes(entry) == [Outcome.COMPLETED]


def test_below_the_watermark_nothing_starts_whatever_recreated_the_group() -> None:
    model = ModelDeployment()
    entries = [model.deliver(), model.deliver()]
    model.quiesce()
    assert model.driver.intake.watermark == entries[-1]
    model.conn.execute("DELETE FROM turns")  # their tombstones are purged
    model.checks.rows.clear()
    intake, ledger = model.driver.intake, model.driver.ledger
    again = [Entry(entry, {b"content": b"x"}) for entry in entries]
    model.post(lambda: intake.ingest(again, ledger))
    model.tick()
    assert model.turns() == []
    model.driver.ledger.bind(model.conn)
    assert model.driver.ledger.read_tallies()["below_watermark"] == 2
    (packet,) = model.driver.outgoing.packets
    assert packet.work.acks == [b"1-0", b"2-0"]


def test_the_watermark_waits_for_the_drain(model: ModelDeployment) -> None:
    first = stages.replying(model)
    model.settle_all()
    assert model.driver.intake.watermark == first
    second = model.add()
    model.redis.read(1)
    model.detach()
    model.tick()
    assert model.driver.intake.watermark == first
    model.attach(page=1)
    model.tick()
    assert model.state(second) is State.DISPATCHED
    model.finish()
    assert model.driver.intake.watermark == second


def test_the_watermark_stops_below_the_first_open_turn() -> None:
    model = ModelDeployment(turns_concurrent_max=3)
    entries = [model.deliver(channel=b"c%d" % number) for number in range(3)]
    model.talk()
    model.settle_all()
    for entry in (entries[2], entries[1]):
        model.end_run(entry)
        model.settle_all()
        assert model.driver.intake.watermark < entries[0]
    model.end_run(entries[0])
    model.settle_all()
    assert model.driver.intake.watermark == entries[2]
    assert model.driver.intake.describe_position() == {"watermark": "3-0", "last_taken": "3-0"}
    model.finish()


# ---------------------------------------------------------------- anything

field_values = st.binary(max_size=METADATA_MAX_BYTES + 2)
field_names = st.sampled_from(
    [b"content", b"kind", b"cancels", b"message_id", b"channel", b"sender", b"thread"]
)


@given(
    st.lists(
        st.dictionaries(
            field_names,
            field_values | st.sampled_from([b"message", b"cancel", b"1-0", b"scout.a2a.1.1-0"]),
            max_size=5,
        ),
        min_size=1,
        max_size=5,
    )
)
def test_no_entry_can_disturb_the_one_after_it(entries: list[dict[bytes, bytes]]) -> None:
    model = ModelDeployment()
    for fields in entries:
        model.redis.add(fields)
    good = model.deliver(b"good", channel=b"a channel of its own")
    assert model.turn(good).content == b"good"
    model.finish()
    model.close()


def test_ids_may_use_all_their_bits(model: ModelDeployment) -> None:
    entry = entry_id(2**64 - 2, 2**64 - 1)
    intake, ledger = model.driver.intake, model.driver.ledger
    model.redis.log[entry] = model.redis.entries[entry] = {b"content": b"x"}
    model.redis.pending.add(entry)
    model.redis.read_up_to = entry
    model.post(lambda: intake.ingest([Entry(entry, {b"content": b"x"})], ledger))
    model.tick()
    model.finish()
    assert model.turn(entry).id == f"scout.a2a.1.{2**64 - 2}-{2**64 - 1}"
    assert model.driver.intake.watermark == entry
