"""Inbox entries of the kind `steer`."""

from corral.cowboy.domain import Outcome
from tests.unit.cowboy.engine.world import World


def test_it_passes_the_turn_that_an_answer_has_continued():
    world = World(runner="acp", turns_concurrent_max=1)
    answer = world.deliver(b"yes", channel=b"red", corral_approval=b"question")
    correction = world.deliver(b"not there", channel=b"red", kind=b"steer")
    world.talk()
    assert world.runner.running == [world.turn(answer).id, world.turn(correction).id]


def test_it_starts_no_program():
    world = World()
    correction = world.deliver(b"not there", kind=b"steer")
    world.talk()
    assert world.turn(correction).outcome is Outcome.NOT_STEERED
    assert not world.runner.running
