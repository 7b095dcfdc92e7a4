"""An issue task states its result, and follows its repository's rules, on each kind of forge."""

import pytest

from corral.core.wire.issues import Assignment
from corral.local.servers.wait import until_true
from corral.runner.forge.reporting import lookups
from corral.runner.issues import tasks
from corral.runner.protocol.messages import Go, Query, RunState
from tests.contract.forge.test_forge_facts import gitea
from tests.harness.forge.gitea import GiteaRepository
from tests.harness.forge.mocks import GitHubMock, GitLabMock
from tests.unit.runner.runner_host import WAIT_S
from tests.unit.runner.turns.test_follow_ups import COWBOY
from tests.unit.runner.turns.test_homes import message
from tests.unit.runner.turns.test_issue_tasks import OPEN, Backlog

__all__ = ["gitea"]
pytestmark = pytest.mark.suite("full")
on_all = pytest.mark.parametrize("forge", [GitHubMock, GitLabMock, GiteaRepository], indirect=True)
RESULT = f"{COWBOY} issue result"


@pytest.fixture
def forge(request, tmp_path, blockbuster):
    blockbuster.deactivate()
    kind = getattr(request, "param", GitHubMock)
    if kind is GiteaRepository:
        made = GiteaRepository(request.getfixturevalue("gitea"), login="corral")
        made.bare = made.server.locate_with_login(made.repository)
        yield made
    else:
        with kind(tmp_path / "forge") as made:
            yield made


@pytest.fixture
async def backlog(runner, forge, clock, monkeypatch):
    monkeypatch.setattr(lookups, "FORGE_TIMEOUT_S", 60)
    monkeypatch.setattr(tasks, "FORGE_TIMEOUT_S", 60)
    forge.set_role("lead", "write")
    for title in ("Round the total", "Add a coupon", "Fix the tax"):
        forge.add_issue(title, "Please.", "lead")
    made = Backlog(runner, forge, clock)
    await made.open()
    return made


async def respond(backlog, number, steps, task):
    return await backlog.send(number, steps, starts=False, text="Go on.", task=task)


@on_all
async def test_a_result_lasts_until_the_next_request(backlog, forge):
    steps = f"show prompt\nsh {RESULT} failed First; {RESULT} asks 'Is {forge.token}   ours?'"
    prompt, facts = await backlog.send(1, steps)
    assert "cowboy issue result no-change" in prompt
    assert "is not published on the issue" in prompt
    assert (facts.outcome, facts.outcome_line) == ("asks", "Is [redacted] ours?")

    await backlog.restart(project={"forge_comments": True, "token_env": "SHOP_TOKEN"})
    prompt, retried = await backlog.send(1, "show prompt", starts=False)
    assert "That line is published on the issue" in prompt
    assert retried == facts

    steps = f"sh ({RESULT} asks ' '; {RESULT} failed {'x' * 301}; {RESULT} done Yes) 2>&1"
    errors, facts = await respond(backlog, 1, steps, "answer")
    assert errors.count("nothing was recorded") == 2
    assert "no-change" in errors
    assert (facts.outcome, facts.outcome_line) == ("", "")

    _, facts = await respond(backlog, 1, f"sh {RESULT} no-change Fixed", "second")
    assert facts.outcome == "no_change"
    _, facts = await respond(backlog, 1, f"sh {RESULT} failed Stuck; {OPEN}", "third")
    assert (facts.outcome, bool(facts.pull_number)) == ("", True)
    assert "is no issue task" in await backlog.say(f"sh {RESULT} asks Why 2>&1")


@pytest.mark.suite("ci")
async def test_the_next_runner_reports_the_result_of_an_interrupted_turn(backlog, runner):
    steps = f"sh {RESULT} asks Which; touch stated\nawait-cancel"
    (backlog.shop.home / "private/next-steps").write_text(steps)
    issue = Assignment(project="shop", number=1, starts=True, repository=backlog.repository)
    prepared = await runner.prepare("Do it.", **message("ada", session="one", issue=issue))
    runner.table.handle(Go(prepared.turn, 1))
    await until_true(lambda: any(runner.folder.rglob("stated")), WAIT_S, "the command")
    await backlog.restart()
    runner.table.handle(Query(((prepared.turn, 1),)))
    found = (await runner.wait_for(RunState)).issue_result
    assert (found.outcome, found.outcome_line) == ("asks", "Which")
