"""A real Gitea and the mocks of GitHub and GitLab give the same facts."""

import asyncio
import contextlib
import json
import re
from http.client import HTTPConnection

import pytest

from corral.local.servers.ports import free_port
from corral.local.servers.wait import until
from corral.runner.forge.api.client import ForgeError
from corral.runner.forge.facts import CheckState, Pull, ReviewVerdict
from corral.runner.forge.statuses.status import identify_failures
from tests.harness.forge.facts import ask, connect
from tests.harness.forge.gitea import GiteaRepository, run_gitea
from tests.harness.forge.mocks import GitHubMock, GitLabMock, Response

QUICK = pytest.mark.suite("quick")
CI = pytest.mark.suite("ci")
GITHUB = pytest.param(GitHubMock, marks=CI)
GITLAB = pytest.param(GitLabMock, marks=CI)


def on(*forges):
    return pytest.mark.parametrize("server", forges, indirect=True)


on_all = on(GITHUB, GITLAB, GiteaRepository)
on_all_and_quick = on(pytest.param(GitHubMock, marks=QUICK), GITLAB, GiteaRepository)


@pytest.fixture(scope="module")
def gitea(tmp_path_factory):
    with run_gitea(tmp_path_factory.mktemp("gitea")) as server:
        yield server


@pytest.fixture
def server(request, tmp_path):
    if request.param is GiteaRepository:
        yield GiteaRepository(request.getfixturevalue("gitea"), login="corral")
    else:
        with request.param(tmp_path / "forge") as mock:
            mock.page_size = 3
            yield mock


def open_pull(server):
    server.add_commit("fix", {"cart.py": "ours\n"})
    return ask(server, "create_pull", "fix", "main", "Fix", "Why", is_draft=False)


def read_states(server, commit, pull=None):
    """Return the jobs' states by name, and the states of the groups."""
    checks = ask(server, "list_checks", commit, pull)
    jobs = {check.name: check.state for check in checks if not check.is_group}
    return jobs, {check.state for check in checks if check.is_group}


def wait_for_conflict(server, number, *, is_expected):
    def read():
        has_conflict = ask(server, "read_pull", number).has_conflict
        assert is_expected or not has_conflict
        return has_conflict is is_expected

    until(read, what="the comparison", timeout_s=30)


@on_all
def test_pull_is_followed_from_its_creation_to_its_merge(server):
    created = open_pull(server)
    pull = ask(server, "read_pull", created.number)
    assert (pull.branch, pull.base, pull.title, pull.body) == ("fix", "main", "Fix", "Why")
    assert pull.author == ask(server, "read_own_login") == "corral"
    assert not pull.is_fork
    assert not pull.merges_itself
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ", pull.updated)
    assert ask(server, "read_pull", 99) is None
    assert ask(server, "read_issue", pull.number) is None

    head = server.add_commit("fix")
    server.add_commit("other")
    stacked = ask(server, "create_pull", "other", "fix", "Other", "", is_draft=True)
    assert stacked.base == "fix"
    stacked = ask(server, "update_pull", stacked, "Moved", None, "main")
    assert stacked.base == "main"
    assert stacked.is_draft
    assert {pull.branch for pull in ask(server, "list_open_pulls")} == {"fix", "other"}

    server.set_role("ada", "write")
    server.end_pull(stacked.number, "closed", "ada")
    assert ask(server, "read_pull", stacked.number).ended_by == "ada"
    server.set_auto_merge(pull.number)
    assert ask(server, "read_pull", pull.number).merges_itself
    server.end_pull(pull.number, "merged", "owner")
    merged = ask(server, "read_pull", pull.number)
    assert (merged.state, merged.ended_by, merged.head) == ("merged", "owner", head)
    assert ask(server, "list_open_pulls") == []


@on_all
@pytest.mark.parametrize("is_draft", [False, True])
def test_only_a_real_conflict_is_reported(server, is_draft):
    middle = "\n" * 9
    server.add_commit("main", {"cart.py": f"first{middle}last\n"})
    server.add_commit("fix", {"cart.py": f"ours{middle}last\n"})
    number = ask(server, "create_pull", "fix", "main", "Fix", "", is_draft=is_draft).number
    server.add_commit("main", {"cart.py": f"first{middle}theirs\n"})
    wait_for_conflict(server, number, is_expected=False)
    server.add_commit("main", {"cart.py": f"theirs{middle}theirs\n"})
    wait_for_conflict(server, number, is_expected=True)
    server.add_commit("fix", {"cart.py": f"theirs{middle}theirs\n"})
    wait_for_conflict(server, number, is_expected=False)
    if server.kind != "gitea":
        server.is_comparing = True
        assert ask(server, "read_pull", number).has_conflict is None


@on_all
def test_checks_have_their_states(server):
    commit = server.read_branch("main")
    assert read_states(server, commit) == ({}, set())
    server.set_check(commit, "docs", "skipped")
    assert read_states(server, commit)[0] == {"docs": CheckState.SKIPPED}
    server.set_check(commit, "unit", "cancelled")
    assert read_states(server, commit)[0]["unit"] == CheckState.CANCELLED
    server.set_check(commit, "unit", "failure")
    server.set_check(commit, "lint", "pending")
    server.set_check(commit, "deploy", "waiting")
    pull = None
    if server.kind == "gitea":  # only a fork's run can need approval
        assert read_states(server, commit)[0]["deploy"] == CheckState.RUNNING
        pull = Pull(1, "", "open", commit, is_fork=True)
    jobs, groups = read_states(server, commit, pull)
    assert (jobs["unit"], jobs["lint"], jobs["deploy"]) == ("failed", "running", "waiting")
    assert groups <= {CheckState.RUNNING}
    server.set_check(commit, "lint", "success")
    assert read_states(server, commit)[1] <= {CheckState.WAITING}


@on(GITHUB, GiteaRepository)
def test_run_that_its_twin_cancelled_is_superseded(server):
    commit = server.read_branch("main")
    server.set_check(commit, "unit", "success")
    server.add_cancelled_twin(commit)
    states = {check.state for check in ask(server, "list_checks", commit, None)}
    assert states == {CheckState.PASSED, CheckState.SUPERSEDED}


@on(GiteaRepository)
def test_required_check_is_missing_until_it_reports(server):
    pull = open_pull(server)
    rule = {"rule_name": "main", "enable_status_check": True, "status_check_contexts": ["CI / *"]}
    server.call("POST", "/branch_protections", rule)
    server.set_check(pull.head, "label", "success")
    assert read_states(server, pull.head, pull)[0] == {"label": "passed", "CI / *": "missing"}
    server.set_check(pull.head, "CI / unit (pull_request)", "success")
    assert set(read_states(server, pull.head, pull)[0].values()) == {"passed"}


@on(GiteaRepository)
def test_failure_is_the_same_as_that_of_a_push_to_the_base(server):
    pull = open_pull(server)
    base = server.read_branch("main")
    server.set_check(pull.head, "CI / unit (pull_request)", "failure", "Out of memory")
    checks = ask(server, "list_checks", pull.head, pull)
    assert checks[0].reason == "Out of memory"
    for event, expected in (("pull_request", set()), ("push", identify_failures(checks))):
        server.set_check(base, f"CI / unit ({event})", "failure")
        assert identify_failures(ask(server, "list_base_checks", base, "main")) == expected


@on(GITHUB, GITLAB)
@pytest.mark.parametrize("is_fine_grained", [False, True])
def test_failed_job_has_its_log_while_others_wait(server, is_fine_grained):
    server.is_fine_grained = is_fine_grained
    commit = server.read_branch("main")
    server.set_check(commit, "unit", "failure", "assert 1 == 2")
    server.set_check(commit, "smoke", "queued")
    checks = {check.name: check for check in ask(server, "list_checks", commit, None)}
    assert checks["smoke"].state == CheckState.RUNNING
    assert ask(server, "read_log", commit, checks["unit"].job) == "assert 1 == 2"
    server.set_check(commit, "deploy", "waiting")
    jobs, groups = read_states(server, commit)
    assert {jobs["smoke"], jobs["deploy"], *groups} == {CheckState.WAITING}


@on(GITHUB)
def test_timer_needs_no_person_and_unreachable_storage_is_named(server):
    commit = server.read_branch("main")
    server.has_reviewers = False
    server.set_check(commit, "deploy", "waiting")
    assert read_states(server, commit) == ({"deploy": "running"}, {"running"})
    server.intercept = lambda _: Response(302, b"", {"Location": f"http://localhost:{free_port()}"})
    with pytest.raises(ForgeError, match="download the log from localhost"):
        ask(server, "read_log", commit, "1")


@on(GITLAB)
def test_child_pipeline_is_read(server):
    commit = server.read_branch("main")
    server.set_check(commit, "lint", "success")
    server.set_check(commit, "unit", "failure", "assert 1 == 2", run="child")
    checks = [check for check in ask(server, "list_checks", commit, None) if not check.is_group]
    assert {c.name: c.state for c in checks} == {"lint": "passed", "trigger / unit": "failed"}
    assert ask(server, "read_log", commit, checks[-1].job) == "assert 1 == 2"


@on(GiteaRepository)
def test_collaborator_reads_the_log_of_an_action(server):
    headers = {"Content-Type": "application/json"}

    def call_as_runner(method, **fields):
        with contextlib.closing(HTTPConnection(server.url.removeprefix("http://"))) as http:
            path = f"/api/actions/runner.v1.RunnerService/{method}"
            http.request("POST", path, json.dumps(fields), headers)
            return json.load(http.getresponse())

    def find_failure():
        return [c for c in ask(server, "list_checks", commit, None) if c.state == "failed"]

    job = "{runs-on: any, steps: [{run: make}]}"
    files = {".gitea/workflows/ci.yml": f"on: push\njobs: {{a: {job}, b: {job}}}\n"}
    neighbour = GiteaRepository(server.server)  # so that ids differ from the runs' numbers
    first = neighbour.add_commit("main", files)
    until(lambda: ask(neighbour, "list_checks", first, None), what="the run", timeout_s=20)
    commit = server.add_commit("main", files)
    token = server.call("POST", "/actions/runners/registration-token")["token"]
    runner = call_as_runner("Register", name="test", token=token, labels=["any"])["runner"]
    headers.update({"x-runner-uuid": runner["uuid"], "x-runner-token": runner["token"]})
    task = until(lambda: call_as_runner("FetchTask").get("task"), what="the job", timeout_s=20)
    now = "2026-01-01T00:00:00Z"
    rows = [{"time": now, "content": "assert 1 == 2"}]
    call_as_runner("UpdateLog", taskId=task["id"], rows=rows, noMore=True)
    state = {"id": task["id"], "result": "RESULT_FAILURE", "stoppedAt": now}
    call_as_runner("UpdateTask", state=state)
    [failed] = until(find_failure, what="the failure", timeout_s=20)
    assert "assert 1 == 2" in ask(server, "read_log", commit, failed.job)


@on_all
def test_reviews_have_verdicts_and_threads(server):
    pull = open_pull(server)
    server.set_role("ada", "write")
    server.add_comment(pull.number, "eve", "Thanks")
    inline = [("cart.py", "Rename this")]
    server.add_review(pull.number, "ada", ReviewVerdict.CHANGES_REQUESTED, "Not yet", inline)
    server.add_review(pull.number, "bob", ReviewVerdict.APPROVED, "Fine")
    server.add_review(pull.number, "eve", ReviewVerdict.DISMISSED, "Ship it")
    server.add_review(pull.number, "corral", "pending", "Unsent", [("cart.py", "Unsent")])
    comments = ask(server, "list_comments", pull)
    texts = {comment.text: comment for comment in comments}
    assert texts.keys() - {""} == {"Thanks", "Not yet", "Rename this", "Fine", "Ship it"}
    assert len({comment.id for comment in comments}) == len(comments)
    verdicts = {(comment.author, comment.verdict) for comment in comments}
    assert {("ada", ReviewVerdict.CHANGES_REQUESTED), ("bob", ReviewVerdict.APPROVED)} <= verdicts
    assert ("eve", ReviewVerdict.APPROVED) not in verdicts
    rename = texts["Rename this"]
    assert (rename.place, rename.is_resolved, rename.is_outdated) == ("cart.py:1", False, False)
    assert rename.thread
    [review] = [comment for comment in comments if comment.id == rename.review]
    assert review.author == "ada"
    assert review.verdict
    server.resolve_threads(pull.number)
    server.add_comment(pull.number, "ada", "A new remark on that line", "cart.py")
    assert [c.text for c in ask(server, "list_comments", pull) if c.is_resolved] == ["Rename this"]


@on_all_and_quick
def test_only_proved_writers_may_write(server):
    async def check():
        async with connect(server) as forge:
            logins = ("ada", "adam", "nobody", "corral")
            assert [await forge.may_write(login) for login in logins] == [True, False, False, True]
            count = forge.client.requests
            assert await forge.may_write("ada")
            assert forge.client.requests == count > 0

    server.set_role("ada", "write")
    server.set_role("adam", "read")
    asyncio.run(check())


@on(GiteaRepository)
def test_member_of_a_reading_team_is_not_proved_to_write(server):
    call = server.server.call
    call("POST", "/orgs", {"username": "acme"})
    server.set_role("eve", "read")
    server.repository = call("POST", "/orgs/acme/repos", {"name": "shop"})["full_name"]
    server.set_role("corral", "write")
    server.set_role("ada", "write")
    assert ask(server, "may_write", "ada") is True
    units = {"repo.code": "read", "repo.pulls": "read"}
    fields = {"name": "readers", "units_map": units, "includes_all_repositories": True}
    team = call("POST", "/orgs/acme/teams", fields | {"permission": "read"})
    call("PUT", f"/teams/{team['id']}/members/eve")
    assert not ask(server, "may_write", "eve")


@on(pytest.param(GitHubMock, marks=QUICK), GITLAB)
def test_hidden_comments_are_left_out_and_bots_are_marked(server):
    pull = ask(server, "read_pull", server.add_pull("main"))
    server.set_role("linter", "bot")
    for _ in range(4):
        server.add_comment(1, "eve", "Hidden").is_hidden = True
    server.add_comment(1, "eve", "Hidden", "cart.py").is_hidden = True
    server.add_comment(1, "linter", "Old", "cart.py").is_outdated = True
    [old] = [comment for comment in ask(server, "list_comments", pull) if comment.text]
    assert (old.text, old.is_bot, old.is_outdated) == ("Old", True, True)
    if server.kind == "github":
        server.get_pull(1).is_queued = True
        assert ask(server, "read_pull", 1).merges_itself
        server.has_graphql = False
        assert ask(server, "list_comments", pull)[-1].is_resolved is None
    else:
        server.issues[server.add_issue("Secret", "", "ada")].is_confidential = True
        assert ask(server, "read_issue", 1) is None


@on_all
def test_issue_is_read_or_the_missing_scope_is_named(server):
    number = server.add_issue("Slow cart", "It takes a minute.", "eve")
    server.add_issue_comment(number, "ada", "Also here")
    ask(server, "check_issue_access")
    issue = ask(server, "read_issue", number)
    assert issue[2:8] == ("open", "Slow cart", "It takes a minute.", "eve", False, ())
    assert [(c.author, c.text) for c in ask(server, "list_issue_comments", issue)] == [
        ("ada", "Also here")
    ]
    assert ask(server, "read_issue", 99) is None
    assert ask(server, "read_pull", number) is None

    token = server.token
    if server.kind == "gitea":
        server.token = server.server.create_token(["write:repository"], "corral")
    else:
        server.may_read_issues = False
        ask(server, "check_access")
    for call in (["check_issue_access"], ["read_issue", number]):
        with pytest.raises(ForgeError, match=r"may not read issues: .*(Issues|read:issue|api)"):
            ask(server, *call)

    server.token = token
    server.may_read_issues = True
    server.has_issues = False
    if server.kind == "gitea":
        server.call("PATCH", "", {"has_issues": False})
    ask(server, "check_issue_access")
    assert ask(server, "read_issue", number) is None
