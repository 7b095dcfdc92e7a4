"""Inbox entries of the kind `steer`."""

from corral.cowboy.domain import Outcome
from tests.unit.cowboy.engine.deployment import ModelDeployment


def test_it_passes_the_turn_that_an_answer_has_continued():
    model = ModelDeployment(runner="acp", turns_concurrent_max=1)
    answer = model.deliver(b"yes", channel=b"red", corral_approval=b"question")
    correction = model.deliver(b"not there", channel=b"red", kind=b"steer")
    model.talk()
    assert model.runner.running == [model.turn(answer).id, model.turn(correction).id]


def test_it_starts_no_program(model: ModelDeployment):
    correction = model.deliver(b"not there", kind=b"steer")
    model.talk()
    assert model.turn(correction).outcome is Outcome.NOT_STEERED
    assert not model.runner.running
