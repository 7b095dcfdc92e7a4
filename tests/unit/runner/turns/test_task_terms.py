"""An issue task gets its chat's model, and never a looser mode."""

import pytest

from corral.core.wire import issue_terms, run_facts
from corral.core.wire.issue_terms import Terms, TermsQuery
from corral.core.wire.issues import Assignment, Model
from corral.core.wire.steering import STEER_ID
from corral.runner.acp.session.task_terms import REACHES_TASKS, find_mode_within
from corral.runner.vendors.registry import VENDORS
from tests.unit.runner.turns.test_homes import message
from tests.unit.runner.turns.test_issue_tasks import backlog
from tests.unit.runner.turns.test_project_tokens import mock

__all__ = ["backlog", "mock"]
CLAUDE = {"environment": {"AUTO_MODE": "replaces"}, "mode": "auto", "modes": ["plan"]}


async def write(backlog, text, **fields):
    return await backlog.runner.say(text, **message("ada", session="chat of ada"), **fields)


async def read_terms(backlog, repository):
    query = TermsQuery(repository, "").encode()
    return issue_terms.decode_terms(await write(backlog, query, approval=STEER_ID))


@pytest.mark.suite("ci")
async def test_a_task_runs_on_the_model_of_its_hand_over(backlog):
    await backlog.restart(**CLAUDE)
    assert (await backlog.ask(1)).model == Model()
    await write(backlog, "Hello.")
    assert (await backlog.ask(1)).model == Model("", "large")
    await write(backlog, "!model small")
    assert (await backlog.ask(1)).model == Model("small", "small")
    assert await read_terms(backlog, "other") == Terms(model=Model("small", "small"), mode="auto")

    reply, _ = await backlog.send(1, "show model", model="small")
    assert "small\n\n(Model: small.)" in reply
    await backlog.restart(**CLAUDE)
    reply, _ = await backlog.send(1, "show model", model="small", starts=False, task="reply")
    assert "small\n\n(Model: small.)" in reply
    reply, _ = await backlog.send(1, "show model", continues=True, handed_over_s=5)
    assert "large\n\n(Model: large.)" in reply

    gone = Assignment(
        project="shop", repository=backlog.repository, number=2, starts=True, model="gone"
    )
    result = await backlog.runner.run("Go.", **message("ada", session="issue 2", issue=gone))
    assert result.outcome == "start_failed"
    assert b"no longer offers the model gone" in result.reply + result.detail.encode()
    assert not run_facts.read(result.facts).issue_model


@pytest.mark.suite("ci")
async def test_a_stricter_mode_reaches_tasks_and_says_so(backlog):
    await backlog.restart(**CLAUDE)
    await backlog.send(1, "show mode")
    assert REACHES_TASKS in await write(backlog, "!mode plan")
    terms = await read_terms(backlog, backlog.repository)
    assert (terms.mode, terms.project) == ("plan", "shop")
    earlier, _ = await backlog.send(1, "show mode", starts=False, task="reply")
    later, _ = await backlog.send(2, "show mode")
    assert "plan\n\n(Model" in earlier
    assert "plan\n\n(Model" in later
    assert REACHES_TASKS not in await write(backlog, "!mode auto")

    await backlog.restart(command=["codex-acp"], environment={"INITIAL_AGENT_MODE": "read-only"})
    assert (await read_terms(backlog, "")).mode == "read-only"


@pytest.mark.suite("ci")
async def test_a_moved_task_keeps_to_its_first_agents_mode_and_label(backlog, mock):
    await backlog.restart(**CLAUDE)
    mock.set_label(1, "first", "lead")
    moved = {"mode_limit": "workspace-write", "by_label": True, "label": "first"}
    reply, _ = await backlog.send(1, "show mode", **moved)
    assert "default\n\n(Model" in reply
    task = Assignment(project="shop", repository=backlog.repository, number=1, **moved)
    refusal = await backlog.runner.say(
        "!mode auto", **message("ada", session="issue 1", issue=task)
    )
    assert "does not permit" in refusal


@pytest.mark.parametrize(
    ("limit", "found"),
    [
        ("bypassPermissions", "agent-full-access"),
        ("auto", "agent"),
        ("acceptEdits", "workspace-write"),
        ("plan", "read-only"),
        ("unheard-of", "read-only"),
    ],
)
def test_another_vendors_mode_is_never_exceeded(limit, found):
    (codex,) = (vendor for vendor in VENDORS if "agent" in vendor.mode_freedom)
    assert find_mode_within(limit, ["new", *codex.mode_freedom], codex) == found
