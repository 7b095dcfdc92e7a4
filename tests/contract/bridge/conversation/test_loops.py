"""An auto-responder in a direct chat, and a budget that runs out, on a real homeserver."""

import re

import pytest

from tests.contract.bridge.conversation.deployment import ECHO
from tests.harness.bridge.nio_person import shown

pytestmark = pytest.mark.asyncio(loop_scope="session")


async def respond_to_everything(bridge, person, room_id, text):
    """Answer each message of the ghost until it stays silent. Return what it said."""
    answered = len(person.messages(room_id, ECHO))
    latest = await person.say(room_id, "hello")
    while answered < 100:
        await bridge.settled(latest)
        await person.sync(0)
        posted = person.messages(room_id, ECHO)
        if len(posted) == answered:
            return [shown(event)["body"] for event in posted]
        for number in range(answered, len(posted)):
            latest = await person.say(room_id, text.format(number))
        answered = len(posted)
    raise AssertionError("the loop did not stop")


@pytest.mark.parametrize(("answer", "prompts"), [("Automatic reply {}", 5), ("!status", 1)])
async def test_an_auto_responder_gets_one_notice_and_then_silence(bridge, alice, answer, prompts):
    async with bridge.configured(sender_rate_per_min=6000, loop_turns_max=5):
        # The reply to the greeting counts, so the same bridge process has to see both.
        direct = await alice.room(ECHO, is_direct=True)
        await alice.sees(direct, ECHO, "Hi, I am Echo")
        said = await respond_to_everything(bridge, alice, direct, answer)
    assert len(bridge.prompts()) == prompts
    assert ["loop of automatic replies" in text for text in said].count(True) == 1


async def test_a_rate_limit_notice_feeds_no_auto_responder(bridge, alice, direct):
    async with bridge.configured(sender_rate_per_min=0.01, sender_burst=2, loop_turns_max=0):
        said = await respond_to_everything(bridge, alice, direct, "Automatic reply {}")
    assert ["too fast" in text for text in said].count(True) == 1


async def test_a_budget_notice_says_when_it_resets(bridge, alice, direct):
    async with bridge.configured(sender_budget={"runs": 0}, time_zone="Asia/Kathmandu"):
        said = await respond_to_everything(bridge, alice, direct, "Automatic reply {}")
    assert bridge.prompts() == []
    assert re.search(
        r"budget .* The budget resets on [\d-]{10} at 00:00 \(Asia/Kathmandu\)\.$", said[-1]
    )
