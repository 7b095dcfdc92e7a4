"""`cowboy pr` and following give the verdict on checks that the forge's own page shows."""

import asyncio
from dataclasses import replace

import pytest

from corral.runner.follow import event_rules, overview, texts
from corral.runner.follow.poll_main import run_poll
from corral.runner.follow.poll_messages import PollRequest, PollTarget
from corral.runner.follow.snapshots import ReadDepth
from corral.runner.forge.api import gitea_rules
from tests.harness.forge.github_mock import ACTIONS_APP
from tests.harness.forge.mocks import GitHubMock, GitLabMock, Response
from tests.harness.forge.pull_commands import BRANCH, start_agent
from tests.unit.runner.follow.test_event_rules import MINUTE, NOW, RECORD

on_gitlab = pytest.mark.parametrize("forge", [GitLabMock], indirect=True)
in_ci = pytest.mark.suite("ci")

NO_MINUTES = (
    "The job was not started because recent account payments have failed or your spending limit "
    "needs to be increased. Please check the 'Billing & plans' section in your settings"
)
TIMEOUT = "The job has exceeded the maximum execution time of 10m0s"
COPILOT = {"event": "dynamic", "path": "dynamic/agents/copilot-pull-request-reviewer"}
CODEQL = {"event": "dynamic", "path": "dynamic/github-code-scanning/codeql"}


@pytest.fixture
def forge(request, tmp_path):
    with getattr(request, "param", GitHubMock)(tmp_path / "forge") as mock:
        yield mock


@pytest.fixture
def agent(forge, tmp_path, monkeypatch):
    with start_agent(forge, forge.bare, tmp_path, monkeypatch) as agent:
        agent.head = agent.push()
        forge.add_pull(BRANCH)
        yield agent


def wait(agent, status=0):
    return agent.run("wait", "--settle", "1", status=status)


def poll(agent):
    """Return the pull request's record after its first poll."""
    request = PollRequest(agent.route, [PollTarget(1, None, ReadDepth.ALL)], 100, may_fix=True)
    result = asyncio.run(run_poll(request))
    assert not result.refusal
    snapshot = result.snapshots[1]
    snapshot = replace(snapshot, status=replace(snapshot.status, is_ours=True))
    return event_rules.apply_snapshot(RECORD, snapshot, NOW)


def follow(agent, after_ms=2 * MINUTE):
    """Return `turn`, the notice, or "" for what a poll causes."""
    record = poll(agent)
    event = event_rules.find_due_event(record, NOW + after_ms, may_fix=True)
    if event is None:
        return ""
    return "turn" if event.starts_turn else texts.format_notice(record, record.snapshot, event)


@pytest.mark.parametrize("rules", ["protected_checks", pytest.param("ruleset_checks", marks=in_ci)])
def test_required_check_that_never_starts_is_named(agent, forge, rules):
    setattr(forge, rules, [("unit", None), ("label", ACTIONS_APP)])
    forge.set_check(agent.head, "label", "success")
    for shown in (wait(agent, status=2), agent.run("show")):
        assert "| missing, though the base requires it: unit" in shown
        assert "have passed" not in shown
    assert follow(agent, MINUTE) == ""
    assert "A required check is missing: `unit`." in follow(agent)
    entry = overview.describe_record(poll(agent), NOW, is_in_use=False)
    assert entry.status == "A check is required but missing."


@in_ci
def test_required_check_may_come_late_but_only_from_its_app(agent, forge):
    forge.ruleset_checks = [("unit", ACTIONS_APP)]
    forge.set_check(agent.head, "build", "pending")
    assert "missing" not in agent.run("show")
    forge.set_check(agent.head, "build", "success")
    agent.clock.events = {90: lambda: forge.set_check(agent.head, "unit", "skipped")}
    assert "The checks have passed." in agent.run("wait")
    forge.ruleset_checks = [("unit", 7)]
    assert "requires it: unit" in wait(agent, status=2)


@in_ci
def test_conflict_explains_a_missing_check(agent, forge):
    forge.protected_checks = [("unit", None)]
    forge.add_commit("main", {"cart.py": "theirs\n"})
    assert "Most checks do not run until that is resolved." in wait(agent, status=1)
    assert list(poll(agent).first_seen_ms) == [f"conflict:{agent.head}"]


@in_ci
def test_check_that_the_token_cannot_see_is_not_called_missing(agent, forge):
    forge.is_fine_grained = True
    forge.protected_checks = [("sonar", 7), ("unit", None)]
    forge.set_check(agent.head, "label", "success")
    assert "as far as the token sees them" in wait(agent)
    forge.is_blocked = True
    shown = wait(agent, status=2)
    assert "requires it: unit" in shown
    assert "sonar" not in shown


@in_ci
def test_free_repository_without_rules_is_no_fault(agent, forge):
    forge.is_free = True
    forge.set_check(agent.head, "unit", "success")
    assert "The checks have passed. It has no conflict with its base." in wait(agent)
    assert "The checks have passed, and it has no conflict with its base." in follow(agent)


@in_ci
def test_rules_are_read_once_in_a_poll(agent, forge):
    for name in "abc":
        forge.set_check(forge.add_commit(name), "unit", "success")
    targets = [PollTarget(forge.add_pull(name), None, ReadDepth.ALL) for name in "abc"]
    assert len(asyncio.run(run_poll(PollRequest(agent.route, targets, 100))).snapshots) == 3
    assert sum(request.path.endswith("/branches/main") for request in forge.requests) == 2


@pytest.mark.parametrize(
    ("pattern", "is_met"),
    [
        ("CI / unit [x] (push)", True),
        ("CI / *", True),
        ("CI / {lint,unit}*", True),
        (r"CI / unit \[x\] (*)", True),
        ("CI / unit", False),
        ("CI / {lint,docs}*", False),
    ],
)
def test_gitea_requires_checks_by_patterns(pattern, is_met):
    branch = {"enable_status_check": True, "status_check_contexts": [pattern]}
    assert gitea_rules.find_missing(branch, ["CI / unit [x] (push)"]) == (
        [] if is_met else [pattern]
    )


@in_ci
@pytest.mark.parametrize("is_fine_grained", [False, True])
def test_only_runs_that_github_counts_can_fail(agent, forge, is_fine_grained):
    forge.is_fine_grained = is_fine_grained
    forge.set_check(agent.head, "unit", "success")
    events = ("schedule", "workflow_dispatch", "workflow_run", "issue_comment")
    forge.runs = {event: {"event": event} for event in events} | {"copilot": COPILOT}
    for name in forge.runs:
        forge.set_check(agent.head, name, "failure", run=name)
    assert "failure" not in wait(agent)
    assert "The checks have passed" in follow(agent)
    forge.runs["codeql"] = CODEQL | {"workflow_id": 2}
    forge.set_check(agent.head, "Analyze", "failure", run="codeql")
    assert "| failure: Analyze" in wait(agent, status=1)
    assert follow(agent) == "turn"


@in_ci
def test_newest_run_counts_unless_an_older_one_has_cancelled_it(agent, forge):
    first = {"run_started_at": "2026-01-01T00:00:00Z", "updated_at": "2026-01-01T00:05:00Z"}
    forge.runs = {"first": first, "second": {"run_started_at": "2026-01-01T00:10:00Z"}}
    forge.set_check(agent.head, "unit", "failure", run="first")
    forge.set_check(agent.head, "unit", "success", run="second")
    wait(agent)
    forge.set_check(agent.head, "unit", "success", run="first")
    forge.set_check(agent.head, "unit", "cancelled", run="second")
    assert "A check was cancelled." in wait(agent, status=1)
    first["updated_at"] = "2026-01-01T00:15:00Z"
    wait(agent)
    first["run_started_at"] = "2026-01-01T00:12:00Z"  # a rerun
    forge.set_check(agent.head, "unit", "failure", run="second")
    wait(agent)


@in_ci
@on_gitlab
@pytest.mark.parametrize("has_head_pipeline", [True, False])
def test_only_one_pipeline_counts_on_gitlab(agent, forge, has_head_pipeline):
    if not has_head_pipeline:  # GitLab sets it a moment later
        forge._find_head_pipeline = lambda _: None
    forge.runs = {
        "web": {"source": "web"},
        "duo": {"source": "duo_workflow"},
        "other": {"ref": "another-branch"},
        "theirs": {"source": "merge_request_event", "ref": "refs/merge-requests/2/head"},
        "own": {"source": "merge_request_event", "ref": "refs/merge-requests/1/head"},
    }
    forge.set_check(agent.head, "flaky", "failure")
    forge.set_check(agent.head, "flaky", "success", run="web")
    for name in ("duo", "other", "theirs"):
        forge.set_check(agent.head, name, "failure", run=name)
    assert "failed" not in wait(agent)
    forge.set_check(agent.head, "unit", "failure", run="own")
    forge.set_check(agent.head, "unit", "success", run="later")
    assert "| failed: unit" in wait(agent, status=1)


@in_ci
@pytest.mark.parametrize(
    ("forge", "run", "is_alike"),
    [
        (GitHubMock, {"event": "push", "head_branch": "main"}, True),
        (GitHubMock, {"event": "schedule"}, False),
        (GitHubMock, {"event": "deployment_status"}, False),
        (GitHubMock, {"event": "pull_request"}, False),
        (GitHubMock, {"event": "push", "head_branch": "v1.0"}, False),
        (GitHubMock, {"event": "push", "workflow_id": 2}, False),
        (GitLabMock, {}, True),
        (GitLabMock, {"source": "schedule"}, False),
        (GitLabMock, {"ref": "v1.0"}, False),
    ],
    indirect=["forge"],
)
def test_failure_is_compared_with_the_same_check_of_the_base(agent, forge, run, is_alike):
    forge.runs["base"] = run
    forge.set_check(agent.head, "unit", "failure", run="pull")
    forge.set_check(forge.read_branch("main"), "unit", "failure", run="base")
    if is_alike:
        assert "the same fails on its base" in follow(agent)
    else:
        assert follow(agent) == "turn"


@in_ci
@pytest.mark.parametrize(
    ("forge", "is_fine_grained", "reason", "said"),
    [
        (GitHubMock, False, NO_MINUTES, NO_MINUTES),
        (GitHubMock, True, NO_MINUTES, "minutes for Actions are used up"),
        (GitLabMock, False, "ci_quota_exceeded", "ci_quota_exceeded"),
    ],
    indirect=["forge"],
    ids=["classic", "fine-grained", "gitlab"],
)
def test_used_up_minutes_cause_a_notice_with_the_reason(
    agent, forge, is_fine_grained, reason, said
):
    forge.is_fine_grained = is_fine_grained
    for commit in (agent.head, forge.read_branch("main")):
        for name in ("unit", "lint"):
            forge.set_check(commit, name, "failure", reason=reason, has_started=False)
    for shown in (wait(agent, status=1), agent.run("show")):
        assert said in shown
        assert "No push changes that" in shown
        assert "firewall" not in shown
    notice = follow(agent)
    assert said in notice
    assert "No turn starts, because the forge did not start the check" in notice
    told = list(poll(agent).first_seen_ms)
    forge.set_check(agent.head, "unit", "failure", "assert 1 == 2")  # a rerun
    assert follow(agent) == "turn"
    assert event_rules.list_unreported(replace(poll(agent), reported=told))


@in_ci
@pytest.mark.parametrize(
    ("forge", "reason"),
    [(GitHubMock, "The runner lost communication."), (GitLabMock, "runner_system_failure")],
    indirect=["forge"],
)
def test_failure_without_a_log_gives_the_forges_reason(agent, forge, reason):
    forge.set_check(agent.head, "unit", "failure", reason=reason)
    assert f"no log of this check:\n| unit\n|   {reason}" in agent.run("show")


@in_ci
@on_gitlab
def test_pipeline_without_jobs_gives_its_error(agent, forge):
    forge.runs[""] = {"yaml_errors": "unit: unknown key scirpt"}
    forge.set_check(agent.head, "unit", "failure")
    forge.intercept = lambda request: Response(200, []) if "statuses" in request.path else None
    assert "unknown key scirpt" in agent.run("show")
    assert follow(agent) == "turn"


@in_ci
def test_job_that_times_out_has_failed(agent, forge):
    forge.set_check(agent.head, "unit", "cancelled", "test_cart", reason="Cancelled by @ada.")
    assert "A check was cancelled: `unit`." in follow(agent)
    forge.set_check(agent.head, "unit", "cancelled", "test_cart", reason=TIMEOUT)
    shown = agent.run("show")
    assert "A check has failed." in shown
    assert "cancelled" not in shown
    assert TIMEOUT in shown
    assert "test_cart" in shown
    assert follow(agent) == "turn"
    forge.is_fine_grained = True  # which cannot read annotations
    assert "A check was cancelled: `unit`." in follow(agent)


@in_ci
def test_twin_that_passes_does_not_hide_a_timeout(agent, forge):
    forge.set_check(agent.head, "unit", "success")
    forge.set_check(agent.head, "unit", "cancelled", run="twin", reason=TIMEOUT)
    assert "| timed out: unit" in wait(agent, status=1)
