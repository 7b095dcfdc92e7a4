"""A restored ledger does not know what the room got after the backup. The result still shows."""

import asyncio
import itertools

import pytest

from corral.bridge.domain import Reason
from corral.bridge.ledger import restores
from corral.bridge.matrix.messages import NOTICES, PLACEHOLDER
from corral.bridge.ports import TaskState
from corral.bridge.worker.following import progress
from tests.contract.bridge.ledger.chat import DIRECT
from tests.contract.bridge.ledger.kit import ROOM
from tests.unit.bridge.sample_events import reply

SLOW = {"placeholder_after_s": 0, "partial_output_interval_s": 0.01}
ERASE = "TRUNCATE bridge_delegations, bridge_seen, bridge_appservice_transactions CASCADE"

pytestmark = pytest.mark.suite("ci")


@pytest.fixture(autouse=True)
def remember_transactions(chat):
    chat.server.event_of_transaction = {}


def list_shown(chat, room=ROOM):
    """The agent's replies as a client shows them, after edits."""
    shown = {}
    for event in chat.find_posts("body", room):
        content = event["content"]
        relation = content.get("m.relates_to", {})
        edited = relation if "m.new_content" in content else event
        if (relation or room == DIRECT) and relation.get("rel_type") != "m.thread":
            shown[edited["event_id"]] = content.get("m.new_content", content)["body"]
    return list(shown.values())


async def restore_empty_ledger(chat, *, is_noticed=True):
    await chat.stop()
    await chat.ledger.execute(ERASE)
    chat.agent.tasks.clear()
    if is_noticed:
        await chat.ledger.execute(restores.SQL["record"])


async def leave_placeholder(chat):
    """Return a request that has only its placeholder, and that the agent now answers at once."""
    await chat.start(**SLOW)
    request = chat.add_message("@scout task inf done")
    await chat.deliver(request)
    await chat.wait_for_post(PLACEHOLDER)
    request["content"]["body"] = "@scout reply done"
    return request


@pytest.mark.suite("quick")
async def test_the_reply_replaces_a_placeholder_from_after_the_backup(chat):
    request = await leave_placeholder(chat)
    await restore_empty_ledger(chat)
    await chat.start(catch_up_interval_s=0.02)
    await chat.wait_for_row("SELECT count(*) FROM bridge_delegations")
    assert await chat.outcome(request["event_id"]) == "answered"
    assert list_shown(chat) == ["done"]


async def test_a_waiting_job_replaces_it_after_a_restore_that_was_not_noticed(chat, monkeypatch):
    request = await leave_placeholder(chat)
    await restore_empty_ledger(chat, is_noticed=False)
    has_waited, send = asyncio.Event(), chat.agent.send

    async def send_later(submission):
        await has_waited.wait()
        return await send(submission)

    monkeypatch.setattr(chat.agent, "send", send_later)
    await chat.start()
    await chat.deliver(request)
    await chat.ledger.execute("UPDATE bridge_delegations SET created_at = now() - interval '1 min'")
    has_waited.set()
    assert await chat.outcome(request["event_id"]) == "answered"
    assert list_shown(chat) == ["done"]


async def finish_after_polls(chat):
    await chat.wait_for(lambda: chat.agent.tasks, "the task")
    chat.agent.finish(after_polls=3)


@pytest.mark.parametrize(
    ("first_run", "is_noticed"),
    [
        ("stream 0.01 done", True),
        pytest.param("stream 0.01 done", False, marks=pytest.mark.suite("quick")),
        ("reply done", False),
    ],
)
async def test_a_second_run_does_not_hide_the_result_behind_its_progress(
    chat, first_run, is_noticed
):
    await chat.start(**SLOW)
    request = chat.add_message(f"@scout {first_run}")
    await chat.outcome(await chat.deliver(request))
    assert list_shown(chat) == ["done"]
    await restore_empty_ledger(chat, is_noticed=is_noticed)
    before = chat.find_posts("so far")
    request["content"]["body"] = "@scout stream inf done"
    await chat.start(**SLOW)
    await chat.deliver(request)
    await finish_after_polls(chat)
    assert await chat.outcome(request["event_id"]) == "answered"
    assert chat.find_posts("so far") == before
    assert list_shown(chat) == ["done"]


async def forget_quick_reply(chat, second_run, *, is_noticed=True):
    """Return a request whose reply the ledger has lost, and that is now slow."""
    await chat.start()
    request = chat.add_message("@scout reply done")
    await chat.outcome(await chat.deliver(request))
    await restore_empty_ledger(chat, is_noticed=is_noticed)
    request["content"]["body"] = f"@scout {second_run}"
    await chat.start(**SLOW)
    await chat.deliver(request)
    await chat.wait_for_row("SELECT primary_event_id FROM bridge_delegations")
    return request


@pytest.mark.parametrize(
    "is_noticed", [True, pytest.param(False, marks=pytest.mark.suite("quick"))]
)
async def test_a_notice_does_not_replace_a_quick_reply(chat, is_noticed):
    request = await forget_quick_reply(chat, "task inf never", is_noticed=is_noticed)
    chat.agent.tasks.clear()
    assert await chat.outcome(request["event_id"]) == "task_lost"
    assert list_shown(chat) == ["done"]


async def test_a_second_runs_question_does_not_replace_a_quick_reply(chat):
    request = await forget_quick_reply(chat, "ask color")
    question = await chat.wait_for_question()
    await chat.write("blue", **reply(question))
    assert await chat.outcome(request["event_id"]) == "answered"
    first, _question, second = list_shown(chat)
    assert (first, second) == ("done", "color: blue")


@pytest.mark.parametrize("content", [{}, {"msgtype": "m.notice", "body": "so far"}])
async def test_a_placeholder_that_was_redacted_or_rewritten_still_gets_its_notice(chat, content):
    """An older homeserver returns an edited event with the content of its last edit."""
    await chat.start(**SLOW)
    asked = await chat.write("@scout task inf never")
    placeholder = await chat.wait_for_post(PLACEHOLDER)
    await chat.wait_for_row("SELECT primary_event_id FROM bridge_delegations")
    placeholder["content"] = content
    chat.agent.tasks.clear()
    assert await chat.outcome(asked) == "task_lost"
    assert list_shown(chat) == [NOTICES[Reason.TASK_LOST]]


@pytest.mark.parametrize("unconfirmed_edit", [None, "never-sent"])
async def test_a_job_from_a_snapshot_does_not_overwrite_its_final_edit(chat, unconfirmed_edit):
    await chat.start(**SLOW)
    asked = await chat.write("@scout stream inf done")
    await chat.wait_for_post("so far")
    await chat.stop()
    snapshot = await chat.ledger.fetchval("SELECT to_jsonb(d)::text FROM bridge_delegations AS d")
    await chat.start(**SLOW)
    chat.agent.finish()
    await chat.outcome(asked)
    await chat.stop()

    await chat.ledger.execute("DELETE FROM bridge_delegations")
    await chat.ledger.execute(
        "INSERT INTO bridge_delegations OVERRIDING SYSTEM VALUE"
        " SELECT * FROM jsonb_populate_record(NULL::bridge_delegations, $1::text::jsonb)",
        snapshot,
    )
    # A whole snapshot would also have the row of a worker that still had the lease.
    await chat.ledger.execute(
        "UPDATE bridge_delegations SET partial_txn_id = $1, generation = generation + 1000,"
        " lease_owner = NULL, lease_expires_at = NULL",
        unconfirmed_edit,
    )
    chat.agent.tasks["task-1"].state = TaskState.WORKING
    chat.agent.finish(after_polls=3)
    await chat.start(**SLOW)
    assert await chat.outcome(asked) == "answered"
    assert list_shown(chat) == ["done"]


@pytest.mark.parametrize("room", [ROOM, DIRECT])
async def test_a_quick_reply_costs_no_lookup(chat, room):
    await chat.start()
    assert await chat.ask("@scout task 0.01 done", room=room) == "answered"
    assert chat.server.count_requests("/messages") + chat.server.count_requests("/event/") == 0


@pytest.mark.parametrize(("first_run_s", "is_noticed"), [("inf", True), ("1", True), ("1", False)])
async def test_a_direct_chats_progress_message_is_closed(
    chat, monkeypatch, first_run_s, is_noticed
):
    monkeypatch.setattr(progress, "MESSAGE_AFTER_S", 0)
    await chat.start(**SLOW)
    request = chat.add_message(f"task {first_run_s} done", room=DIRECT)
    await chat.deliver(request)
    await chat.wait_for_post(PLACEHOLDER, DIRECT)
    if first_run_s == "inf":
        request["content"]["body"] = "reply done"
    else:
        await chat.outcome(request["event_id"])
        steps = itertools.count()
        monkeypatch.setattr(progress, "format_step", lambda _text: f"Step {next(steps)}.")
    await restore_empty_ledger(chat, is_noticed=is_noticed)
    await chat.start(**SLOW)
    assert await chat.outcome(await chat.deliver(request)) == "answered"
    assert list_shown(chat, DIRECT)[-2:] == ["Finished.", "done"]
