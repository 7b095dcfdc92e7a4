"""`cowboy pr` behaves alike on a real Gitea and on the mocks of GitHub and GitLab."""

import asyncio
import contextlib
import json
import secrets
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from urllib.error import HTTPError

import pytest

from corral.cowboy.cli import pr
from corral.local.servers.wait import until
from corral.runner.forge.api.client import ForgeError
from corral.runner.forge.api.forges import open_forge
from tests.harness.forge.gitea import OWNER, run_gitea
from tests.harness.forge.mocks import GitHubMock, GitLabMock, MockPull
from tests.harness.forge.pull_commands import BRANCH, start_agent


class GiteaRepository:
    """A real repository with the controls of a mock."""

    kind = "gitea"

    def __init__(self, server):
        self.server = server
        self.url = server.url
        self.token = server.create_token(["write:repository", "read:issue"])
        self.repository = server.create_repository(secrets.token_hex(4))

    def call(self, method, path, body=None):
        return self.server.call(method, f"/repos/{self.repository}{path}", body)

    @property
    def pulls(self):
        items = sorted(self.call("GET", "/pulls?state=all"), key=lambda item: item["number"])
        return [
            MockPull(i["number"], i["head"]["label"], i["base"]["ref"], i["title"], i["body"])
            for i in items
        ]

    def end_pull(self, number, state):
        def merge():
            try:
                self.call("POST", f"/pulls/{number}/merge", {"Do": "merge"})
            except HTTPError as error:  # until it has looked for conflicts
                error.close()
                return False
            return True

        if state == "merged":
            until(merge, what="the merge", timeout_s=30)
        else:
            self.call("PATCH", f"/pulls/{number}", {"state": state})

    def set_check(self, commit, name, state, log=""):
        status = {"context": name, "state": state, "description": log}
        self.call("POST", f"/statuses/{commit}", status)

    def add_comment(self, number, _author, text, path=""):
        if path:
            comments = [{"path": path, "body": text, "new_position": 1}]
            review = {"event": "COMMENT", "comments": comments}
            self.call("POST", f"/pulls/{number}/reviews", review)
        else:
            self.call("POST", f"/issues/{number}/comments", {"body": text})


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
    request = pr._describe_clone() | {"title": "Fix"}
    with ThreadPoolExecutor() as pool:
        list(pool.map(pr._ask_proxy, ["open"] * 3, [request] * 3))
    assert len(agent.forge.pulls) == 1
    assert agent.list_steps() == ["opening", "opened", "opened", "opened"]


def test_failure_among_many_checks_is_shown_until_its_rerun_passes(agent):
    forge = agent.forge
    commit = agent.push()
    agent.open()
    assert "has no checks" in agent.run("wait", "--settle", "1", status=2)
    forge.set_check(commit, "unit", "failure", "assert 1 == 2")
    for number in range(50):
        forge.set_check(commit, f"lint {number}", "success")
    forge.set_check(commit, "slow", "pending")
    assert "still pending" in agent.run("wait", "--timeout", "1", status=75)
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
