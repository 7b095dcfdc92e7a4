"""Messages for the running prompt."""

from corral.core.wire.steering import STEER_ID
from corral.runner.acp.machine.prompts import CORRECTION_LOST
from corral.runner.protocol.messages import Finished, Go
from tests.unit.runner.runner_host import prepare_request


async def start_turn(runner, text):
    await runner.start()
    turn = (await runner.prepare(text)).turn
    runner.table.handle(Go(turn, 1))
    return turn


async def steer(runner, text, **fields):
    return (await runner.run(text, approval=STEER_ID, **fields)).outcome


async def test_only_its_sender_steers_a_turn_and_never_past_a_question(runner):
    await start_turn(runner, "steer promptRequired\nsteer odd\nsteer injected\npause\nrun make")
    for text in ("push", "!mode plan"):
        assert await steer(runner, text, sender=b"bob") == "not_steered"
    assert await steer(runner, "/clear x") == "not_steered"
    assert await steer(runner, "!usage", sender=b"bob") == "completed"
    outcomes = [await steer(runner, text) for text in ("one", "two", "three")]
    assert outcomes == ["not_steered", "failed", "completed"]
    runner.resume_agent()
    question = (await runner.wait_for(Finished)).result
    assert b"three" in question.reply
    assert await steer(runner, "yes") == "not_steered"
    await runner.answer(question, "no")
    assert runner.decisions == ["reject_once"]
    assert await steer(runner, "late") == "not_steered"


async def test_a_repeated_turn_says_that_it_may_lack_the_correction(runner):
    turn = await start_turn(runner, "steer injected")
    await steer(runner, "do not commit")
    await runner.start()
    runner.table.handle(prepare_request(turn, prompt=b"work", resumed=True))
    runner.table.handle(Go(turn, 1))
    assert CORRECTION_LOST.encode() in (await runner.wait_for(Finished)).result.reply
