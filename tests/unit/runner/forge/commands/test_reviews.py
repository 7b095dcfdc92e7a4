"""Reviews as the forge's page shows them, and `cowboy pr show` when a part cannot be read."""

import pytest

from tests.harness.forge.mocks import ForgejoMock, GitHubMock, GitLabMock, Response
from tests.harness.forge.pull_commands import BRANCH
from tests.harness.forge.rate_limiter import RateLimiter
from tests.suites import sample_cases
from tests.unit.runner.forge.commands.test_pull_commands import agent, forge

__all__ = ["agent", "forge"]
CHANGES = "changes requested"
in_ci = pytest.mark.suite("ci")


def on(*forges):
    return pytest.mark.parametrize("forge", forges, indirect=True)


def replace_response(forge, path_end, response):
    forge.intercept = lambda request: response if request.path.endswith(path_end) else None


@pytest.fixture
def number(agent, forge):
    forge.set_role("ada", "write")
    return forge.add_pull(BRANCH, body="The description")


@pytest.mark.parametrize(
    ("error", "reason"),
    sample_cases(
        [
            ({"type": "RATE_LIMIT", "message": "Slow down"}, "rate limit is reached"),
            ({"type": "RATE_LIMITED", "message": "Slow down"}, "rate limit is reached"),
            (
                {"message": "Something went wrong while executing your query."},
                "GraphQL API has failed",
            ),
        ],
        every=3,
    ),
)
def test_a_graphql_error_shows_no_hidden_comment_or_resolved_thread(
    agent, forge, number, error, reason
):
    forge.add_comment(number, "eve", "Hidden spam").is_hidden = True
    forge.add_comment(number, "ada", "Rename this", "cart.py").is_resolved = True
    forge.set_check(agent.head, "unit", "success")
    replace_response(forge, "/graphql", Response(200, {"errors": [error]}))
    shown = agent.run("show")
    assert reason in shown
    assert "The checks have passed" in shown
    assert "Hidden spam" not in shown
    assert "Open threads" not in shown


@in_ci
def test_a_used_up_graphql_limit_lasts_until_its_reset(agent, forge, number, clock):
    clock.stop(wall_ms=1_767_225_600_000 + 600_000)
    forge.add_comment(number, "eve", "Thanks")
    forge.limiter = RateLimiter(100, 3600)
    for _ in range(100):
        forge.limiter.count("graphql")
    assert "rate limit is reached, for 3000 s" in agent.run("show")


@on(GitLabMock)
@pytest.mark.parametrize(
    ("verdicts", "is_requested", "is_approved"),
    sample_cases(
        [
            ([CHANGES], True, False),
            ([CHANGES, "approved"], False, True),
            ([CHANGES, "approved", "dismissed"], False, False),
            (["approved", CHANGES], True, True),
        ],
        every=4,
    ),
)
def test_a_writer_who_is_no_assigned_reviewer_can_request_changes(
    agent, forge, number, verdicts, is_requested, is_approved
):
    forge.unassigned = ("ada",)
    for verdict in verdicts:
        forge.add_review(number, "ada", verdict)
    shown = agent.run("show", str(number))
    assert ("A writer has requested changes." in shown) == is_requested
    assert ("A writer has approved it." in shown) == is_approved


@on(GitLabMock)
@pytest.mark.parametrize(
    ("assigned", "is_requested"), sample_cases([("2025", False), ("2027", True)], every=2)
)
def test_a_new_review_request_resets_a_verdict_but_a_first_assignment_does_not(
    agent, forge, number, assigned, is_requested
):
    forge.add_review(number, "ada", CHANGES)
    time = f"{assigned}-01-01T00:00:00.000Z"
    reviewer = {"user": {"id": 2, "username": "ada"}, "state": "unreviewed", "created_at": time}
    replace_response(forge, "/reviewers", Response(200, [reviewer]))
    assert ("A writer has requested changes." in agent.run("show", str(number))) == is_requested


@in_ci
@on(ForgejoMock)
def test_forgejo_gives_the_log_of_the_job_that_has_failed(agent, forge, number):
    forge.set_check(agent.head, "lint", "success", "all clean")
    forge.set_check(agent.head, "docs", "success", "all built")
    forge.set_check(agent.head, "build", "success", "all built", run="other")
    forge.set_check(agent.head, "unit", "failure", "assert 1 == 2", run="other")
    assert "assert 1 == 2" in agent.run("show", str(number))
    forge.has_job_calls = False
    shown = agent.run("show", str(number))
    assert "The forge offers no log" in shown
    assert "Failing after 3s" in shown


@pytest.mark.parametrize(
    "fault",
    [
        Response(200, [7]),
        pytest.param(Response(403), marks=in_ci),
        pytest.param(Response(500), marks=in_ci),
    ],
    ids=["shape", "forbidden", "outage"],
)
@pytest.mark.parametrize(
    ("forge", "path_end", "hidden"),
    [
        pytest.param(ForgejoMock, "/jobs", {"log"}, marks=in_ci),
        pytest.param(ForgejoMock, "/statuses", {"check", "log"}, marks=in_ci),
        (ForgejoMock, "/issues/1/comments", {"comment"}),
        pytest.param(ForgejoMock, "/reviews", {"review"}, marks=in_ci),
        pytest.param(GitHubMock, "/issues/1/comments", {"comment"}, marks=in_ci),
        pytest.param(GitHubMock, "/reviews", {"review"}, marks=in_ci),
        pytest.param(GitLabMock, "/approvals", {"review"}, marks=in_ci),
    ],
    indirect=["forge"],
)
def test_a_part_that_cannot_be_read_hides_no_other(agent, forge, number, path_end, hidden, fault):
    forge.set_check(agent.head, "unit", "failure", "assert 1 == 2")
    forge.add_comment(number, "eve", "Thanks")
    forge.add_review(number, "ada", "approved")
    replace_response(forge, path_end, fault)
    shown = agent.run("show", str(number))
    parts = {
        "description": "The description",
        "check": "A check has failed",
        "log": "assert 1 == 2",
        "comment": "Thanks",
        "review": "A writer has approved it",
    }
    assert {part for part, text in parts.items() if text not in shown} == hidden
    assert "cannot be read" in shown


def test_an_issue_is_shown_without_comments_that_cannot_be_read(agent, forge):
    number = forge.add_issue("Slow cart", "It takes a minute.", "eve")
    replace_response(forge, "/comments", Response(502))
    shown = agent.run("show", str(number), group="issue")
    assert "It takes a minute." in shown
    assert "The comments cannot be read" in shown
    assert "Comments: none" not in shown
