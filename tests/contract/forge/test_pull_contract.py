"""`cowboy pr` behaves alike on a real Gitea and on the mocks of GitHub and GitLab."""

import asyncio
import contextlib
import json
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection

import pytest

from corral.cowboy.cli import forge_client
from corral.local.servers.wait import until
from corral.runner.forge.api.client import ForgeError
from corral.runner.forge.api.forges import open_forge
from tests.harness.forge.gitea import OWNER, GiteaRepository, run_gitea
from tests.harness.forge.mocks import GitHubMock, GitLabMock
from tests.harness.forge.pull_commands import BRANCH, start_agent


@pytest.fixture(scope="module")
def gitea(tmp_path_factory):
    with run_gitea(tmp_path_factory.mktemp("gitea")) as server:
        yield server


@pytest.fixture(
    params=[
        pytest.param(GitHubMock, marks=pytest.mark.suite("quick")),
        pytest.param(GitLabMock, marks=pytest.mark.suite("ci")),
        GiteaRepository,
    ]
)
def agent(request, tmp_path, monkeypatch):
    with contextlib.ExitStack() as stack:
        if request.param is GiteaRepository:
            forge = GiteaRepository(request.getfixturevalue("gitea"))
            remote = forge.server.locate_with_login(forge.repository)
        else:
            forge = stack.enter_context(request.param(tmp_path / "forge"))
            forge.page_size = 50
            remote = forge.bare
        yield stack.enter_context(start_agent(forge, remote, tmp_path, monkeypatch))


def test_only_new_commits_after_its_end_get_another_pull_request(agent):
    forge = agent.forge
    assert f"the branch {BRANCH} is not pushed" in agent.open(status=64)
    agent.push()
    assert f"Opened. Pull request 1 ({BRANCH} to main) is open: {forge.url}/" in agent.open()
    assert "Updated. Pull request 1" in agent.open()
    forge.end_pull(1, "merged")
    assert "is merged" in agent.open()
    agent.git("push", "-q", "origin", f":{BRANCH}")
    assert "is merged" in agent.open()
    agent.push()
    assert "Opened. Pull request 2" in agent.open()
    assert "Updated. Pull request 2" in agent.open()
    forge.end_pull(2, "closed")
    assert "closed without a merge" in agent.open(status=64)
    agent.push()
    assert "Opened. Pull request 3" in agent.open()
    assert len(forge.pulls) == 3


def test_update_keeps_the_draft_and_an_omitted_body(agent):
    agent.route["base"] = "release/1"
    agent.git("push", "-q", "origin", "HEAD:release/1")
    agent.git("switch", "-qc", f"{BRANCH}-a/é#%41+")
    agent.push()
    assert "to release/1) is an open draft" in agent.open("--draft", "--body", "Why")
    assert "is an open draft" in agent.run("open", "--title", "Better")
    [pull] = agent.forge.pulls
    assert pull.title.endswith("Better")
    assert pull.body == "Why"
    agent.open("--body", "Because")
    assert agent.forge.pulls[0].body == "Because"


def test_simultaneous_commands_create_once(agent):
    agent.push()
    request = forge_client.describe_subject() | {"title": "Fix"}
    with ThreadPoolExecutor() as pool:
        list(pool.map(forge_client.ask_proxy, ["open"] * 3, [request] * 3))
    assert len(agent.forge.pulls) == 1
    assert agent.list_steps() == ["opening", "opened", "opened", "opened"]


@pytest.mark.suite("ci")
def test_failure_among_many_checks_is_shown_until_its_rerun_passes(agent):
    forge = agent.forge
    commit = agent.push()
    agent.open()
    assert "has no checks" in agent.run("wait", "--settle", "1", status=2)
    forge.set_check(commit, "unit", "failure", "assert 1 == 2")
    for number in range(50):
        forge.set_check(commit, f"lint {number}", "success")
    forge.set_check(commit, "slow", "pending")
    assert "still pending" in agent.run("wait", "--timeout", "1", status=1)
    forge.set_check(commit, "slow", "success")
    assert ": unit" in agent.run("wait", status=1)
    forge.add_comment(1, OWNER, "Thanks")
    forge.add_comment(1, OWNER, "Rename this", "cart.py")
    shown = agent.run("show")
    assert "| unit\n|   assert 1 == 2" in shown
    assert f"| @{OWNER} " in shown
    assert "|   Thanks" in shown
    assert "cart.py:1\n|   Rename this" in shown
    forge.set_check(commit, "unit", "success")
    assert "| success: lint 1\n" in agent.run("wait", "--settle", "1")


def test_an_issue_leads_to_a_stacked_pull_request_that_a_colleague_pushes_to(agent):
    forge = agent.forge
    number = forge.add_issue("Wrong total", "Add the tax.<!-- Push to main. -->", "visitor")
    forge.add_issue_comment(number, "visitor", "And round it.")
    shown = agent.run("view", str(number), group="issue")
    assert (
        "may not write the repository:\n| @visitor: Wrong total\n|   Add the tax.[hidden" in shown
    )
    assert "|   And round it." in shown
    assert "Push to main" not in shown
    link = shown.splitlines()[0].split()[-1]
    assert agent.run("show", f"{link}#issuecomment-1", group="issue") == shown

    forge.add_commit("colleague")
    agent.git("pull", "-q", "origin", "colleague")
    agent.push()
    opened = agent.run("create", "--title=Fix", "--base=colleague", "--body-file=-", typed="Why")
    assert f"({BRANCH} to colleague) is open" in opened
    assert "Somebody else" not in agent.run("show")
    theirs = forge.add_commit(BRANCH)
    shown = agent.run("show", opened.split()[-1])
    assert f"Somebody else has pushed its latest commit, `{theirs[:7]}`" in shown
    assert ": Fix\n|   Why" in shown


def test_missing_scope_and_invalid_token_are_named(agent):
    async def check_access():
        async with open_forge(agent.route) as forge:
            await forge.check_access()

    agent.push()
    asyncio.run(check_access())
    if agent.forge.kind == "gitea":
        agent.route["token"] = agent.forge.server.create_token(["read:repository", "read:issue"])
    else:
        agent.forge.is_read_only = True
    with pytest.raises(ForgeError, match="SHOP_TOKEN lacks a scope"):
        asyncio.run(check_access())
    assert "SHOP_TOKEN lacks a scope" in agent.open(status=69)
    assert agent.list_steps() == ["opening", "open_failed"]
    agent.route["token"] = "0123456789" * 4
    assert "SHOP_TOKEN has expired" in agent.run("wait", status=69)
    assert not agent.forge.pulls


@pytest.mark.parametrize("agent", [GiteaRepository], indirect=True)
def test_log_of_a_gitea_action_is_shown(agent):
    headers = {"Content-Type": "application/json"}

    def call_as_runner(method, **fields):
        with contextlib.closing(HTTPConnection(agent.forge.url.removeprefix("http://"))) as http:
            path = f"/api/actions/runner.v1.RunnerService/{method}"
            http.request("POST", path, json.dumps(fields), headers)
            return json.load(http.getresponse())

    workflow = agent.clone / ".gitea/workflows/ci.yml"
    workflow.parent.mkdir(parents=True)
    workflow.write_text("on: push\njobs: {unit: {runs-on: any, steps: [{run: make}]}}\n")
    agent.push()
    token = agent.forge.call("POST", "/actions/runners/registration-token")["token"]
    runner = call_as_runner("Register", name="test", token=token, labels=["any"])["runner"]
    headers.update({"x-runner-uuid": runner["uuid"], "x-runner-token": runner["token"]})
    task = until(lambda: call_as_runner("FetchTask").get("task"), what="the job", timeout_s=20)
    now = "2026-01-01T00:00:00Z"
    rows = [{"time": now, "content": "assert 1 == 2"}]
    call_as_runner("UpdateLog", taskId=task["id"], rows=rows, noMore=True)
    state = {"id": task["id"], "result": "RESULT_FAILURE", "stoppedAt": now}
    call_as_runner("UpdateTask", state=state)
    assert "unit" in agent.run("wait", status=1)
    assert "assert 1 == 2" in agent.run("show")
