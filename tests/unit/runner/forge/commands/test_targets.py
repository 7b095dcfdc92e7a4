"""`cowboy pr open` in a fork, and on a base that was merged after the clone was made."""

import pytest

from corral.runner.forge.commands.targets import format_opening_link
from corral.runner.protocol.forge_route import Upstream
from tests.harness.forge.mocks import GitHubMock, MockPull
from tests.harness.forge.pull_commands import BRANCH, start_agent

EARLIER = "corral/9f8e7d6c"


@pytest.fixture
def forge(tmp_path):
    with GitHubMock(tmp_path / "forge") as mock:
        yield mock


@pytest.fixture
def agent(forge, tmp_path, monkeypatch):
    with start_agent(forge, forge.bare, tmp_path, monkeypatch) as agent:
        agent.push()
        yield agent


def test_a_fork_gets_no_pull_request_for_a_base_that_follows_upstream(agent, forge):
    forge.add_commit("own")
    agent.route.update(base="main", upstreams={"main": ["upstream", "main", "big/shop"]})
    assert f"{forge.url}/big/shop/compare/main...acme:{BRANCH}" in agent.open(status=64)
    assert not forge.pulls
    agent.route["base"] = "own"
    agent.open()
    assert [pull.base for pull in forge.pulls] == ["own"]


def test_gitlabs_form_is_in_the_fork():
    route = {"kind": "gitlab", "url": "https://x.test", "repository": "me/shop"}
    link = format_opening_link(route, Upstream("upstream", "a&b", "big/shop"), "corral/1")
    assert link.startswith("https://x.test/me/shop/-/merge_requests/new?")
    assert link.endswith("source_branch%5D=corral%2F1&merge_request%5Btarget_branch%5D=a%26b")


def merge_base(forge, base):
    forge.add_commit(base)
    forge.pulls.append(MockPull(1, base, "main", "Release", ""))
    forge.end_pull(1, "merged")


@pytest.mark.suite("ci")
@pytest.mark.parametrize("base", ["develop", "corral/next"])
def test_a_released_branch_stays_the_base_and_the_model_is_told_once(agent, forge, base):
    merge_base(forge, base)
    agent.route.update(base=base, is_base_derived=True)
    assert f"{base} looks merged" in agent.open()
    assert forge.pulls[1].base == base
    assert "looks merged" not in agent.open()
    agent.git("switch", "-qc", f"{BRANCH}-2")
    agent.push()
    assert "looks merged" not in agent.open()
    assert forge.pulls[2].base == base


@pytest.mark.parametrize(
    ("is_derived", "has_moved", "target"),
    [
        (True, False, "main"),
        pytest.param(True, True, EARLIER, marks=pytest.mark.suite("ci")),
        pytest.param(False, False, EARLIER, marks=pytest.mark.suite("ci")),
    ],
)
def test_a_merged_base_of_corrals_gives_way_unless_it_is_named_or_in_use(
    agent, forge, is_derived, has_moved, target
):
    merge_base(forge, EARLIER)
    if has_moved:
        forge.add_commit(EARLIER)
    agent.route.update(base=EARLIER, is_base_derived=is_derived)
    assert "looks merged" not in agent.open()
    assert forge.pulls[1].base == target
