"""A label's event is one task, withdrawal or notice in its owner's direct chat."""

import itertools

import pytest

from corral.bridge import ports
from corral.bridge.intake.notices import room_notices
from corral.core.wire.issues import LabelEvent, LabelKind
from corral.core.wire.run_facts import RunFacts
from tests.contract.bridge.ledger.chat import DIRECT
from tests.contract.bridge.ledger.kit import ALICE, BOB

pytestmark = pytest.mark.suite("ci")
CURSORS = itertools.count(1)
TASKS = "SELECT owner, room_id, by_label, reason FROM bridge_issues ORDER BY accepted_at"


async def emit(chat, name, kind=LabelKind.ADDED, owner=""):
    cursor = next(CURSORS)
    event = LabelEvent(id=name, kind=kind, project="app", repository="r1", number=12, owner=owner)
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
