"""When the bridge asks an agent to end its background work, and when it must not."""

from dataclasses import replace

import pytest

from corral.bridge import ports
from corral.bridge.intake.notices.background import texts
from corral.bridge.ledger.database import connection
from corral.core.wire import work
from corral.core.wire.run_facts import RunFacts
from corral.core.wire.work import Action, Entry, Fate, WorkKind
from tests.contract.bridge.ledger.chat import DIRECT, SCOUT
from tests.contract.bridge.ledger.kit import ALICE, BOB

pytestmark = pytest.mark.suite("quick")
REOPEN_LAST_NOTICE = """UPDATE bridge_room_notices SET done_at = NULL
    WHERE created_at = (SELECT max(created_at) FROM bridge_room_notices)"""


@pytest.fixture
def stops(chat, monkeypatch):
    """Give the agent a goal of Alice's, and return the stops that it gets."""
    received = []
    message_ids = set()  # the gateway runs a repeated message only once
    agent = chat.agent
    agent.card_answer = ports.Card("agent", "1.0", steering=True, has_background_work=True)
    send_message, get_task = agent.send, agent.get

    async def send(submission):
        query = work.decode_query(submission.text.encode())
        if query is None:
            return await send_message(submission)
        goal = Entry(0, WorkKind.GOAL, "pass", ALICE, 5)
        if query.action is not Action.LIST:
            if submission.message_id not in message_ids:
                received.append((submission.agent, query.action))
            message_ids.add(submission.message_id)
            goal = replace(goal, fate=Fate.ENDED)
        report = work.encode_report([goal])
        return ports.Task(ports.TaskView("query", "c", ports.TaskState.COMPLETED, report))

    async def get(name, task_id):
        response = await get_task(name, task_id)
        return ports.Task(replace(response.view, facts=RunFacts(own_turns=1)))

    monkeypatch.setattr(agent, "send", send)
    monkeypatch.setattr(agent, "get", get)
    return received


async def test_only_a_stop_after_the_reply_ends_work_and_so_does_a_loss_of_access(
    chat, stops, one_target
):
    await chat.start()
    early = chat.add_message("!stop", room=DIRECT)
    await chat.ask("reply x", room=DIRECT)
    await chat.deliver(early)
    await chat.wait_for_post(texts.TOO_EARLY[:20], DIRECT)
    assert not stops
    await chat.write("stop", room=DIRECT)
    await chat.wait_for_post("Ended: the goal", DIRECT)

    await chat.stop()
    # As after a kill between the post and its commit, the notice runs again.
    async with connection(one_target) as database:
        await database.execute(REOPEN_LAST_NOTICE)
    await chat.start(allowed_senders=[BOB])
    await chat.wait_for_post("has lost access", DIRECT)
    assert len(stops) == 2


async def test_a_turn_of_its_own_that_uses_up_a_budget_ends_the_work(chat, stops):
    await chat.start(unprompted_budget={"runs": 1})
    await chat.ask("reply x", room=DIRECT)
    context = await chat.ledger.fetchval("SELECT context_id FROM bridge_contexts")
    task = await chat.agent.send(ports.Submission("scout", "m", context, None, "task 0 x", ALICE))
    chat.agent.late.put_nowait(ports.LateTask(1, task.view.task_id, context, "", "", True, ALICE))
    await chat.wait_for_post("A daily budget is used up", DIRECT)
    assert stops == [("scout", Action.STOP)]


async def test_the_room_is_told_if_a_stop_that_nobody_awaits_fails(chat, stops, monkeypatch):
    async def fail(_):
        return ports.Task(ports.TaskView("query", "c", ports.TaskState.FAILED, ""))

    await chat.start()
    await chat.ask("reply x", room=DIRECT)
    monkeypatch.setattr(chat.agent, "send", fail)
    await chat.write("!new", room=DIRECT)
    await chat.wait_for_post("background work may go on", DIRECT)


async def test_a_stop_that_names_one_of_two_agents_spares_the_other(chat, stops):
    other = "@pilot:example.org"
    room = "!both:example.org"
    chat.server.create_room(room, ALICE, BOB, SCOUT, other)
    await chat.start(agents={name: {"url": chat.url} for name in ("scout", "pilot")})
    for ghost in (SCOUT, other):
        await chat.ask("reply x", room=room, **{"m.mentions": {"user_ids": [ghost]}})
    await chat.write("!stop", room=room, **{"m.mentions": {"user_ids": [SCOUT]}})
    await chat.wait_for_post("Ended: the goal", room)
    assert stops == [("scout", Action.STOP)]
