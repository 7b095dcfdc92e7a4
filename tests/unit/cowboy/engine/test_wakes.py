"""State machine behaviour specific to turns that a live session serves."""

import pytest

from corral.cowboy.domain import Outcome, State
from corral.cowboy.engine.machine import REFUSAL_RETRY_MS
from corral.runner.protocol.messages import RunOutcome, RunPhase
from tests.unit.cowboy.engine import stages
from tests.unit.cowboy.engine.deployment import ModelDeployment
from tests.unit.cowboy.engine.stages import die


def woken(policy: str = "notify") -> tuple[ModelDeployment, bytes]:
    model = ModelDeployment(runner="tamq", on_interrupt=policy)
    return model, stages.running(model)


def answer(model: ModelDeployment, entry: bytes, body: bytes = b"done") -> None:
    machine = model.driver.machine
    turn = machine.turns.by_entry[1, entry]
    model.post(lambda: machine.record_session_reply(turn, Outcome.COMPLETED, body, "reply 00"))
    model.tick()


def test_an_answer_ends_the_run_and_is_the_reply() -> None:
    model, entry = woken()
    turn_id = model.turn(entry).id
    answer(model, entry)
    assert (model.state(entry), model.turn(entry).detail) == (State.REPLYING, "reply 00")
    assert model.runner.runs[turn_id].ending
    model.runner.end(turn_id, "killed")
    model.talk()
    assert turn_id not in model.runner.runs, "it may be forgotten"
    model.finish()
    assert model.answers(entry) == [(Outcome.COMPLETED, "done")]


def test_an_answer_while_no_runner_is_there_ends_the_run_later() -> None:
    model, entry = woken()
    turn_id = model.turn(entry).id
    model.lose_runner()
    model.tick()
    answer(model, entry)
    assert not model.runner.runs[turn_id].ending
    model.connect_runner()
    model.tick()
    assert model.runner.runs[turn_id].ending
    model.runner.end(turn_id, "killed")
    model.talk()
    model.finish()
    assert model.answers(entry) == [(Outcome.COMPLETED, "done")]


def test_a_daemon_that_dies_with_the_answer_ends_the_run_afterwards() -> None:
    model, entry = woken()
    machine = model.driver.machine
    turn = machine.turns.by_entry[1, entry]
    model.post(lambda: machine.record_session_reply(turn, Outcome.COMPLETED, b"done", "reply 00"))
    model.tick(die=True)
    assert not model.runner.runs[turn.id].ending
    model.attach()
    model.connect_runner()
    model.tick()
    assert model.runner.runs[turn.id].ending
    model.runner.end(turn.id, "killed")
    model.talk()
    model.finish()
    assert model.answers(entry) == [(Outcome.COMPLETED, "done")]


def test_the_death_of_a_runner_repeats_the_attempt() -> None:
    model, entry = woken()
    started = model.turn(entry)
    model.later(60_000)
    for _ in range(3):
        die(model)
    turn = model.turn(entry)
    assert (turn.attempt, turn.starts) == (1, 1)
    assert turn.started_at_ms == started.started_at_ms
    assert model.runner.runs[turn.id].phase is RunPhase.RUNNING
    answer(model, entry)
    model.runner.end(turn.id, "killed")
    model.talk()
    model.finish()


def test_a_repeat_that_died_at_the_barrier_is_the_same_attempt_still() -> None:
    model, entry = woken()
    model.lose_runner(dead=True)
    model.connect_runner()
    model.tick()
    model.hear()
    model.tick()  # asked to prepare again; its answer is not heard
    assert model.runner.runs[model.turn(entry).id].phase is RunPhase.PREPARED
    die(model)
    turn = model.turn(entry)
    assert (turn.attempt, turn.starts) == (1, 1)
    assert model.runner.running == [turn.id]
    answer(model, entry)
    model.runner.end(turn.id, "killed")
    model.talk()
    model.finish()


def test_a_repeat_that_finds_no_room_is_made_again() -> None:
    model, entry = woken()
    model.runner.refusing = "system_refused: Too many open files"
    die(model)
    model.runner.refusing = ""
    assert model.runner.running == []
    model.later(REFUSAL_RETRY_MS)
    model.tick()
    model.talk()
    assert model.runner.running == [model.turn(entry).id]
    assert model.turn(entry).attempt == 1
    answer(model, entry)
    model.runner.end(model.turn(entry).id, "killed")
    model.talk()
    model.finish()


def test_a_repeat_that_is_refused_is_no_proof_that_nobody_was_woken() -> None:
    model, entry = woken()
    model.runner.refusing = "source_unknown"
    die(model)
    assert model.turn(entry).outcome is Outcome.INTERRUPTED
    model.finish()


def test_a_cancel_lets_a_repeat_go_so_that_it_withdraws_the_wake() -> None:
    model, entry = woken()
    model.cancel(stages.TARGET_ID)
    die(model)
    turn = model.turn(entry)
    assert model.runner.runs[turn.id].ending
    model.runner.end(turn.id, "killed")
    model.talk()
    assert model.turn(entry).outcome is Outcome.CANCELLED
    model.finish()


def test_a_cancel_between_a_repeats_prepare_and_go_withdraws_the_wake() -> None:
    model, entry = woken()
    model.lose_runner(dead=True)
    model.connect_runner()
    model.tick()
    model.hear(1)
    model.tick()
    cancel = model.cancel(stages.TARGET_ID)
    model.talk()
    turn = model.turn(entry)
    assert model.runner.runs[turn.id].ending
    model.finish()
    assert model.outcomes(entry) == [Outcome.CANCELLED]
    assert model.outcomes(cancel) == [Outcome.CANCEL_APPLIED]
    assert not model.runner.runs


def test_a_cancel_ends_a_turn_whose_go_died_with_the_daemon() -> None:
    model = ModelDeployment(runner="tamq")
    entry = stages.dispatched(model)
    model.hear()
    model.tick(die=True)  # the start is committed, and the run still waits at its barrier
    model.attach()
    model.connect_runner()
    cancel = model.cancel(stages.TARGET_ID)  # the kill follows the query, in one tick
    model.finish()
    assert model.outcomes(entry) == [Outcome.CANCELLED]
    assert model.outcomes(cancel) == [Outcome.CANCEL_APPLIED]
    assert not model.runner.runs


def test_an_answer_before_the_cancelled_run_is_over_wins() -> None:
    model, entry = woken()
    cancel = model.cancel(stages.TARGET_ID)
    answer(model, entry)
    model.runner.end(model.turn(entry).id, "killed")
    model.talk()
    model.finish()
    assert model.answers(entry) == [(Outcome.COMPLETED, "done")]
    assert model.outcomes(cancel) == [Outcome.CANCEL_TOO_LATE]


@pytest.mark.parametrize(
    ("policy", "outcome"), [("notify", Outcome.INTERRUPTED), ("hold", Outcome.HELD)]
)
def test_a_session_that_ended_is_an_interruption(policy: str, outcome: Outcome) -> None:
    model, entry = woken(policy)
    model.runner.end(model.turn(entry).id, RunOutcome.SESSION_ENDED, b"", "the session ended")
    model.talk()
    assert model.turn(entry).outcome is outcome
    model.settle_all()


def test_a_session_that_ended_is_resumed_under_another_attempt() -> None:
    model, entry = woken("resume")
    model.runner.end(model.turn(entry).id, RunOutcome.SESSION_ENDED, b"", "the session ended")
    model.talk()
    turn = model.turn(entry)
    assert (turn.attempt, turn.starts) == (2, 2)
    assert model.runner.runs[turn.id].resumed
    answer(model, entry)
    model.runner.end(turn.id, "killed")
    model.talk()
    model.finish()
