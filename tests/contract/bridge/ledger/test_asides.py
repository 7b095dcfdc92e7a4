"""What happens around an open approval: the asker's other messages, and the agent's other posts."""

import pytest

from corral.bridge.ledger import restores
from corral.bridge.ledger.queue import unprompted
from corral.bridge.origins import Origin
from tests.contract.bridge.ledger.chat import DIRECT
from tests.contract.bridge.ledger.kit import ALICE, BOB
from tests.unit.bridge.sample_events import reply

HINT = "and what you want instead"
EXPIRE = "UPDATE bridge_delegations SET input_deadline_at = now() WHERE state = 'awaiting_input'"


async def write_aside(chat, request="ask x"):
    await chat.write(request, room=DIRECT)
    await chat.wait_for_question()
    aside = await chat.write("reply ship it", room=DIRECT)
    await chat.wait_for_post(HINT, DIRECT)
    return aside


@pytest.mark.suite("quick")
async def test_an_aside_needs_a_retry_after_a_no_and_another_post_ends_the_bare_yes(chat):
    await chat.start()
    aside = await write_aside(chat)
    await chat.write("!help", room=DIRECT)
    assert await chat.ask("yes", room=DIRECT) == "answer_unclear"
    await chat.write("no", room=DIRECT)
    assert await chat.outcome(aside) == "not_approved"
    assert chat.find_posts("To pass it on, reply to this notice with !retry.", DIRECT)
    assert chat.prompts == ["ask x", "no"]
    await chat.ask("!retry", room=DIRECT)
    assert chat.prompts[2:] == ["reply ship it"]


async def test_a_restored_aside_may_have_reached_the_agent(chat):
    await chat.start()
    aside = await write_aside(chat)
    await chat.ledger.execute("UPDATE bridge_storage SET storage_id = 'the original'")
    await chat.ledger.execute(restores.SQL["detect"])
    await chat.ledger.execute(EXPIRE)
    assert await chat.outcome(aside) == "may_have_run"
    assert "reply ship it" not in chat.prompts


async def test_a_bare_yes_counts_after_hints_and_releases_the_aside(chat):
    await chat.start()
    aside = await write_aside(chat)
    await chat.write("ok", room=DIRECT)
    await chat.wait_for_row("SELECT max(notice_event_id) FROM bridge_delegations")
    await chat.start()
    await chat.write("yes, go ahead", room=DIRECT)
    assert await chat.outcome(aside) == "answered"
    assert chat.prompts == ["ask x", "yes, go ahead", "reply ship it"]


@pytest.mark.parametrize("end", ["no, use ls", "stop", "Stop, x", "!new", "expiry", "lost"])
async def test_an_aside_stays_withheld_across_a_restart(chat, end):
    await chat.start()
    aside = await write_aside(chat)
    await chat.start()
    if end == "expiry":
        await chat.ledger.execute(EXPIRE)
    elif end == "lost":
        chat.agent.tasks.clear()
    else:
        await chat.write(end, room=DIRECT)
    assert await chat.outcome(aside) == "not_approved"
    assert "reply ship it" not in chat.prompts
    assert len(chat.find_posts(HINT, DIRECT)) == 1


@pytest.mark.parametrize(
    ("answers", "outcome"),
    [
        (("hm", "yes"), "answered"),
        (("yes", "no"), "not_approved"),
        (("no", "y"), "not_approved"),
    ],
)
async def test_any_no_to_the_rest_of_the_request_withholds_an_aside(chat, answers, outcome):
    await chat.start()
    aside = await write_aside(chat, "quiz 2 x")
    for number, answer in enumerate(answers, 1):
        question = await chat.wait_for_question(number)
        await chat.ledger.execute("UPDATE bridge_delegations SET asks_approval = true")
        await chat.write(answer, room=DIRECT, **reply(question))
    assert await chat.outcome(aside) == outcome


@pytest.mark.suite("quick")
async def test_an_aside_that_arrives_after_its_question_has_expired_is_withheld(chat):
    await chat.start()
    request = await chat.write("ask x", room=DIRECT)
    await chat.wait_for_question()
    await chat.stop()
    asked = "UPDATE bridge_delegation_controls SET prepared_at = now() - interval '2 hours'"
    await chat.ledger.execute(asked)
    await chat.ledger.execute(EXPIRE)
    await chat.start()
    await chat.outcome(request)
    for age_h, outcome in ((3, "answered"), (1, "not_approved"), (0, "answered")):
        delayed = chat.add_message("reply ship it", room=DIRECT)
        delayed["unsigned"]["age"] = age_h * 3_600_000
        assert await chat.outcome(await chat.deliver(delayed)) == outcome


@pytest.mark.suite("quick")
async def test_an_aside_is_not_merged_into_an_earlier_message_or_released_by_a_later_yes(chat):
    await chat.start(merge_messages=True)
    await chat.write("task inf x", room=DIRECT)
    await chat.wait_for(lambda: chat.prompts, "the call")
    await chat.write("quiz 2 x", room=DIRECT, **{"corral.separate": True})
    await chat.write("reply earlier", room=DIRECT)
    chat.agent.finish()
    await chat.wait_for_question()
    aside = await chat.write("ship it", room=DIRECT)
    await chat.write("no", room=DIRECT)
    await chat.write("yes", room=DIRECT, **reply(await chat.wait_for_question(2)))
    assert await chat.outcome(aside) == "not_approved"
    assert chat.prompts[2:] == ["no", "yes", "reply earlier"]


async def test_somebody_elses_message_is_no_aside_and_its_hint_keeps_the_bare_yes(chat):
    await chat.start()
    await chat.write("@scout ask x")
    await chat.wait_for_question()
    bobs = await chat.write("@scout reply mine", BOB)
    await chat.wait_for_row(
        "SELECT done_at FROM bridge_room_notices WHERE kind = 'behind_question'"
    )
    assert await chat.ask("@scout yes") is None
    assert await chat.outcome(bobs) == "answered"
    assert not chat.find_posts(HINT)


async def test_a_yes_needs_a_reply_after_the_agents_answer_in_another_thread(chat):
    await chat.start(order="conversation", scout={"context": "thread"})
    request = await chat.write("@scout ask x")
    question = await chat.wait_for_question()
    await chat.ask("@scout reply Shall I deploy?", BOB)
    assert await chat.ask("@scout yes every time") == "answer_unclear"
    await chat.write("yes every time", **reply(question))
    assert await chat.outcome(request) == "answered"


async def test_a_command_behind_its_senders_question_says_why_it_waits(chat):
    await chat.start()
    request = await chat.write("@scout ask x")
    await chat.wait_for_question()
    await chat.write("@scout !handoff accept")
    await chat.wait_for_row(
        "SELECT done_at FROM bridge_room_notices WHERE kind = 'behind_question'"
    )
    assert chat.find_posts("This command waits")
    assert await chat.ask("@scout yes") is None
    assert await chat.outcome(request) == "answered"


async def start_run(chat, origin):
    """Return the question of a run that Alice owns."""
    where = {"room_id": DIRECT, "ghost": "scout", "owner": ALICE}
    run = unprompted.UnpromptedJob(origin=origin, name="n", key="1", prompt="ask x", **where)
    async with unprompted.open_locked(chat.ledger) as connection:
        await unprompted.admit(connection, [run], chat.bridge.settings.limits, has_lock=True)
    return await chat.wait_for_question()


@pytest.mark.parametrize(
    ("origin", "end"),
    [
        pytest.param(Origin.SCHEDULE, "no", marks=pytest.mark.suite("quick")),
        (Origin.SCHEDULE, "!stop"),
        (Origin.WEBHOOK, "no"),
        (Origin.WEBHOOK, "expiry"),
    ],
)
async def test_a_message_during_a_runs_approval_is_no_aside(chat, origin, end):
    await chat.start()
    question = await start_run(chat, origin)
    message = await chat.write("reply other", room=DIRECT)
    await chat.wait_for_row("SELECT max(done_at) FROM bridge_room_notices")
    if end == "expiry":
        await chat.ledger.execute(EXPIRE)
    else:
        await chat.write(end, room=DIRECT, **reply(question))
    assert await chat.outcome(message) == "answered"
    assert chat.prompts == ["ask x", *(["no"] if end == "no" else []), "reply other"]
    assert len(chat.find_posts("runs afterwards, whatever you answer", DIRECT)) == 1
    assert not chat.find_posts("Not approved", DIRECT)


async def test_a_message_that_an_outage_delayed_is_no_aside_to_a_run(chat):
    await chat.start()
    await start_run(chat, Origin.SCHEDULE)
    await chat.stop()
    asked = "UPDATE bridge_delegation_controls SET prepared_at = now() - interval '2 hours'"
    await chat.ledger.execute(asked)
    await chat.ledger.execute(EXPIRE)
    await chat.start()
    await chat.wait_for_row("SELECT max(terminal_at) FROM bridge_delegations")
    delayed = chat.add_message("reply other", room=DIRECT)
    delayed["unsigned"]["age"] = 3_600_000
    assert await chat.outcome(await chat.deliver(delayed)) == "answered"


async def test_a_yes_to_an_earlier_reply_is_not_meant_for_a_runs_question(chat):
    await chat.start()
    await chat.ask("reply Shall I draft it?", room=DIRECT)
    offer = await chat.wait_for_post("Shall I draft it?", DIRECT)
    question = await start_run(chat, Origin.SCHEDULE)
    assert await chat.ask("yes", room=DIRECT) == "answer_unclear"
    hint = await chat.wait_for_post("Not approved yet", DIRECT)
    assert await chat.ask("yes", room=DIRECT, **reply(hint["event_id"])) == "answer_unclear"
    await chat.write("yes", room=DIRECT, **reply(offer["event_id"]))
    await chat.write("no", room=DIRECT, **reply(question))
    await chat.wait_for(lambda: len(chat.prompts) == 4, "the yes")
    assert [prompt.split()[0] for prompt in chat.prompts[2:]] == ["no", "yes"]
