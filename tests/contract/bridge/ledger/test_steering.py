"""`!now`, from the room to the agent's port."""

import pytest

from corral.bridge.ledger.queue import steering
from corral.bridge.ports import Card, TaskState
from corral.bridge.worker.sending import steering as worker_steering
from tests.contract.bridge.ledger.chat import DIRECT, SCOUT, edit
from tests.contract.bridge.ledger.kit import BOB, ROOM
from tests.unit.bridge.sample_events import reply

pytestmark = pytest.mark.suite("ci")
WORK = "task inf work"


async def start_work(chat, room=DIRECT, *, can_steer=True, **settings):
    chat.agent.card_answer = Card("agent", "1.0", steering=can_steer, approval_timeout_s=600)
    await chat.start(**settings)
    request = await chat.write(f"{SCOUT} {WORK}" if room == ROOM else WORK, room=room)
    await chat.wait_for(lambda: chat.agent.gets, "a poll")
    return request


def list_steered(chat):
    return [sent.text for sent in chat.agent.sends if sent.chat and sent.chat.steer]


@pytest.mark.suite("quick")
async def test_a_correction_queues_again_only_if_it_certainly_did_not_arrive(chat):
    await start_work(chat, concurrency=1)
    await chat.write("!now task 0 x", room=DIRECT)
    rejected = await chat.write("!now reject x", room=DIRECT)
    assert await chat.ask("!now fail", room=DIRECT) == "merged"
    chat.agent.finish()
    await chat.outcome(rejected)
    assert chat.prompts == [WORK, "task 0 x", "reject x", "fail", "reject x"]
    assert list_steered(chat) == chat.prompts[1:4]
    assert len({sent.message_id for sent in chat.agent.sends}) == 5
    await chat.write("!help", room=DIRECT)  # this has the notices posted at once
    for text in (steering.ACCEPTED, steering.DECLINED, steering.UNKNOWN):
        await chat.wait_for_post(text, DIRECT)


@pytest.mark.suite("quick")
async def test_now_answers_no_approval_and_steers_no_aside(chat):
    chat.agent.card_answer = Card("agent", "1.0", steering=True)
    await chat.start()
    await chat.write("ask x", room=DIRECT)
    question = reply(await chat.wait_for_question())
    assert await chat.ask("!now yes", room=DIRECT, **question) == "answer_not_delivered"
    aside = await chat.write("!now ship it", room=DIRECT, **question)
    await chat.write("!now", room=DIRECT)
    await chat.wait_for(lambda: len(chat.find_posts(steering.ASIDE, DIRECT)) == 2, "refusals")
    await chat.write("no", room=DIRECT)
    assert await chat.outcome(aside) == "not_approved"
    assert chat.prompts == ["ask x", "no"]


async def read_steering(chat):
    rows = await chat.ledger.fetch("SELECT steering FROM bridge_delegations ORDER BY seq")
    return [row["steering"] for row in rows]


@pytest.mark.suite("quick")
async def test_now_steers_neither_another_persons_turn_nor_their_message(chat):
    await start_work(chat, ROOM)
    await chat.write("@scout reply mine")
    await chat.write("!now", BOB)
    await chat.write("!now reply theirs", BOB)
    await chat.write("@scout reply waiting", BOB)
    await chat.write("!now", BOB)
    assert await chat.ask("!now task 0 correction") == "merged"
    assert list_steered(chat) == ["task 0 correction"]
    assert await read_steering(chat) == [None, None, None, None, "accepted"]


@pytest.mark.suite("quick")
async def test_a_possibly_sent_correction_is_not_queued_again(chat, monkeypatch):
    """Its response is lost, is no task, names a task that vanishes, or outlasts the turn."""
    monkeypatch.setattr(worker_steering, "POLL_S", 0.01)
    monkeypatch.setattr(worker_steering, "LAST_POLLS_MAX", 1)
    await start_work(chat)
    corrections = ["lost x", "reply x", "task inf vanishes", "task inf outlasts"]
    for text in corrections:
        await chat.write(f"!now {text}", room=DIRECT)
    has_task = "SELECT 1 FROM bridge_delegations WHERE steering_task_id = $1"
    await chat.wait_for_row(has_task, "task-4")
    del chat.agent.tasks["task-4"]
    await chat.wait_for_row(has_task, "task-5")
    chat.agent.tasks["task-1"].takes_s = 0
    await chat.wait_for_row(
        "SELECT count(*) = 0 FROM bridge_delegations WHERE steering IN ('wanted', 'sent')"
    )
    assert await read_steering(chat) == [None, *["unknown"] * 4]
    assert await chat.ask("reply next", room=DIRECT) == "answered"
    assert chat.prompts == [WORK, *corrections, "reply next"]


async def test_the_hint_comes_once_and_a_bare_now_takes_one_message(chat):
    await start_work(chat)
    first = await chat.write("task 0 first", room=DIRECT)
    second = await chat.write("task 0 second", room=DIRECT)
    hint = await chat.wait_for_post(steering.OFFER, DIRECT)
    assert hint["content"]["msgtype"] == "m.notice"
    await chat.write("!now", room=DIRECT)
    assert await chat.outcome(second) == "merged"
    await chat.write("!now", room=DIRECT)
    await chat.wait_for_post(steering.NOTHING_WAITS, DIRECT)
    await chat.write("!now", room=DIRECT, **reply(hint["event_id"]))
    assert await chat.outcome(first) == "merged"
    assert chat.find_posts(steering.OFFER, DIRECT) == [hint]


@pytest.mark.parametrize("context", ["room", "thread"])
async def test_in_a_group_only_the_asker_steers(chat, context):
    await start_work(chat, ROOM, scout={"context": context})
    await chat.write("!now task 0 theirs", BOB)
    await chat.wait_for_post(steering.NO_TURN)
    assert await chat.ask("!now task 0 mine") == "merged"
    assert list_steered(chat) == ["task 0 mine"]


async def test_access_is_checked(chat):
    await start_work(chat)
    await chat.start(allowed_senders=[BOB])
    assert await chat.ask("!now task 0 x", room=DIRECT) is None  # it gets no job
    assert chat.prompts == [WORK]


async def test_an_agent_without_the_extension_gets_it_afterwards(chat):
    await start_work(chat, can_steer=False)
    correction = await chat.write("!now reply x", room=DIRECT)
    await chat.wait_for_post(steering.DECLINED, DIRECT)
    assert chat.prompts == [WORK]
    chat.agent.finish()
    assert await chat.outcome(correction) == "answered"


async def test_a_missed_correction_names_the_retry_that_includes_it(chat):
    request = await start_work(chat)
    await chat.ask("!now task 0 x", room=DIRECT)
    del chat.agent.tasks["task-1"]
    assert await chat.outcome(request) == "task_lost"
    await chat.wait_for_post("The agent may have missed this. `!retry` includes it.", DIRECT)
    await chat.write("!retry", room=DIRECT)
    await chat.wait_for(lambda: len(chat.prompts) == 3, "the retry")
    assert chat.prompts[2].endswith("task 0 x")


async def test_a_sent_correction_is_not_edited_withdrawn_or_repeated(chat):
    request = await start_work(chat)
    await chat.ask("!now lost x", room=DIRECT)
    await chat.ask("!now task 0 y", room=DIRECT)
    slow = await chat.write("!now task inf z", room=DIRECT)
    await chat.wait_for_row("SELECT max(steering_task_id) FROM bridge_delegations")
    await chat.write("* new", room=DIRECT, **edit(slow, "!now new"))
    await chat.wait_for_post("too late", DIRECT)
    await chat.write("stop", room=DIRECT)
    await chat.outcome(request)
    chat.agent.finish()
    assert await chat.outcome(slow) == "merged"
    await chat.wait_for(lambda: len(chat.find_posts(steering.UNKNOWN, DIRECT)) == 3, "warnings")
    assert chat.prompts == [WORK, "lost x", "task 0 y", "task inf z"]
    assert not chat.find_posts("!retry", DIRECT)


async def test_each_retry_includes_the_corrections_so_far(chat):
    request = await start_work(chat)
    for number in (1, 3):
        await chat.ask(f"!now task 0 x{number}", room=DIRECT)
        chat.agent.tasks[f"task-{number}"].state = TaskState.FAILED
        await chat.outcome(request)
        request = await chat.write("!retry", room=DIRECT)
        await chat.wait_for(lambda: len(chat.prompts) % 2, "the retry")
    assert chat.prompts[4:] == [f"{WORK}\n\ntask 0 x1\n\ntask 0 x3"]
