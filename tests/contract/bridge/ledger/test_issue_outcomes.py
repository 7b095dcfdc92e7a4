"""A task's row has what its agent has said in its last turn."""

from dataclasses import replace

import pytest

from corral.bridge import ports
from corral.core.wire import push_line
from corral.core.wire.issues import Result
from corral.core.wire.run_facts import RunFacts
from corral.core.wire.status_facts import Failure
from tests.contract.bridge.ledger.chat import DIRECT
from tests.contract.bridge.ledger.test_issue_rows import show
from tests.contract.bridge.ledger.test_issue_tasks import SETTINGS, backlog
from tests.unit.bridge.sample_events import reply

__all__ = ["backlog"]
pytestmark = pytest.mark.suite("ci")
SAID = "SELECT outcome, outcome_line, reply_start FROM bridge_issues"


def plan_turns(chat, *turns):
    """Let the task's next turns end with these fields of a view."""
    send, remaining = chat.agent.send, list(turns)

    async def receive(sent):
        response = await send(sent)
        if sent.chat and sent.chat.issue:
            return ports.Task(replace(response.view, **remaining.pop(0)))
        return response

    chat.agent.send = receive


def state(text, outcome="", line="", **fields):
    result = Result(outcome=outcome, outcome_line=line)
    return {"text": text, "facts": RunFacts(issue_result=result), **fields}


async def run_task(chat, backlog):
    """Return its result, once the ledger knows that post."""
    await chat.start(**SETTINGS)
    await backlog.accept(1)
    await chat.wait_for_row("SELECT state = 'ended' FROM bridge_issues")
    return await chat.wait_for_post("I cannot", DIRECT)


@pytest.mark.suite("quick")
async def test_an_answer_clears_the_question_and_a_command_does_not(chat, backlog):
    async def respond(text):
        await chat.outcome(await chat.write(text, room=DIRECT, **reply(result["event_id"])))
        return tuple(await chat.ledger.fetchrow(SAID))

    asking = f"(A note.)\n\nI cannot\ntell.\n\n{push_line.LABEL} No new push."
    plan_turns(
        chat,
        state(asking, "asks", "Which currency?"),
        state("Usage: none"),
        state("x" * 1000),
        state("Fine.", "of_a_later_release", "Why"),
    )
    result = await run_task(chat, backlog)
    asked = ("asks", "Which currency?", "I cannot tell.")
    assert tuple(await chat.ledger.fetchrow(SAID)) == asked
    assert await respond("!usage") == asked
    assert await respond("Euros.") == (None, "", "x" * 299 + "…")
    assert await respond("Thanks.") == (None, "", "Fine.")


async def test_without_a_pull_request_the_row_follows_the_last_reply(chat, backlog):
    async def respond(text):
        await chat.outcome(await chat.write(text, room=DIRECT, **reply(result["event_id"])))
        return await show(chat.ledger)

    failed = {"state": ports.TaskState.FAILED, "notice": "interrupted"}
    plan_turns(
        chat,
        state("I cannot tell.", "asks", "Which currency?"),
        state("It was interrupted.", failure=Failure(made_progress=True), **failed),
        state("Usage: none"),
        state("I looked again.", "no_change", "Fixed in May."),
    )
    result = await run_task(chat, backlog)
    row = await respond("Euros.")
    assert "its outcome is unknown" in row
    assert "I cannot tell" not in row
    assert "its outcome is unknown" in await respond("!usage")
    assert "**No change needed**" in await respond("Go on.")


async def test_an_interrupted_turn_has_its_outcome_and_no_reply(chat, backlog):
    failed = {"state": ports.TaskState.FAILED, "notice": "interrupted"}
    plan_turns(chat, state("It was interrupted.", "no_change", "Fixed in May.", **failed))
    await chat.start(**SETTINGS)
    await backlog.accept(1)
    await backlog.settle()
    assert tuple(await chat.ledger.fetchrow(SAID)) == ("no_change", "Fixed in May.", "")
