"""Conversations in a project with a token, in real sandboxes."""

import asyncio
import json
import re
import shutil
import threading

import pytest

from corral.core.errors import ConfigError
from corral.core.wire.chats import Chat
from corral.cowboy.runner_plans import build_plans
from corral.runner.environment import Inheritance
from corral.runner.forge.reporting import lookups
from corral.runner.forge.setup.tokens import build_routes
from corral.runner.network.launch import isolate_command
from corral.runner.network.plan import Egress, NetworkPlan
from corral.runner.network.spec import SPEC_VARIABLE
from corral.runner.prerequisites import refuse_exposed_tokens
from corral.runner.projects.clones.manifests import read_manifest
from corral.runner.projects.merges import watch
from corral.runner.sandbox.confinement import Sandbox, SandboxPlan
from tests.harness.agents.lab import write
from tests.harness.forge.mocks import GitHubMock
from tests.unit.runner.forge.pushing.test_git_proxy import plan_mock
from tests.unit.runner.test_plan import sources
from tests.unit.runner.turns.test_cloning import COMMIT, Shop
from tests.unit.runner.turns.test_isolation import request_hosts
from tests.unit.runner.turns.test_merges import MOVED
from tests.unit.runner.turns.test_second_task import confine

REMOTE = "ssh://git@forge.invalid:2222/acme/shop.git"


@pytest.fixture
def mock(tmp_path):
    with GitHubMock(tmp_path / "forge") as mock:
        yield mock


def test_no_process_inherits_the_token(mock, tmp_path):
    plan = SandboxPlan(home=tmp_path, user_home=tmp_path, forges={"shop": plan_mock(mock)})
    given = {"SHOP_TOKEN": f"{mock.token}\n", "COPY": f"Bearer {mock.token}"}
    inheritance = Inheritance(given, sandbox=Sandbox(plan))
    projects = {"shop": {"path": "/shop", "token_env": "SHOP_TOKEN"}}
    config = sources(kind="acp", command=["cat"], projects=projects)
    plans = build_plans(config, inheritance.variables, forges=inheritance.forges)
    for _ in range(2):
        assert mock.token not in repr(plans)
        assert plans["a2a"].forges["shop"]["token"] == mock.token
        inheritance.reload()
    refuse_exposed_tokens(plans.values(), inheritance)
    with pytest.raises(ConfigError, match="needs isolate"):
        refuse_exposed_tokens(plans.values(), Inheritance(given))


def test_a_proxy_with_a_token_lacks_the_hosts_of_other_projects(mock, tmp_path):
    plan = NetworkPlan(records=tmp_path, hosts=("a.test", "git.test"), of_remotes=("git.test",))
    route = build_routes({"shop": plan_mock(mock)}, {})["shop"]
    for forge, allowed in ((route, ["a.test"]), (None, ["a.test", "git.test"])):
        _, variables = isolate_command(plan, [], ["sh"], {}, Egress(forge=forge))
        assert json.loads(variables[SPEC_VARIABLE])["allowed"] == allowed


@pytest.mark.suite("ci")
async def test_another_projects_host_needs_a_yes_where_there_is_a_token(mock, runner):
    shop = Shop(runner)
    hosts = ("git.test",)
    network = NetworkPlan(records=shop.home / "private", hosts=hosts, of_remotes=hosts)
    confine(shop, network=network, forges={"shop": plan_mock(mock, REMOTE)})
    write(shop.home / "secrets", f"SHOP_TOKEN={mock.token}")
    await shop.start(f"git clone -q {mock.bare} shop; git -C shop remote set-url origin {REMOTE}")
    projects = {"shop": {"path": str(shop.home / "shop")}}
    await runner.start(env_files=[shop.home / "secrets"], projects=projects, default_project="shop")
    assert "no host of your choice" in await runner.say("show prompt")
    assert "refused `git.test`" in await runner.say("sh git ls-remote https://git.test/a || :")
    question = await runner.run(request_hosts("git.test"))
    assert question.reply.startswith(b"Allow the agent to reach `git.test`?")
    assert b"Allowed: `git.test`" in (await runner.answer(question, "yes")).reply


@pytest.mark.suite("ci")
async def test_a_conversation_pushes_before_and_after_a_merge(mock, runner, clock):
    shop = Shop(runner)
    network = NetworkPlan(records=shop.home / "private")
    confine(shop, network=network, forges={"shop": plan_mock(mock, REMOTE)})
    write(shop.home / "secrets", f"SHOP_TOKEN={mock.token}")
    await shop.start(f"git clone -q {mock.bare} shop; git -C shop remote set-url origin {REMOTE}")
    settings = {
        "projects": {"shop": {"path": str(shop.home / "shop")}},
        "default_project": "shop",
        "env_files": [shop.home / "secrets"],
    }
    await runner.start(**settings)
    newest = shop.run(f"cd shop; {COMMIT} New; git push -q {mock.bare}; git rev-parse HEAD")
    shop.run("git -C shop reset -q --hard HEAD~; git -C shop config credential.helper store")
    shop.run(f"cd shop; git switch -qc wip; {COMMIT} Private")
    told = await runner.say("show prompt")
    await shop.enter()
    branch = shop.run("git branch --show-current")
    assert shop.run("git rev-parse HEAD") == newest
    assert "leaves out 1 local commit of wip" in told
    assert "credential.helper" not in told
    assert f"You can push the branch {branch}," in told
    assert read_manifest(shop.clone).base == "main"

    work = f"sh echo more >>file; git add .; {COMMIT} Work; git push"
    await runner.say(f"{work}; cat /proc/*/environ /proc/*/cmdline >~/seen")
    shop.run(
        f"grep -q FORGE_URL ~/private/seen; ! grep -r {mock.token} ~/private {runner.channels}"
    )
    assert mock.read_branch(branch) == shop.run("git rev-parse HEAD") != newest

    shop.run(f"""cd ~/shop; git switch -q main; git pull -q {mock.bare} {branch}
        {COMMIT} Later; git push {mock.bare}""")
    await runner.start(**settings)
    reply = asyncio.create_task(runner.say("show prompt"))
    limit = await clock.wait_for_timer(watch.MergeWatch.look_now)
    limit.cancel()  # so that the start waits for the remote, however slow that is
    assert MOVED in await reply
    await runner.say(work)
    assert mock.read_branch(f"{branch}-2") == shop.run("git rev-parse HEAD")

    await runner.start(checkouts_max=1, **settings)
    await runner.say("hello", session="second")
    assert not shop.clone.exists()
    assert "continues the pushed branch" in await shop.enter()

    write(shop.home / "secrets", "SHOP_TOKEN=another-token")  # while the agent is warm
    assert "expired or is invalid" in await runner.say("sh git fetch 2>&1 || :")


@pytest.mark.suite("ci")
async def test_a_pull_request_outlives_its_conversation(mock, runner, monkeypatch):
    monkeypatch.setattr(lookups, "FORGE_TIMEOUT_S", 60)
    shop = Shop(runner)
    network = NetworkPlan(records=shop.home / "private", hosts=("pypi.test",))
    confine(shop, network=network, forges={"shop": plan_mock(mock, REMOTE)})
    write(shop.home / "secrets", f"SHOP_TOKEN={mock.token}")
    await shop.start(f"git clone -q {mock.bare} shop; git -C shop remote set-url origin {REMOTE}")
    settings = {"projects": {"shop": {"path": str(shop.home / "shop")}}, "default_project": "shop"}
    await runner.start(env_files=[shop.home / "secrets"], **settings)
    work = f"echo more >>file; git add .; {COMMIT} Work; git push 2>&1 || :"
    assert "only these hosts: pypi.test." in await runner.say("show prompt")
    branch = re.search("Pushed `(.+?)`", await runner.say(f"sh {work}"))[1]
    mock.add_pull(branch)
    theirs = mock.add_commit(branch, {"theirs": "A fix\n"})
    mock.set_check(theirs, "unit", "failure")
    told = await runner.say("show prompt")
    assert f"pull request 1 is open for the branch `{branch}`" in told
    assert "do not force-push over them" in told
    assert "A check has failed. Somebody else has pushed" in told.splitlines()[-1]
    assert "Pushed" in await runner.say(f"sh git pull -q; {work}")
    reply = await runner.say(f"sh git reset -q --hard HEAD~2; {COMMIT} New; git push -f 2>&1 || :")
    assert f"would lose somebody else's change, commit {theirs[:7]}" in reply
    assert "The last push was refused." in reply

    shutil.rmtree(next(runner.channels.glob("branches-*")))  # as release 0.9 leaves it
    await runner.start(env_files=[shop.home / "secrets"], **settings)
    resume = f"sh git fetch -q; git switch -q {branch}; {work}"
    schedule = Chat(unprompted=True, one_off=True).encode().encode()
    assert "push was refused" in await runner.say(resume, session="schedule", chat=schedule)
    assert f"Pushed `{branch}`" in await runner.say(resume, session="second")

    mock.intercept = lambda request: release.wait() and None if "/api/" in request.path else None
    release = threading.Event()
    monkeypatch.setattr(lookups, "FORGE_TIMEOUT_S", 0.1)
    assert "The server could not be asked" in await runner.say(f"sh {work}", session="second")
    release.set()
