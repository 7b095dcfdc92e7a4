"""`cowboy pr` with unreliable forges and untrusted text."""

import base64
import time

import pytest

from corral.local.servers.ports import free_port
from corral.runner.forge.api.github import GitHub
from corral.runner.forge.commands import pull_opening
from corral.runner.forge.comments import posting
from corral.runner.forge.routes import URL_VARIABLE
from tests.harness.forge.mocks import GitHubMock, GitLabMock, MockPull, Response
from tests.harness.forge.pull_commands import BRANCH, SECRET, start_agent
from tests.suites import sample_cases

on_gitlab = pytest.mark.parametrize("forge", [GitLabMock], indirect=True)
on_both = pytest.mark.parametrize("forge", [GitHubMock, GitLabMock], indirect=True)
gitlab_in_ci = pytest.mark.parametrize(
    "forge", sample_cases([GitHubMock, GitLabMock], every=2), indirect=True
)
in_ci = pytest.mark.suite("ci")


@pytest.fixture
def forge(request, tmp_path):
    with getattr(request, "param", GitHubMock)(tmp_path / "forge") as mock:
        yield mock


@pytest.fixture
def agent(forge, tmp_path, monkeypatch):
    with start_agent(forge, forge.bare, tmp_path, monkeypatch) as agent:
        agent.head = agent.push()
        yield agent


def answer(forge, bodies):
    """Replace the responses for paths below the repository."""
    responses = {forge.api_path + path: Response(200, body) for path, body in bodies.items()}
    forge.intercept = lambda request: responses.get(request.path)


@on_both
def test_pull_requests_of_forks_and_other_conversations_stay_untouched(agent, forge):
    forge.pulls.append(MockPull(1, BRANCH, "main", "Theirs", "", is_fork=True))
    forge.pulls.append(MockPull(2, f"{BRANCH}3", "main", "Theirs", ""))
    agent.git("switch", "-qc", f"{BRANCH}3")
    agent.git("push", "-qu", "origin", "HEAD")
    assert "may push" in agent.open(status=64)
    agent.git("switch", "-q", BRANCH)
    assert f"Pull request 3 ({BRANCH} to main)" in agent.open()
    assert [pull.title for pull in forge.pulls] == ["Theirs", "Theirs", "Fix"]


@in_ci
def test_a_colleagues_branch_stands_for_no_other_at_the_same_commit(agent, forge):
    agent.open()
    agent.git("switch", "-qc", "feature")
    agent.git("push", "-q", "origin", "HEAD")
    shown = agent.run("show")
    assert shown.startswith("feature has no pull request.")
    assert "cowboy pr open" not in shown
    assert "Some checks start only for a pull request." in shown
    assert "Some checks start" not in agent.run("wait", "1", status=2)


@in_ci
@on_gitlab
def test_a_job_counts_only_in_its_own_pipeline(agent, forge):
    forge.set_check(agent.head, "unit", "success")

    def ignore_filter(request):
        response = forge.respond(request)
        if request.path.endswith("/statuses"):
            replaced = {"id": 99, "pipeline_id": 99, "name": "old", "status": "failed"}
            response.body.append(response.body[0] | replaced)
        return response

    forge.intercept = ignore_filter
    assert "old" not in agent.run("wait")


@on_gitlab
def test_quick_actions_stay_text_and_secrets_are_redacted(agent, forge, monkeypatch):
    monkeypatch.setenv("SHOP_PASSWORD", "only-in-the-sandbox")
    body = f" /merge\n\r/MER\rGE\n/assign @a\n/usr/bin/env\n{SECRET} only-in-the-sandbox"
    for _ in ("create", "update"):
        agent.run("open", "--title", f"Fix\n{SECRET}", "--body", body)
        [pull] = forge.pulls
        assert pull.state == "open"
        assert pull.title == "Fix [redacted]"
        assert pull.body == " \\/merge\n\\/MERGE\n\\/assign @a\n/usr/bin/env\n[redacted] [redacted]"


@in_ci
def test_lost_response_still_gives_the_link(agent, forge):
    def lose_response(request):
        response = forge.respond(request)
        return Response(0) if request.method == "POST" else response

    forge.intercept = lose_response
    assert "/pull/1" in agent.open()
    assert agent.list_steps() == ["opening", "opened"]


def test_repeat_looks_again_for_a_creation_that_timed_out(agent, forge, clock):
    clock.skip_waits(posting, 5)
    forge.intercept = lambda request: Response(504) if request.method == "POST" else None
    assert "repeat the command" in agent.open(status=69)
    late = [request for request in forge.requests if request.method == "POST"]

    def finish_late(request):
        response = forge.respond(request)
        if late and request.path.endswith("/pulls"):
            forge.respond(late.pop())
        return response

    forge.intercept = finish_late
    assert "/pull/1" in agent.open()
    assert agent.list_steps() == ["opening", "opened"]


def test_nothing_is_opened_without_a_record(agent, forge, monkeypatch):
    def refuse(*_):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(pull_opening, "record_intent", refuse)
    assert "No space left" in agent.open(status=69)
    assert not forge.pulls


@in_ci
def test_unpushed_commit_gets_no_result_of_an_earlier_one(agent, forge):
    forge.set_check(forge.add_commit(BRANCH), "unit", "success")
    agent.run("wait", "--settle", "1")  # the server may be ahead
    agent.commit()
    assert "git push origin" in agent.run("wait", status=64)
    assert "git push origin" in agent.open(status=64)
    assert "is not pushed" in agent.run("show")


@pytest.mark.suite("ci")
@pytest.mark.parametrize("kind", ["reset", "retry-after"])
def test_wait_respects_a_rate_limit_and_survives_an_outage(agent, forge, kind):
    reset = {"X-RateLimit-Remaining": "0", "X-RateLimit-Reset": str(int(time.time()) + 900)}
    limit = Response(403, {}, reset if kind == "reset" else {"Retry-After": "900"})
    faults = [limit, limit, Response(502), Response(200, b"<html>"), Response(200, {})]
    times = []

    def fail(_):
        times.append(agent.clock.now)
        return faults.pop(0) if faults else None

    forge.intercept = fail
    forge.set_check(agent.head, "unit", "success")
    assert "rate limit" in agent.run("wait", "--timeout", "60", status=75)
    assert times == [0]
    agent.run("wait")
    assert times[2] > 600


@gitlab_in_ci
def test_other_peoples_text_is_marked_bounded_and_free_of_escapes(agent, forge):
    agent.open()
    encoded = base64.b64encode(forge.token.encode()).decode()
    text = f"EVIL\x1b]0;x\x07\nEVIL\rEVIL\u2028EVIL\x9b\u202e\ud800\n@boss {forge.token} {encoded}"
    log = "EVIL\n" * 5000 + "\x1b[31mthe cause\x1b[0m"
    forge.set_check(agent.head, text, "failure", log)
    for number in range(9):
        forge.add_comment(1, text, f"comment {number} {text * 60}", text)
    shown = agent.run("show")
    assert len(shown) < 16_000
    assert "|   the cause\n" in shown
    assert "comment 8" in shown
    assert "`cowboy pr show 1 --page 2` prints the next" in shown
    shown += agent.run("show", "--page", "2")
    assert encoded[:20] not in shown
    for line in shown.split("\n"):
        assert line.isprintable()
        assert line.startswith("| ") or "EVIL" not in line
        assert not line.startswith("| @boss")


@in_ci
def test_a_conflict_is_no_success_and_a_comparison_is_no_conflict(agent, forge):
    agent.open()
    forge.set_check(agent.head, "label", "success")
    forge.add_commit("main", {"cart.py": "other"})
    forge.is_comparing = True
    assert "has not yet said whether it conflicts" in agent.run("checks", "--settle", "1")
    forge.is_comparing = False
    for shown in (agent.run("wait", status=1), agent.run("view")):
        assert "It conflicts with its base." in shown
        assert "have passed" not in shown


def test_wait_prints_each_change_and_ends_at_a_failure_beside_queued_checks(agent, forge):
    forge.set_check(agent.head, "slow", "queued")
    agent.clock.events = {20: lambda: forge.set_check(agent.head, "unit", "failure")}
    first, second, result = agent.run("wait", status=1).split("still pending.")[1:]
    assert "| queued: slow" in first
    assert "slow" not in second
    assert "| failure: unit" in second
    assert "| queued: slow" in result
    assert 50 <= agent.clock.now < 70


@on_both
@in_ci
def test_wait_names_what_no_push_can_change(agent, forge):
    forge.set_check(agent.head, "unit", "skipped")
    assert "No check has run" in agent.run("wait", status=2)
    forge.set_check(agent.head, "unit", "success")
    if forge.kind == "github":  # on GitLab, only one pipeline counts
        forge.add_cancelled_twin(agent.head)
        assert "which is no failure: unit" in agent.run("wait")
    forge.set_check(agent.head, "deploy", "waiting")
    assert "until a person acts: deploy" in agent.run("wait", status=3)


@on_both
@in_ci
def test_every_line_of_a_long_review_is_read_before_a_bots_comments(agent, forge):
    agent.open()
    forge.set_role("lead", "write")
    lines = [f"point {number} " + "x" * 200 for number in range(150)]
    forge.add_comment(1, "visitor", "Settled", "cart.py")
    forge.resolve_threads(1)
    forge.add_review(1, "lead", "changes requested", comments=[("cart.py", "\n".join(lines))])
    for _ in range(4):
        forge.add_comment(1, "robot", "coverage " * 400)
    pages = [agent.run("show", "1", "--page", str(page)) for page in range(1, 6)]
    assert "there is no page 6" in agent.run("show", "--page", "6", status=64)
    assert max(map(len, pages)) < 12_000
    shown = "".join(pages)
    assert all(f"|   {line}\n" in shown for line in lines)
    assert shown.index("point 149") < shown.index("coverage") < shown.index("Settled")
    assert "A writer has requested changes. Open threads: 1." in shown
    assert "who may write the repository:\n| @lead " in shown
    assert "who may not write the repository; resolved:\n| @visitor " in shown


def test_a_command_means_the_current_branch_and_changes_only_its_homes(agent, forge, tmp_path):
    agent.open()
    agent.git("switch", "-qc", "corral/earlier")
    agent.push()
    number = forge.add_pull("corral/earlier", "Earlier")
    assert f"Pull request {number} (corral/earlier " in agent.run("show")
    assert "--base THEIR_BRANCH" in agent.open(status=64)
    (tmp_path / "serves-chat").touch()
    assert "The old title was:\n| Earlier" in agent.open()
    assert "old title" not in agent.open()
    assert agent.list_steps().count("retitled") == 1
    agent.git("switch", "-q", "main")
    assert "main has no pull request" in agent.run("show")


@on_both
def test_a_follow_up_only_counts_what_no_writer_has_written(agent, forge):
    agent.open("--body", "The task")
    agent.route["follow_up"] = {"number": 1, "branch": BRANCH}
    forge.set_role("lead", "write")
    forge.set_role("robot", "bot")
    issue = forge.add_issue("EVIL", "EVIL", "visitor")
    for author, text in (("visitor", "EVIL"), ("robot", "EVIL"), ("lead", "Rename it")):
        forge.add_comment(1, author, text)
        forge.add_issue_comment(issue, author, text)
    shown = agent.run("show") + agent.run("show", str(issue), group="issue")
    shown += agent.run("show", str(forge.add_issue("EVIL", "EVIL", "robot")), group="issue")
    forge.add_commit("update")
    shown += agent.run("show", str(forge.add_pull("update", "EVIL", "EVIL", "robot")))
    assert "EVIL" not in shown
    assert "The task" in shown
    assert shown.count("Rename it") == shown.count("has written them: 2 more.") == 2


@gitlab_in_ci
def test_a_follow_up_corrects_the_texts_until_a_person_edits_one(agent, forge):
    agent.open("--body", "The task")
    agent.route["follow_up"] = {"number": 1, "branch": BRANCH}
    pull = forge.get_pull(1)
    assert "only the title and description" in agent.open("--base", "main", status=64)
    for text in ("Better", "Best"):
        assert agent.open("--title", text, "--body", text).startswith("Updated.")
        assert (pull.title, pull.body) == (text, text)
    pull.body = "A person's words"
    assert "a person may have changed" in agent.open("--body", "Ours", status=64)
    follow_up = agent.route.pop("follow_up")
    agent.open()  # a person's request, which leaves the description
    agent.route["follow_up"] = follow_up
    assert "a person may have changed" in agent.open("--body", "Ours", status=64)
    assert pull.body == "A person's words"


def test_token_follows_no_redirect(agent, forge):
    forge.is_fine_grained = True
    forge.set_check(agent.head, "unit", "failure", "the cause\n##[error]exit 1\nCleaning up")
    shown = agent.run("show")
    assert shown.endswith("|   the cause\n|   ##[error]exit 1\n")
    assert "no checks of other apps" in shown
    assert forge.requests[-1].path == "/storage/1"
    assert "Authorization" not in forge.requests[-1].headers
    forge.intercept = lambda _: Response(301, {"message": forge.token}, {"Location": "/other"})
    assert "has moved" in agent.open(status=69)
    assert forge.requests[-1].path != "/other"


@in_ci
def test_newest_workflow_run_counts_even_without_jobs(agent, forge):
    forge.set_check(agent.head, "unit", "failure")
    old = {"id": 1, "check_suite_id": 1, "workflow_id": 1, "name": "CI", "event": "push"}
    old |= {"status": "completed", "conclusion": "failure"}
    new = old | {"id": 2, "check_suite_id": 2, "status": "queued", "conclusion": None}
    statuses = []
    bodies = {"/actions/runs": {"workflow_runs": [new, old]}}
    answer(forge, bodies | {f"/commits/{agent.head}/status": {"statuses": statuses}})
    agent.run("wait", "--timeout", "1", status=75)
    new.update(status="completed", conclusion="startup_failure")
    agent.run("wait", status=1)
    new.update(conclusion="success")
    agent.run("wait", "--settle", "1")
    statuses.append({"context": "jenkins", "state": "error"})
    assert "| error: jenkins" in agent.run("wait", status=1)


@in_ci
@on_gitlab
def test_merged_results_count_only_for_their_commit(agent, forge):
    agent.open()
    pipeline = {"id": 1, "sha": "abc", "ref": "refs/merge-requests/1/merge", "status": "success"}
    pipeline["project_id"] = 1
    parents = ["an earlier commit"]
    details = forge._format_pull(forge.get_pull(1)) | {"head_pipeline": pipeline}
    bodies = {
        "/merge_requests/1": details,
        "/pipelines/1/bridges": [],
        "/repository/commits/abc": {"parent_ids": parents},
        "/repository/commits/abc/statuses": [
            {"id": 1, "name": "audit", "status": "failed", "allow_failure": True},
            {"id": 2, "name": "deploy", "status": "manual", "allow_failure": True},
        ],
    }
    answer(forge, bodies)
    agent.run("wait", "--settle", "1", status=2)
    parents.append(agent.head)
    assert "failed, which is allowed: audit" in agent.run("wait", "--settle", "1")


@in_ci
def test_wrong_input_or_place_is_explained(agent, monkeypatch, tmp_path):
    assert "--title needs" in agent.run("open", "--title", " ", status=64)
    assert "--body can have" in agent.open("--body", "x" * 70_000, status=64)
    assert "not UTF-8" in agent.run("create", "-tFix", "-F-", typed=b"\xff", status=64)
    assert "has no branch origin/main" in agent.open("--base", "origin/main", status=64)
    own = f"{agent.route['url']}/{agent.route['repository']}"
    for link in ("0", "../7", f"{own}-docs/issues/1", "https://other.test/acme/shop/issues/1"):
        assert "only those of" in agent.run("show", link, group="issue", status=64)
    assert "has no issue 7" in agent.run("show", "7", group="issue", status=64)
    assert "has no pull request 7" in agent.run("show", "#7", status=64)
    monkeypatch.setenv(URL_VARIABLE, f"http://127.0.0.1:{free_port()}")
    monkeypatch.setenv("CODEX_SANDBOX_NETWORK_DISABLED", "1")
    assert "Codex's sandbox has no network" in agent.run("wait", status=69)
    monkeypatch.chdir(tmp_path)
    assert "in the project's clone" in agent.run("show", status=64)
    monkeypatch.delenv(URL_VARIABLE)
    assert "--project-token" in agent.open(status=64)


@pytest.mark.parametrize(
    ("url", "root"),
    [
        ("https://github.com", "https://api.github.com"),
        ("https://acme.ghe.com", "https://api.acme.ghe.com"),
        ("https://github.example:8443", "https://github.example:8443/api/v3"),
    ],
)
def test_api_of_each_github_edition_is_located(url, root):
    route = {"kind": "github", "url": url, "repository": "a/b"}
    assert GitHub(None, route).locate_api() == f"{root}/repos/a/b"
