"""A stacked pull request that is merged after its parent, on Gitea and on the mocks."""

import asyncio
from dataclasses import replace

import pytest

from corral.runner.follow import event_rules, texts
from corral.runner.follow.poll_main import run_poll
from corral.runner.follow.poll_messages import PollRequest, PollTarget
from corral.runner.follow.snapshots import ReadDepth
from tests.contract.forge.test_pull_contract import agent, gitea
from tests.harness.forge.gitea import GiteaRepository
from tests.harness.forge.mocks import GitHubMock, GitLabMock
from tests.harness.forge.pull_commands import BRANCH
from tests.unit.runner.follow.test_event_rules import RECORD

__all__ = ["agent", "gitea"]
pytestmark = pytest.mark.parametrize(
    "agent", [GitHubMock, GitLabMock, GiteaRepository], indirect=True
)
CHILD = f"{BRANCH}-child"


@pytest.fixture
def stack(agent):
    agent.push()
    agent.open()
    agent.git("switch", "-qc", CHILD)
    agent.push()
    assert f"Opened. Pull request 2 ({CHILD} to {BRANCH})" in agent.open("--base", BRANCH)
    return agent


def merge_child(agent):
    agent.forge.end_pull(2, "merged")
    if agent.forge.kind != "gitea":  # a mock does not move the base
        agent.git("push", "-q", "origin", f"{CHILD}:{BRANCH}")


def hear(agent, number):
    """Return the notice about the pull request's end, and whether it rings."""
    route = agent.route | {"base": ""}
    target = PollTarget(number, None, ReadDepth.ALL)
    request = PollRequest(route, [target], 100, 0, uses_list=False, may_fix=False)
    snapshot = asyncio.run(run_poll(request)).snapshots[number]
    record = replace(RECORD, snapshot=snapshot)
    conditions = event_rules.list_conditions(snapshot)
    notice = texts.format_notice(record, snapshot, event_rules.PendingEvent(conditions))
    return notice, event_rules.needs_person(record, conditions)


@pytest.mark.parametrize("fate", ["merged", "closed"])
def test_work_that_misses_main_is_reported_and_gets_a_new_pull_request(stack, fate):
    stack.forge.end_pull(1, fate)
    merge_child(stack)
    notice, rings = hear(stack, 2)
    assert f"It was merged into `{BRANCH}`, but `main` lacks the work" in notice
    assert rings
    assert "--base main" in stack.open(status=64)

    stack.git("push", "-q", "origin", f":{CHILD}")
    assert "first run: git push" in stack.open("--base", "main", status=64)
    stack.git("push", "-q", "origin", CHILD)
    assert f"Opened. Pull request 3 ({CHILD} to main) is open" in stack.open("--base", "main")
    assert "Updated. Pull request 3" in stack.open("--base", "main")
    stack.forge.end_pull(3, "merged")
    notice, rings = hear(stack, 3)
    assert "It was merged. " in notice
    assert not rings
    assert "Nothing to open" in stack.open("--base", "main")


def test_work_that_its_parent_takes_along_needs_nothing(stack):
    merge_child(stack)
    before = hear(stack, 2)
    stack.forge.end_pull(1, "merged")
    stack.git("push", "-q", "origin", f":{BRANCH}")
    for notice, rings in (before, hear(stack, 2)):
        assert f"It was merged into `{BRANCH}`. " in notice
        assert not rings
    assert "Nothing to open" in stack.open("--base", "main")
