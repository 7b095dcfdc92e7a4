"""A label's event is one task, withdrawal or notice in its owner's direct chat."""

import itertools
from dataclasses import replace

import pytest

from corral.bridge import ports
from corral.bridge.intake.notices import room_notices
from corral.core.wire.issues import LabelEvent, LabelKind
from corral.core.wire.run_facts import RunFacts
from tests.contract.bridge.ledger.chat import DIRECT, SCOUT
from tests.contract.bridge.ledger.kit import ALICE, BOB

pytestmark = pytest.mark.suite("ci")
CURSORS = itertools.count(1)
TASKS = "SELECT owner, room_id, by_label, reason FROM bridge_issues ORDER BY accepted_at"


async def emit(chat, name, kind=LabelKind.ADDED, owner="", sighting=""):
    cursor = next(CURSORS)
    event = LabelEvent(id=name, kind=kind, project="app", repository="r1", number=12, owner=owner)
    event = replace(event, sighting=sighting, title="Fix the cart")
    fields = {"facts": RunFacts(label_event=event), "notice": f"News {name}."}
    chat.agent.late.put_nowait(ports.LateTask(cursor, name, "labels", "", "", True, "", **fields))
    await chat.wait_for_row("SELECT cursor = $1 FROM bridge_late_cursors", cursor)


async def test_only_a_new_label_starts_another_task(chat, monkeypatch):
    monkeypatch.setattr(room_notices, "INTERVAL_S", 0.05)
    chat.agent.card_answer = ports.Unreachable("offline")  # so that a task stays waiting
    await chat.start(allowed_senders=[ALICE])
    await emit(chat, "first")
    await emit(chat, "second")
    await chat.wait_for_post("already taken", DIRECT)
    await chat.write("!issues", room=DIRECT)
    await chat.wait_for_post("- 12 `Fix the cart`: waits", DIRECT)
    await emit(chat, "removed", LabelKind.REMOVED)
    await chat.wait_for_post("withdrawn", DIRECT)
    for name in ("first", "second"):
        await emit(chat, name)
    withdrawn = (ALICE, DIRECT, True, "withdrawn")
    assert list(map(tuple, await chat.ledger.fetch(TASKS))) == [withdrawn]
    await emit(chat, "third")
    assert list(map(tuple, await chat.ledger.fetch(TASKS))) == [withdrawn, (*withdrawn[:3], None)]
    for name in ("old", "old", "last"):
        await emit(chat, name, LabelKind.NOTICE)
    await chat.wait_for_post("News last.", DIRECT)
    assert len(chat.find_posts("News old.", DIRECT)) == 1


@pytest.mark.suite("quick")
async def test_only_a_task_that_has_not_begun_returns_with_its_label(chat, monkeypatch):
    monkeypatch.setattr(room_notices, "INTERVAL_S", 0.05)
    chat.agent.card_answer = ports.Unreachable("offline")
    reasons = "SELECT array_agg(reason) FROM bridge_issues"
    await chat.start(allowed_senders=[ALICE])
    await emit(chat, "added", sighting="first")
    for sighting in ("second", "third"):
        await emit(chat, "removed", LabelKind.REMOVED, sighting=sighting)
        await emit(chat, "added", sighting="first")  # a repeated delivery
        assert await chat.ledger.fetchval(reasons) == ["withdrawn"]
        await emit(chat, "added", sighting=sighting)
        assert await chat.ledger.fetchval(reasons) == [None]
    await chat.wait_for(lambda: len(chat.find_posts("label is back", DIRECT)) == 2, "the notices")
    end = "UPDATE bridge_issues SET state = 'ended', ended_at = now(), reason = $1, continues = $2"
    for reason, has_begun in (("answered", False), ("stopped", False), ("withdrawn", True)):
        await chat.ledger.execute(end, reason, has_begun)
        await emit(chat, "added", sighting=reason)
        assert await chat.ledger.fetchval(reasons) == [reason]
    await chat.ledger.execute(end, "unlabelled", False)
    await emit(chat, "added", sighting="last")
    assert await chat.ledger.fetchval(reasons) == [None]


async def test_a_task_goes_to_the_direct_chat_where_its_owner_last_wrote(chat):
    chat.agent.card_answer = ports.Unreachable("offline")
    newer = "!newer:example.org"
    chat.server.create_room(newer, ALICE, SCOUT)
    await chat.start(allowed_senders=[ALICE])
    for time_ms, room in enumerate((newer, DIRECT, newer), 1):
        chat.add_message("Hello.", room=room)["origin_server_ts"] = time_ms
        await emit(chat, f"added {time_ms}")
        await emit(chat, f"removed {time_ms}", LabelKind.REMOVED)
    assert [task["room_id"] for task in await chat.ledger.fetch(TASKS)] == [newer, DIRECT, newer]


async def test_without_an_owner_nothing_starts_and_the_doctor_learns_why(chat):
    why = "SELECT skipped_why FROM bridge_late_cursors"
    await chat.start(allowed_senders=[ALICE, BOB])
    await emit(chat, "nobodys")
    assert await chat.ledger.fetchval(why) == "issue_owner_not_set"
    await emit(chat, "bobs", owner=BOB)
    assert await chat.ledger.fetchval(why) == "issue_owner_no_direct_chat"
    await chat.start(allowed_senders=[BOB])
    await emit(chat, "banned", owner=ALICE)
    assert await chat.ledger.fetchval(why) == "issue_owner_sender_not_allowed"
    assert await chat.ledger.fetch(TASKS) == []


async def test_the_operator_is_alerted_if_the_owner_has_no_direct_chat(chat):
    await chat.start(allowed_senders=[ALICE, BOB], operator=ALICE)
    await emit(chat, "bobs", owner=BOB)
    alert = (await chat.wait_for_post("issue_owner_no_direct_chat", DIRECT))["content"]["body"]
    assert "the latest is on issue 12" in alert
    assert "add the label anew" in alert
