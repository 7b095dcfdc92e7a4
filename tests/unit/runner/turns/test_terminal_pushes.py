"""The terminal of `corral resume` pushes as its chat does."""

import re

import pytest

from corral.runner.follow import follower
from corral.runner.forge.reporting import lookups
from corral.runner.network.plan import NetworkPlan
from corral.runner.protocol.messages import Late
from tests.harness.agents.lab import write
from tests.lint.repository import ROOT
from tests.unit.runner.forge.pushing.test_git_proxy import plan_mock
from tests.unit.runner.turns import test_handoff as handoff
from tests.unit.runner.turns.test_cloning import COMMIT, Shop
from tests.unit.runner.turns.test_follow_ups import COWBOY
from tests.unit.runner.turns.test_project_tokens import REMOTE, mock
from tests.unit.runner.turns.test_second_task import confine

__all__ = ["mock"]
pytestmark = pytest.mark.suite("ci")
WORK = f"echo more >>file; git add .; {COMMIT} Work; git push -q"


async def start(runner, shop):
    await runner.start(
        command=handoff.CLAUDE,
        projects={"shop": {"path": str(shop.home / "shop")}},
        default_project="shop",
        env_files=[shop.home / "secrets"],
        late_output=True,
    )


@pytest.fixture
async def shop(mock, runner, monkeypatch):
    monkeypatch.setattr(lookups, "FORGE_TIMEOUT_S", 60)
    shop = Shop(runner)
    hosts = (mock.url.removeprefix("http://"),)  # as a second project without a token opens it
    network = NetworkPlan(records=shop.home / "private", hosts=hosts, of_remotes=hosts)
    confine(shop, [ROOT / "python"], network=network, forges={"shop": plan_mock(mock, REMOTE)})
    write(shop.home / "secrets", f"SHOP_TOKEN={mock.token}")
    runner.has_desk = True
    await shop.start(f"git clone -q {mock.bare} shop; git -C shop remote set-url origin {REMOTE}")
    await start(runner, shop)
    return shop


async def test_a_terminal_continues_an_earlier_branch_and_its_commits_are_ours(mock, runner, shop):
    first = {"session": "first", **handoff.DIRECT}
    branch = re.search("Pushed `(.+?)`", await runner.say(f"sh {WORK}", **first))[1]
    mock.add_pull(branch)
    pushed = mock.read_branch(branch)
    await runner.say("hello", session="second", **handoff.DIRECT)

    async with handoff.lock_chat(runner) as request:
        assert request["key"] == "second"
        await handoff.open_terminal(runner, request)
        launch = await runner.desk["lend"](request)
        handoff.run_terminal(launch, f"git fetch -q; git switch -q {branch}; {WORK}")
    assert mock.git("rev-parse", f"{branch}~") == pushed

    told = await runner.say("show prompt", **first)
    assert f"The server has `{branch}` at `{mock.read_branch(branch)[:7]}`." in told
    assert "somebody else has pushed" not in told.lower()


async def test_a_terminal_reaches_only_its_repository(mock, runner, shop):
    await runner.say("hello", **handoff.DIRECT)
    mock.requests.clear()
    async with handoff.lock_chat(runner) as request:
        await handoff.open_terminal(runner, request)
        launch = await runner.desk["lend"](request)
        handoff.run_terminal(launch, f"git ls-remote {mock.url}/other/copy; git fetch")
    paths = [request.path for request in mock.requests]
    assert "/acme/shop.git/info/refs" in paths
    assert not [path for path in paths if "other" in path]


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_pull_request_that_a_terminal_opens_is_followed_without_a_message(
    runner, shop, clock, restarts
):
    await runner.say("hello", **handoff.DIRECT)
    async with handoff.lock_chat(runner) as request:
        await handoff.open_terminal(runner, request)
        launch = await runner.desk["lend"](request)
        if restarts:
            await start(runner, shop)
        handoff.run_terminal(launch, f"{WORK}; {COWBOY} pr open --title Cart")
    assert await clock.pass_timer(follower.Follower._read_terminal_pushes) == 5
    event = (await runner.wait_for(Late)).result.facts["pull_event"]
    assert (event["kind"], event["number"]) == ("pushed", 1)
