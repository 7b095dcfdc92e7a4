"""The agent and the asker are told when a prompt lacks a part of its thread."""

import pytest

from corral.bridge.intake.stages.thread_gaps import NOTE
from tests.contract.bridge.ledger.kit import BOB
from tests.contract.bridge.ledger.stub_homeserver import refuse
from tests.unit.bridge.sample_events import in_thread

NOTICES = "SELECT count(*) FROM bridge_room_notices WHERE kind = 'thread_gap'"


@pytest.mark.suite("ci")
async def test_both_are_told_once_something_is_left_out(chat):
    await chat.start()
    root = chat.add_message("Lunch?", BOB)["event_id"]
    for body in ("@scout reply a", "@scout !status", "@scout reply b"):
        await chat.ask(body, **in_thread(root))
    assert NOTE not in "".join(chat.prompts)
    assert await chat.ledger.fetchval(NOTICES) == 0

    chat.add_message("Pizza", BOB, **in_thread(root))
    for _ in range(2):
        await chat.ask("@scout reply summary", **in_thread(root))
        assert chat.prompts[-1] == f"reply summary\n\n{NOTE}"
    notice = (await chat.wait_for_post("did not get the whole thread"))["content"]
    assert "reply to that message and mention `@scout`" in notice["body"]
    assert notice["m.relates_to"]["event_id"] == root
    assert await chat.ledger.fetchval(NOTICES) == 1


@pytest.mark.suite("ci")
@pytest.mark.parametrize("has_relations", [True, False])
async def test_the_setting_includes_the_thread_up_to_its_limit(chat, has_relations):
    if not has_relations:
        chat.server.responses["/relations/"] = lambda *_: refuse(404, "M_UNRECOGNIZED")
    await chat.start(scout={"history_messages": 2})
    for count in (2, 3):
        root = chat.add_message("Lunch?", BOB)["event_id"]
        for _ in range(count):
            chat.add_message("Pizza", BOB, **in_thread(root))
        await chat.ask("@scout reply summary", **in_thread(root))
    assert [(text.count("Pizza"), NOTE in text) for text in chat.prompts] == [(2, False), (2, True)]
