"""An issue task states its result, and follows its repository's rules, on each kind of forge."""

import re
from functools import partial

import pytest

from corral.core.wire.issues import Assignment
from corral.local.servers.wait import until_true
from corral.runner.forge import branch_prefixes
from corral.runner.forge.reporting import lookups
from corral.runner.issues import tasks
from corral.runner.protocol.messages import Go, Query, RunState
from corral.runner.protocol.names import session_id
from tests.contract.forge.test_forge_facts import gitea
from tests.harness.forge.gitea import GiteaRepository
from tests.harness.forge.mocks import GitHubMock, GitLabMock
from tests.unit.runner.runner_host import AGENT, WAIT_S
from tests.unit.runner.turns.test_cloning import COMMIT
from tests.unit.runner.turns.test_follow_ups import COWBOY, WORK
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


@on_all
async def test_the_prompt_names_the_guides_that_the_base_has_now(backlog, forge):
    github, gitlab = ".github/Pull_Request_Template.md", ".gitlab/merge_request_templates/Bug.md"
    prompt, _ = await backlog.send(1, "show prompt")
    assert "template" not in prompt
    backlog.shop.run(
        f"git clone -q {forge.bare} other; cd other; mkdir -p docs .github {gitlab[:-7]}; "
        f"echo SECRET RULE | tee docs/contributing.rst {github} {gitlab}; "
        f"git add .; {COMMIT} Rules; git push -q"
    )
    prompt, _ = await backlog.send(2, "show prompt")
    assert "contributing guide: `docs/contributing.rst`." in prompt
    assert f"fits: `{gitlab if forge.kind == 'gitlab' else github}`." in prompt
    assert "SECRET RULE" not in prompt


def accept_only_features(forge):
    if isinstance(forge, GiteaRepository):
        forge.call("POST", "/branch_protections", {"rule_name": "feature/*", "enable_push": True})
        forge.call("POST", "/branch_protections", {"rule_name": "**", "enable_push": False})
    else:
        hook = forge.bare / "hooks/pre-receive"
        hook.parent.mkdir(exist_ok=True)
        hook.write_text("#!/bin/sh\n! grep -qv ' refs/heads/feature/'\n")
        hook.chmod(0o755)


def is_moved(forge, branch, commit):
    return forge.read_branch(branch) != commit


def find_branch(forge, facts):
    return next(pull.branch for pull in forge.pulls if pull.number == facts.pull_number)


@on_all
async def test_a_prefix_gets_refused_work_past_a_server_that_wants_features(backlog, forge):
    accept_only_features(forge)
    refused, _ = await backlog.send(1, f"sh {WORK} 2>&1")
    assert "rejected" in refused
    await backlog.restart(project={"branch_prefix": "feature/"})
    steps = f"show prompt\nsh git push -q; {COWBOY} pr open --title Cart"
    prompt, rescued = await respond(backlog, 1, steps, "again")
    _, new = await backlog.send(2, f"sh {OPEN}")
    assert f"is now named {find_branch(forge, rescued)}." in prompt
    for facts in (rescued, new):
        assert re.fullmatch("feature/[0-9a-f]{8}", find_branch(forge, facts))
    assert "on the branch `feature/" in await backlog.say("!project")


@on_all
async def test_pushed_branches_outlast_each_change_of_the_prefix(backlog, forge):
    branches = {}
    for number, prefix in enumerate(["corral/", "feature/", "bots/ai-1/"], start=1):
        await backlog.restart(project={"branch_prefix": prefix})
        _, facts = await backlog.send(number, f"sh {OPEN}")
        await backlog.hear("pushed")
        branches[number] = find_branch(forge, facts)
        assert branches[number].startswith(prefix)
    for number, project in ((1, {"branch_prefix": "feature/"}), (2, {}), (3, {})):
        await backlog.restart(project=project)
        branch = branches[number]
        is_new = partial(is_moved, forge, branch, forge.read_branch(branch))
        reply, _ = await respond(backlog, number, f"sh {WORK}", "more")
        assert f"Pushed `{branch}`" in reply
        await backlog.hear("pushed")
        await until_true(is_new, WAIT_S, "a push")
        forge.set_check(forge.read_branch(branch), "unit", "failure")
        event, _ = await backlog.hear("turn")
        assert f"Pushed `{branch}`" in await backlog.run_job(event, f"sh {WORK}")
    other, _ = await respond(backlog, 1, "sh git push origin HEAD:feature/x 2>&1", "other")
    assert "may push only" in other


@pytest.mark.suite("ci")
async def test_a_rename_that_was_cut_off_is_completed(backlog, forge, runner, monkeypatch):
    def cut_off(_point):
        raise OSError

    await backlog.say(f"sh echo draft >file; git add .; {COMMIT} Work")
    await backlog.restart(project={"branch_prefix": "feature/"})
    with monkeypatch.context() as patch:
        patch.setattr(branch_prefixes, "crashpoint", cut_off)
        fields = message("ada", session=session_id(AGENT, "a2a", b"general"))
        assert (await runner.run("Push.", **fields)).outcome == "start_failed"
    await backlog.restart(project={"branch_prefix": "feature/"})
    await backlog.say(f"sh git push -q; {COWBOY} pr open --title Cart")
    (pull,) = forge.pulls
    assert pull.branch.startswith("feature/")
    assert forge.git("show", f"{pull.branch}:file") == "draft"
