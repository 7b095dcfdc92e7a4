"""In a shared conversation, one sender's work is never attributed to another."""

from corral.runner.acp.session import slash_commands
from tests.unit.runner.turns.test_approvals import ASK

REQUEST_SCHEDULE = """sh echo '{"when": "daily"}' >>"$CORRAL_CHANNEL_DIR.schedules" """


async def test_a_failed_prompts_schedule_is_not_made_for_the_next_sender(runner):
    await runner.start()
    assert b"daily" in (await runner.run(REQUEST_SCHEDULE)).attachments
    await runner.run(f"{REQUEST_SCHEDULE}\nerror overloaded")
    assert (await runner.run("hello", sender=b"bob")).attachments == b""


async def test_background_work_stays_its_starters_when_somebody_else_writes(runner):
    await runner.start(late_output=True)
    await runner.say("sh sleep 60 >/dev/null 2>&1 &", thread=b"adas")
    await runner.say(f"end\n{ASK}", sender=b"bob", thread=b"bobs")
    late = await runner.continue_late()
    assert (late.sender, late.thread) == (b"ada", b"adas")
    assert b"Only the person" in (await runner.answer(late.result, "yes", sender=b"bob")).reply


async def test_a_sentence_that_starts_with_a_command_does_not_run_it(runner, clock):
    clock.skip_waits(slash_commands, 2)
    await runner.start()
    assert await runner.say("/logout returns 500") == "Message: /logout returns 500"
