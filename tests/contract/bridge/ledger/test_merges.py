"""A message that is withdrawn while a merge is under way does not reach the agent."""

import pytest

from corral.bridge.ledger.lease import LeasedJob
from tests.contract.bridge.ledger.chat import edit

pytestmark = pytest.mark.suite("quick")


@pytest.mark.parametrize(
    ("change", "before"), [("cancel", "read_followers"), ("cancel", "merge"), ("edit", "merge")]
)
async def test_a_cancel_or_an_edit_wins_against_a_merge(chat, monkeypatch, change, before):
    await chat.start(merge_messages=True, concurrency=1)  # no other worker applies the cancel
    await chat.write("@scout task inf x")
    await chat.wait_for(lambda: chat.prompts, "the call")
    _, changed, _ = [await chat.write(f"@scout reply {word}") for word in ("a", "wrong", "c")]
    step = getattr(LeasedJob, before)

    async def overtake(*arguments, **options):
        monkeypatch.setattr(LeasedJob, before, step)
        if change == "cancel":
            await chat.react(changed, "❌")
        else:
            await chat.write("*", **edit(changed, "@scout reply b"))
        return await step(*arguments, **options)

    monkeypatch.setattr(LeasedJob, before, overtake)
    chat.agent.finish()
    await chat.wait_for_row("SELECT count(*) = count(terminal_at) FROM bridge_delegations")
    words = " ".join(chat.prompts[1:]).replace("reply", "").split()
    assert words == (["a", "c"] if change == "cancel" else ["a", "b", "c"])
    assert (await chat.outcome(changed) == "canceled") == (change == "cancel")
