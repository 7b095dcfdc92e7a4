"""A restored ledger does not know what the room got after the backup. The result still shows."""

import asyncio
import itertools

import pytest

from corral.bridge.ledger import restores
from corral.bridge.matrix.messages import PLACEHOLDER
from corral.bridge.worker import progress
from tests.contract.bridge.ledger.chat import DIRECT
from tests.contract.bridge.ledger.kit import ROOM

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


async def test_a_second_run_does_not_hide_the_result_behind_its_progress(chat, monkeypatch):
    await chat.start(**SLOW)
    request = chat.add_message("@scout task 0.2 done")
    await chat.outcome(await chat.deliver(request))
    assert list_shown(chat) == ["done"]
    await restore_empty_ledger(chat)
    monkeypatch.setattr("corral.bridge.a2a.content.partial_output", lambda _view: "half of it")
    await chat.start(**SLOW)
    assert await chat.outcome(await chat.deliver(request)) == "answered"
    assert list_shown(chat) == ["done"]


@pytest.mark.parametrize("first_run_s", ["inf", "1"])
async def test_a_direct_chats_progress_message_is_closed(chat, monkeypatch, first_run_s):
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
    await restore_empty_ledger(chat)
    await chat.start(**SLOW)
    assert await chat.outcome(await chat.deliver(request)) == "answered"
    assert list_shown(chat, DIRECT)[-2:] == ["Finished.", "done"]
