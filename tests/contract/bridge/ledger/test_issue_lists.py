"""`!issues` reads each task's present state from the ledger, and `!issues 12` leads to the task."""

import pytest

from corral.bridge.issues import details
from corral.core import codec
from corral.core.wire.pulls import Lifecycle
from tests.contract.bridge.ledger.chat import DIRECT
from tests.contract.bridge.ledger.kit import ALICE, BOB, ROOM
from tests.contract.bridge.ledger.test_issue_tasks import FOREVER, SETTINGS, backlog
from tests.harness.bridge.issue_facts import make_pull
from tests.unit.bridge.sample_events import reply

__all__ = ["backlog"]
pytestmark = pytest.mark.suite("ci")
STORE_PULL = """INSERT INTO bridge_issue_facts (task_id, pull_number, pull_lifecycle, pull_facts)
                SELECT task_id, pull_number, $2, $3 FROM bridge_issues WHERE number = $1
                ON CONFLICT (task_id) DO UPDATE
                   SET pull_number = excluded.pull_number, pull_lifecycle = $2, pull_facts = $3"""
PUSH = """INSERT INTO bridge_pulls
                 (ghost, pull, number, room_id, plain, owner, has_person, context_id, task)
          SELECT ghost, 'p', 101, room_id, plain, sender, true, context_id, job_id
            FROM bridge_delegations WHERE event_id = $1
          ON CONFLICT (ghost, pull) DO UPDATE SET task = excluded.task"""


async def ask(chat, command, sender=ALICE, room=DIRECT):
    """Return the reply's text and its event, once a reply to that can be linked."""
    post = await chat.wait_for_post(await chat.write(command, sender, room), room)
    await chat.wait_for_row("SELECT true FROM bridge_links WHERE event_id = $1", post["event_id"])
    return post["content"]["body"], post["event_id"]


async def test_a_reply_to_the_details_reaches_the_task_only_for_its_owner(chat, backlog):
    await chat.start(**SETTINGS)
    await backlog.accept(12, 13, room_id=ROOM)
    await backlog.settle()
    (start,) = (sent for sent in backlog.sent if sent.chat.issue.number == 12)

    text, event = await ask(chat, "!issues 12", BOB, ROOM)
    assert text.endswith(details.ELSEWHERE)
    await chat.ask("reply mine", BOB, **reply(event))
    assert len(backlog.sent) == 2

    text, event = await ask(chat, "!issues #12", room=ROOM)
    assert text.endswith(details.REACHES)
    await chat.ask("And the tests?", **reply(event))
    assert [sent.context_id for sent in backlog.sent[2:]] == [start.context_id]
    assert "Issue 12 has no task here" in (await ask(chat, "!issues 12"))[0]


async def test_a_stop_in_reply_to_the_details_ends_a_waiting_task_and_is_named(chat, backlog):
    backlog.scripts = {1: FOREVER}
    backlog.set_processes(2)
    await chat.start(**SETTINGS)
    await backlog.accept(1, 2)
    await chat.wait_for_row("SELECT count(task_id) = 1 FROM bridge_delegations")
    for number, note in {2: details.NOT_STARTED, 1: details.REACHES}.items():
        text, event = await ask(chat, f"!issues {number}")
        assert text.endswith(note)
        await chat.write("!stop", room=DIRECT, **reply(event))
    await backlog.settle()
    text, _ = await ask(chat, "!issues 1 2")
    assert text.count(f"State: stopped by `{ALICE}`") == 2
    assert text.endswith(details.ELSEWHERE)
    assert (await ask(chat, "!issues"))[0] == "`app`: 2 issues\n\n2 stopped."
    assert (await ask(chat, "!issues all"))[0].endswith("- 1: stopped\n- 2: stopped")


async def test_an_old_task_is_listed_while_its_pull_request_is_open(chat, backlog):
    await chat.start(**SETTINGS)
    await backlog.accept(1, 2)
    await backlog.settle()
    await chat.ledger.execute("UPDATE bridge_issues SET ended_at = now() - interval '8 days'")
    for number, lifecycle in {1: Lifecycle.OPEN, 2: Lifecycle.MERGED}.items():
        facts = codec.encode(make_pull(lifecycle=lifecycle))
        await chat.ledger.execute(STORE_PULL, number, lifecycle, facts)
    assert "1 issue, $0.50\n\n**Ready**\n- 1: " in (await ask(chat, "!issues"))[0]
    assert "is merged" in (await ask(chat, "!issues 2"))[0]


async def test_a_task_that_waits_for_a_retry_or_an_answer_does_not_run(chat, backlog):
    backlog.scripts = {1: "fail progress", 2: "ask Which?"}
    await chat.start(**SETTINGS)
    await backlog.accept(1, 2)
    await chat.wait_for_row("SELECT true FROM bridge_delegations WHERE retry_at IS NOT NULL")
    await chat.wait_for_row("SELECT true FROM bridge_delegations WHERE state = 'awaiting_input'")
    text, _ = await ask(chat, "!issues")
    assert "**Needs you**\n- 2: it waits for your approval\n\n**Later**\n- 1: waits until" in text
    assert text.endswith("because the model's usage limit is reached")


async def test_the_reply_that_has_last_pushed_decides_whether_the_work_is_finished(chat, backlog):
    await chat.start(**SETTINGS)
    await backlog.accept(1)
    await backlog.settle()
    await chat.ledger.execute("UPDATE bridge_issues SET reason = 'task_cap'")
    await chat.ledger.execute(STORE_PULL, 1, Lifecycle.OPEN, codec.encode(make_pull()))
    _, event = await ask(chat, "!issues 1")
    going_on = await chat.write("Go on.", room=DIRECT, **reply(event))
    assert await chat.outcome(going_on) == "answered"
    assert "is unfinished" in (await ask(chat, "!issues"))[0]
    await chat.ledger.execute(PUSH, going_on)
    assert "**Ready**" in (await ask(chat, "!issues"))[0]

    backlog.scripts = {1: FOREVER}
    changing = await chat.write("Rename it.", room=DIRECT, **reply(event))
    await chat.wait_for_row("SELECT true FROM bridge_delegations WHERE state = 'awaiting_task'")
    await chat.ledger.execute(PUSH, changing)
    await chat.write("!stop", room=DIRECT, **reply(event))
    await chat.outcome(changing)
    assert "- 1: stopped, so [pull request 101]" in (await ask(chat, "!issues"))[0]


async def test_a_guest_sees_no_text_of_the_direct_chats_tasks(chat, backlog):
    backlog.scripts = {1: "reply A secret."}
    await chat.start(**SETTINGS)
    await backlog.accept(1, title="A secret")
    await backlog.settle()
    assert "secret" in (await ask(chat, "!issues"))[0]
    await chat.deliver(chat.server.set_member(DIRECT, BOB))
    for command in ("!issues", "!issues 1"):
        text, _ = await ask(chat, command, BOB)
        assert "it replied" in text
        assert "secret" not in text
