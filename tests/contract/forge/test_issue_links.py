"""Who else has an issue and what blocks it, on a real Gitea and the mocks of GitHub and GitLab."""

import asyncio
import json

import pytest

from corral.core import codec
from corral.core.wire.issues import Assignment, IssueState, Obstacle
from corral.runner.follow import blocker_polls, blockers_main
from corral.runner.follow.request_budget import RequestBudgets
from corral.runner.forge.child_messages import IssueQuery
from corral.runner.issues import lookup_main
from corral.runner.issues.facts import find_obstacle
from tests.contract.forge.test_forge_facts import GITHUB, GITLAB, gitea, on, on_all, server
from tests.harness.forge.mocks import Response
from tests.harness.forge.rate_limiter import RateLimiter

__all__ = ["gitea", "server"]
pytestmark = pytest.mark.suite("ci")


@pytest.fixture(autouse=True)
def blockbuster():
    """The runner has no threads, and so writes its files on the loop."""


def build_route(server):
    route = {name: getattr(server, name) for name in ("kind", "url", "repository", "token")}
    return route | {"branch": "", "journal": "", "variable": "TOKEN", "base": "", "secrets": []}


def add_issues(server, count):
    return [server.add_issue("Work", "It is needed.", server.login) for _ in range(count)]


def look(server, number, **options):
    query = IssueQuery(build_route(server), {number: []}, 60, **options)
    (facts,) = asyncio.run(lookup_main.read_issues(query))
    return facts


def judge(facts):
    return find_obstacle(Assignment(project="shop", repository="r", number=1), facts, "")


class InProcess:
    """Runs the child of a poll without a process."""

    async def read_output(self, _command, _environment, _confinement, question):
        poll = codec.convert(json.loads(question), blocker_polls.BlockerPoll)
        return codec.encode(await blockers_main.run_poll(poll))


def poll(server, folder, *numbers):
    budgets = RequestBudgets(folder)
    return asyncio.run(
        blocker_polls.poll_blockers(InProcess(), budgets, build_route(server), numbers)
    )


def add_pull(server, branch, body):
    server.add_commit(branch, {branch: "text"})
    return server.add_pull(branch, body=body, author="ann")


@on_all
def test_only_an_open_pull_request_that_closes_the_issue_counts(server):
    (issue,) = add_issues(server, 1)
    server.set_role("ann", "write")
    mention = add_pull(server, "mention", f"Like #{issue}, but closes #{issue}00")
    server.add_issue("Other", f"Closes #{issue}", "ann")
    server.end_pull(add_pull(server, "closed", f"Closes #{issue}"), "closed")
    edited = add_pull(server, "edited", f"Closes #{issue}")
    server.edit_pull(edited, "ann", body=f"Part of #{issue}")
    assert judge(look(server, issue)) is None
    assert look(server, issue, other_pulls={issue: [99, mention]}).closing_pull.number == mention

    closing = add_pull(server, "closing", f"This fixes #{issue}.")
    facts = look(server, issue)
    assert judge(facts) is Obstacle.HAS_PULL
    assert facts.closing_pull.url.startswith(f"{server.url}/{server.repository}/")
    assert facts.closing_pull.url.endswith(f"/{closing}")
    assert judge(look(server, issue, wants_links=False)) is None


@on_all
def test_assignees_other_than_the_token_are_named_and_hold_nothing_back(server):
    (issue,) = add_issues(server, 1)
    server.links.assign(issue, server.login, "ann")
    facts = look(server, issue)
    assert (facts.assignees, judge(facts)) == (["ann"], None)


@on_all
def test_an_issue_is_blocked_until_its_last_blocker_closes(server, tmp_path):
    issue, first, second = add_issues(server, 3)
    foreign = server.links.add_foreign()
    for blocker in (first, second, foreign):
        server.links.block(issue, blocker)
    server.links.block(second, first)  # two ways to one issue are no cycle
    names = [str(first), str(second), f"{foreign.repository}#{foreign.number}"]
    assert judge(look(server, first)) is None
    for blocker in (first, second, foreign):
        facts = look(server, issue)
        assert (sorted(facts.blockers), facts.is_in_cycle) == (sorted(names), False)
        assert judge(facts) is Obstacle.BLOCKED
        assert poll(server, tmp_path, issue)[issue].blockers == facts.blockers
        server.links.close(blocker)
        del names[0]
    assert judge(look(server, issue)) is None
    polled = poll(server, tmp_path, issue, first)
    assert (polled[issue].state, polled[issue].blockers) == (IssueState.OPEN, [])
    assert polled[first].state == IssueState.CLOSED


@on_all
def test_blockers_are_read_beyond_their_first_page(server):
    issue, *blockers = add_issues(server, 23)
    for blocker in blockers:
        server.links.block(issue, blocker)
    assert set(look(server, issue).blockers) == set(map(str, blockers))


@on_all
def test_a_blocker_that_cannot_be_read_counts_as_open(server, tmp_path):
    (issue,) = add_issues(server, 1)
    hidden = server.links.add_foreign(is_readable=False)
    server.links.block(issue, hidden)
    assert judge(look(server, issue)) is Obstacle.BLOCKED
    assert poll(server, tmp_path, issue)[issue].blockers
    server.links.close(hidden)
    assert bool(look(server, issue).blockers) == (server.kind == "gitea")  # it hides the state too


@on_all
def test_a_cycle_is_found_through_other_issues_and_repositories(server, tmp_path):
    behind, first, second = add_issues(server, 3)
    foreign = server.links.add_foreign()
    for issue, blocker in ((behind, first), (first, second), (second, foreign)):
        server.links.block(issue, blocker)
    assert not look(server, first).is_in_cycle
    server.links.block(foreign, first)
    assert look(server, first).is_in_cycle
    assert poll(server, tmp_path, behind)[behind].is_in_cycle


@on_all
def test_a_forge_without_such_links_blocks_nothing(server):
    issue, blocker = add_issues(server, 2)
    server.links.block(issue, blocker)
    server.links.turn_off()
    assert judge(look(server, issue)) is None


@on(GITHUB, GITLAB)
def test_a_failed_list_releases_nothing(server, tmp_path):
    (issue,) = add_issues(server, 1)
    lists = ("/blocked_by", "/links")
    server.intercept = lambda request: Response(502) if request.path.endswith(lists) else None
    assert judge(look(server, issue)) is Obstacle.NO_FORGE
    assert poll(server, tmp_path, issue)[issue].state == IssueState.UNKNOWN


@on(GITHUB, GITLAB)
def test_polls_leave_half_of_the_tokens_limit(server, tmp_path, monkeypatch):
    monkeypatch.setattr(blocker_polls, "BUDGET_TIMEOUT_S", 0)
    server.has_etags = False
    server.limiter = RateLimiter(100, 3600)
    blocker, *issues = add_issues(server, 11)
    for issue in issues:
        server.links.block(issue, blocker)
    polls = [poll(server, tmp_path, *issues) for _ in range(10)]
    assert len(polls[0]) == len(issues)
    assert polls[-1] == {}
    assert len(server.requests) < 50
