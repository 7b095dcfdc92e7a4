"""A message that is withdrawn while a merge is under way does not reach the agent."""

from datetime import timedelta

import pytest

from corral.bridge.ledger.queue.lease import LeasedJob
from tests.contract.bridge.ledger.chat import edit

pytestmark = pytest.mark.suite("quick")

LEASE = """UPDATE bridge_delegations
SET lease_owner = $2, lease_expires_at = now() + $3::interval WHERE event_id = $1"""


async def leave_pending_cancel(chat, event_id):
    """Cancel a job while another worker has it. That worker releases it without a look."""
    await chat.ledger.execute(LEASE, event_id, "other", timedelta(hours=1))
    await chat.react(event_id, "❌")
    await chat.ledger.execute(LEASE, event_id, None, None)
    assert await chat.count_controls("cancel") == 1


async def queue_messages(chat, *words):
    """Return the ids of messages that wait behind a running task."""
    await chat.start(merge_messages=True, concurrency=1)  # no other worker applies a cancel
    await chat.write("@scout task inf x")
    await chat.wait_for(lambda: chat.prompts, "the call")
    return [await chat.write(f"@scout reply {word}") for word in words]


async def test_nothing_is_merged_into_a_cancelled_message(chat):
    cancelled, later = await queue_messages(chat, "wrong", "b")
    await leave_pending_cancel(chat, cancelled)
    chat.agent.finish()
    assert await chat.outcome(later) == "answered"
    assert chat.prompts[1:] == ["reply b"]


async def test_an_agents_own_command_gets_a_turn_of_its_own(chat):
    _, edited, _ = await queue_messages(chat, "a", "wrong", "b")
    await chat.write("*", **edit(edited, "@scout /review"))
    await chat.write("@scout /release 1.4")
    chat.agent.finish()
    await chat.wait_for_row("SELECT count(*) = count(terminal_at) FROM bridge_delegations")
    assert chat.prompts[1:] == ["reply a", "/review", "reply b", "/release 1.4"]


@pytest.mark.parametrize(
    ("change", "before"),
    [("pending cancel", "read_followers"), ("cancel", "merge"), ("edit", "merge")],
)
async def test_a_cancel_or_an_edit_wins_against_a_merge(chat, monkeypatch, change, before):
    _, changed, _ = await queue_messages(chat, "a", "wrong", "c")
    step = getattr(LeasedJob, before)

    async def overtake(*arguments, **options):
        monkeypatch.setattr(LeasedJob, before, step)
        if change == "pending cancel":
            await leave_pending_cancel(chat, changed)
        elif change == "cancel":
            await chat.react(changed, "❌")
        else:
            await chat.write("*", **edit(changed, "@scout reply b"))
        return await step(*arguments, **options)

    monkeypatch.setattr(LeasedJob, before, overtake)
    chat.agent.finish()
    await chat.wait_for_row("SELECT count(*) = count(terminal_at) FROM bridge_delegations")
    words = " ".join(chat.prompts[1:]).replace("reply", "").split()
    assert words == (["a", "b", "c"] if change == "edit" else ["a", "c"])
    assert (await chat.outcome(changed) == "canceled") == (change != "edit")
