"""Late outbox entries become tasks, which a client finds with a cursor."""

import asyncio
import shutil
from dataclasses import replace

import pytest

from corral.core import codec
from corral.core.wire.a2a import LATE_OUTPUT_URI
from corral.core.wire.issues import LabelEvent, LabelKind, read_label_event
from corral.core.wire.pulls import EventKind, PullEvent
from corral.core.wire.run_facts import RunFacts
from corral.core.wire.status_facts import StatusFacts
from corral.gateway import relay
from tests.contract.gateway.test_conversations import NUMBERS, ends, serving, status_text

__all__ = ["ends"]


async def asked(ends, **options):
    """Return the inbox entry of a message that has had its reply."""
    await ends.send("build it", contextId="room", **options)
    entry = await ends.inbox()
    await ends.outbox(entry, "completed", "I will report.")
    return entry


async def post(ends, entry, content, outcome="completed", turn=None, **fields):
    turn = turn or f"scout.a2a.0.1-{next(NUMBERS)}"
    fields = {
        "content": content, "outcome": outcome, "slot": "late", "in_reply_to": "",
        "message_id": turn, "thread": entry["thread"], "sender": entry["sender"], **fields,
    }  # fmt: skip
    encoded = {name.encode(): value.encode() for name, value in fields.items()}
    await ends.gateway.apply_answer(
        relay.parse_outbox_entry("scout", b"%d-0" % next(NUMBERS), encoded)
    )
    return turn


async def listed(ends, after="0", wait_s=0, **options):
    wanted = {LATE_OUTPUT_URI: {"after": after, "waitSeconds": wait_s}}
    page = await ends.call("ListTasks", **wanted, **options)
    return [{"id": task["id"], **task["metadata"][LATE_OUTPUT_URI]} for task in page["tasks"]]


@pytest.mark.suite("quick")
async def test_each_output_is_one_task_of_the_same_client_and_context(ends):
    entry = await asked(ends, messageId="first")
    waiting = asyncio.create_task(listed(ends, wait_s=600))
    turn = await post(ends, entry, "built")
    (first,) = await waiting
    await post(ends, entry, "Redis lost it", "reply_lost", turn)
    await post(ends, entry, "stopped", "background_stopped")
    await post(ends, entry | {"thread": "purged"}, "nobody's")

    (second,) = await listed(ends, first["cursor"])
    assert await listed(ends) == [first, second]
    assert await listed(ends, client="bob") == []
    assert (first["followsTaskId"], first["followsMessageId"]) == (entry["thread"], "first")
    assert (first["user"], first["afterReply"]) == ("@ann:x", True)
    task = await ends.call("GetTask", id=first["id"])
    assert (task["contextId"], status_text(task)) == ("room", "built")
    assert [message["role"] for message in task["history"]] == ["ROLE_AGENT"]
    assert (await ends.call("GetTask", id=second["id"]))["status"]["state"] == "TASK_STATE_FAILED"
    counts = {result: count for (_, result), count in ends.gateway.late_results.items()}
    assert counts == {"created": 2, "repeated": 1, "skipped": 1}


@pytest.mark.suite("quick")
async def test_an_event_of_a_pull_request_outlives_all_tasks_of_its_channel(ends):
    entry = await asked(ends)
    event = PullEvent(id="e1", kind=EventKind.TURN, pull="p", number=12, audience=("ann",))
    fields = {
        "corral_facts": StatusFacts(carried=RunFacts(pull_event=event).to_json()).encode(),
        "channel": entry["channel"],
    }
    for thread in ("", "purged"):
        await post(ends, entry | {"thread": thread}, "A check failed.", **fields)
        await post(ends, entry | {"thread": thread}, "stranger", **fields | {"channel": "other"})
        await post(ends, entry | {"thread": thread}, "no event", channel=entry["channel"])
        (task,) = await listed(ends)
        assert (codec.convert(task["pullEvent"], PullEvent), task["pullNotice"]) == (
            event,
            "A check failed.",
        )
        assert (await ends.call("GetTask", id=task["id"]))["contextId"] == "room"
        ends.gateway.limits = replace(ends.gateway.limits, retention_s=-1)
        await ends.gateway.sweep()
        assert await listed(ends) == []


@pytest.mark.suite("ci")
async def test_a_labels_event_needs_no_task_and_is_listed_only_on_request(ends):
    event = LabelEvent(id="e1", kind=LabelKind.ADDED, project="shop", repository="r1", number=12)
    facts = StatusFacts(carried=RunFacts(label_event=event).to_json()).encode()
    await post(ends, {"thread": "", "sender": ""}, "Labelled.", corral_facts=facts)
    assert await listed(ends) == []
    page = await ends.call("ListTasks", **{LATE_OUTPUT_URI: {"after": "0", "labelEvents": True}})
    (late,) = (task["metadata"][LATE_OUTPUT_URI] for task in page["tasks"])
    assert (read_label_event(late["labelEvent"]), late["labelNotice"]) == (event, "Labelled.")


@pytest.mark.parametrize("how", ["answer", "cancel", "withdraw"])
@pytest.mark.suite("quick")
async def test_a_late_question_ends_like_any_other(ends, how):
    entry = await asked(ends)
    turn = await post(ends, entry, "May I?", "input_required", corral_approval="q-1")
    task_id = (await listed(ends))[0]["id"]
    assert await ends.send("yes", taskId=task_id, user="@bob:x") == "not_the_asker"
    if how == "cancel":
        await ends.call("CancelTask", id=task_id)
        assert (await ends.inbox())["cancels"] == turn
        return
    if how == "answer":
        await ends.send("yes", taskId=task_id)
    else:
        await post(ends, entry, "", "progress", turn, slot="progress", corral_withdrawn="q-1")
    answer = await ends.inbox()
    assert (answer["channel"], answer["corral_approval"]) == (entry["channel"], "q-1")
    assert status_text(await ends.outbox(answer, "completed", "Approved.")) == "Approved."


@pytest.mark.suite("quick")
async def test_a_cursor_stays_valid_after_a_restore(tmp_path):
    async with serving(tmp_path) as ends:
        entry = await asked(ends)
    await asyncio.to_thread(shutil.copy, tmp_path / "gateway.db", tmp_path / "backup")
    async with serving(tmp_path) as ends:
        await post(ends, entry, "before")
        (before,) = await listed(ends)
    await asyncio.to_thread(shutil.copy, tmp_path / "backup", tmp_path / "gateway.db")
    async with serving(tmp_path) as ends:
        await post(ends, entry, "after")
        assert len(await listed(ends, before["cursor"])) == 1


@pytest.mark.suite("quick")
async def test_late_tasks_are_cleared_once_read_and_then_purged(ends):
    gateway, entry = ends.gateway, await asked(ends)
    await post(ends, entry, "read")
    await post(ends, entry, "unread")
    read, unread = await listed(ends)
    await ends.call("GetTask", id=read["id"])
    gateway.limits = replace(gateway.limits, content_kept_s=-1)
    await gateway.sweep()
    assert await listed(ends) == [unread]
    gateway.limits = replace(gateway.limits, retention_s=-1)
    assert (await gateway.sweep()).forgotten == 3


@pytest.mark.parametrize("wanted", [{}, [], {"after": "-1"}, {"after": "9" * 19}, "0"])
async def test_a_bad_cursor_is_refused(ends, wanted):
    assert await ends.call("ListTasks", **{LATE_OUTPUT_URI: wanted}) == "invalid_params"
