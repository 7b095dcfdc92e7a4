"""A long task shows its step, and an interrupted one what was done."""

from dataclasses import replace

import pytest

from corral.bridge import ports
from corral.bridge.matrix.messages import PLACEHOLDER
from corral.bridge.worker.following import progress, steps
from corral.bridge.worker.job.homeserver import Homeserver
from corral.core.wire.status_facts import Failure, Todo
from tests.contract.bridge.ledger.chat import DIRECT
from tests.contract.bridge.ledger.kit import ALICE, ROOM

FAST = {"placeholder_after_s": 0, "partial_output_interval_s": 0.01}
LIST = "Finished: ran `pytest`. There may be more."
STORED = "SELECT string_agg(d::text, '') FROM bridge_delegations AS d"


@pytest.fixture
def status(chat, monkeypatch):
    """Its fields replace those of a working task. The minute has passed."""
    fields, get = {}, chat.agent.get

    async def get_changed(*task):
        view = (await get(*task)).view
        return ports.Task(
            replace(view, **fields) if view.state is ports.TaskState.WORKING else view
        )

    monkeypatch.setattr(chat.agent, "get", get_changed)
    monkeypatch.setattr(progress, "MESSAGE_AFTER_S", 0)
    return fields


def list_messages(chat):
    posts = chat.find_posts(PLACEHOLDER, DIRECT)
    return [post for post in posts if "m.new_content" not in post["content"]]


@pytest.mark.suite("quick")
async def test_the_step_and_the_list_are_shown_and_then_erased(chat, status):
    await chat.start(**FAST)
    status["text"] = "pytest\n`-x` ."
    asked = await chat.write("task inf done", room=DIRECT)
    await chat.wait_for_post("Latest step: `pytest '-x' .`.", DIRECT)
    await chat.write("!status", room=DIRECT)
    await chat.wait_for_post("s old). Latest step: `pytest '-x' .`.", DIRECT)
    status.update(state=ports.TaskState.FAILED, notice="interrupted", text=f"Oh.\n\n{LIST}")
    assert await chat.outcome(asked) == "task_interrupted"
    (notice,) = chat.find_posts(LIST, DIRECT)
    assert notice["content"]["body"].endswith(f"unknown.\n\n{LIST}\n\nSend !retry to run it again.")
    assert "pytest" not in await chat.ledger.fetchval(STORED)

    status.update(state=ports.TaskState.FAILED, notice="timeout", text=f"Too slow.\n\n{LIST}")
    await chat.ask("task inf done", room=DIRECT)
    assert len(chat.find_posts(LIST, DIRECT)) == 2
    assert "pytest" not in await chat.ledger.fetchval(STORED)


@pytest.mark.suite("ci")
async def test_facts_count_and_wording_does_not(chat, status):
    await chat.start(**FAST)
    status.update(text="pytest", todo=Todo("Fix\n`it` now", 2, 5))
    asked = await chat.write("task inf done", room=DIRECT)
    await chat.wait_for_post("To-do: 2 of 5 done, now `Fix 'it' now`. Latest step:", DIRECT)
    status.update(state=ports.TaskState.FAILED, notice="interrupted", text=f"Oh.\n\n{LIST}")
    status["failure"] = Failure("Pushed.")
    await chat.outcome(asked)
    assert chat.find_posts("Pushed.", DIRECT)
    assert not chat.find_posts(LIST, DIRECT)

    for text, failure, ending in (
        ("Stuck.", Failure(nothing_ran=True), "Send !retry"),
        ("Nothing ran this time.", Failure(), "Part of the work may have run."),
        (
            "Used up.",
            Failure(resets_at_ms=4_102_488_000_000),
            "To continue then, send `!retry at 2100",
        ),
        ("Older. Nothing ran this time.", None, "Send !retry"),
    ):
        status.update(notice="agent_error", text=text, failure=failure)
        await chat.ask("task inf done", room=DIRECT)
        assert chat.find_posts(text, DIRECT)[0]["content"]["body"].startswith(f"{text}\n\n{ending}")


async def test_one_message_lasts_across_a_question(chat, status):
    await chat.start(**FAST)
    asked = await chat.write("task inf the answer", room=DIRECT)
    message = await chat.wait_for_post(PLACEHOLDER, DIRECT)
    chat.agent.tasks["task-1"].state = ports.TaskState.INPUT_REQUIRED
    await chat.wait_for_question()
    status["text"] = "second step"
    await chat.write("yes", room=DIRECT)
    edit = await chat.wait_for_post("second step", DIRECT)
    assert edit["content"]["m.relates_to"]["event_id"] == message["event_id"]
    chat.agent.finish()
    assert await chat.outcome(asked) == "answered"
    assert "m.relates_to" not in chat.find_posts("the answer: yes", DIRECT)[0]["content"]
    assert list_messages(chat) == [message]


async def test_a_cross_on_the_message_cancels(chat, status):
    await chat.start(**FAST)
    asked = await chat.write("task inf done", room=DIRECT)
    message = await chat.wait_for_row("SELECT progress_event_id FROM bridge_delegations")
    relation = {"rel_type": "m.annotation", "event_id": message, "key": "\N{CROSS MARK}"}
    await chat.deliver(chat.server.add(DIRECT, ALICE, "m.reaction", {"m.relates_to": relation}))
    assert "canceled" in await chat.outcome(asked)
    assert chat.find_posts("Stopped.", DIRECT)


@pytest.mark.parametrize("room", [DIRECT, ROOM])
async def test_silence_is_named_until_it_ends(chat, status, monkeypatch, room):
    monkeypatch.setattr(steps, "SILENT_AFTER_S", 0.2)
    status["reports_progress"] = True
    await chat.start(**FAST, time_zone="Asia/Tokyo")
    await chat.write("@scout task inf done", room=room)
    assert (await chat.wait_for_post(steps.SILENT, room))["content"]["body"].endswith(
        " JST, for about a minute."
    )
    seen = len(chat.server.events)
    status["status_time"] = "later"
    edits = await chat.wait_for(lambda: chat.server.timeline(room, seen), "an edit")
    assert edits[0]["content"]["m.new_content"]["body"] == PLACEHOLDER


@pytest.mark.suite("ci")
@pytest.mark.parametrize(
    ("reports", "text", "is_named"), [(False, "Heard", False), (None, "", False), (None, "a", True)]
)
async def test_silence_needs_an_agent_that_reports(
    chat, status, monkeypatch, reports, text, is_named
):
    monkeypatch.setattr(steps, "SILENT_AFTER_S", 0)
    status.update(reports_progress=reports, text=text)
    await chat.start(**FAST)
    await chat.write("task inf done", room=DIRECT)
    message = await chat.wait_for_post(PLACEHOLDER, DIRECT)
    assert (steps.SILENT in message["content"]["body"]) == is_named


@pytest.mark.parametrize("why", ["early", "bridged", "off", "rate"])
async def test_no_message(chat, status, monkeypatch, why):
    if why == "early":
        monkeypatch.setattr(progress, "MESSAGE_AFTER_S", 3600)
    if why == "bridged":
        chat.server.set_state(DIRECT, "m.bridge", "signal", protocol={"id": "signal"})
    if why == "rate":
        monkeypatch.setattr(Homeserver, "has_spare_rate", lambda *_: False)
    await chat.start(**FAST, max_task_progress_posts=0 if why == "off" else 3)
    assert await chat.ask("task 0.1 done", room=DIRECT) == "answered"
    assert list_messages(chat) == []
