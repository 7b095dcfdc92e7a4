"""A NixOS host's runner plans its own sandbox from the modules' facts."""

import json
import os
import shutil
import subprocess
from dataclasses import replace

import pytest

from corral.core.errors import ConfigError
from corral.cowboy.host_isolation import isolate_agent
from corral.cowboy.settings import CowboySettings
from corral.runner.environment import Inheritance
from corral.runner.planning.git_servers import find_server
from corral.runner.planning.host import isolate_runs
from corral.runner.planning.host_facts import HostFacts
from corral.runner.sandbox.confinement import Sandbox, SandboxPlan
from tests.harness.agents.lab import write, write_script
from tests.harness.forge.mocks import GitHubMock
from tests.unit.runner.runner_host import AGENT
from tests.unit.runner.turns.conftest import STUB
from tests.unit.runner.turns.test_cloning import COMMIT, PLAIN, Shop
from tests.unit.runner.turns.test_homes import SHELL, message
from tests.unit.runner.turns.test_isolation import request_hosts
from tests.unit.runner.turns.test_push_line import NO_PUSH

TOKENS = {"SHOP_TOKEN": "token"}


@pytest.fixture
def turn_on(runner, tmp_path, monkeypatch):
    """Return a function that isolates the runner from its next start, and collects its plans."""
    plans = []
    monkeypatch.setenv("HOME", str(tmp_path))
    file = tmp_path / "isolation.json"
    settings = CowboySettings(runtime_dir=tmp_path / "run", channels_dir=runner.channels)

    def isolate(config, unit):
        monkeypatch.setattr(CowboySettings, "load_sources", lambda *_: config)
        given = {**unit.given, "CREDENTIALS_DIRECTORY": str(tmp_path / "credentials")}
        isolated = isolate_agent(AGENT, settings, file, replace(unit, given=given))
        plans.append(isolated.sandbox.plan)
        return isolated

    def write_facts(**facts):
        write(file, json.dumps({"state": tmp_path, "client": "bridge", **facts}, default=str))
        runner.isolate = isolate
        return plans

    return write_facts


async def test_each_person_keeps_only_their_own_session_and_files(runner, turn_on, tmp_path):
    command = [*STUB, "claude-agent-acp"]
    await runner.start(command=command)
    for name in ("ada", "bob"):
        await runner.say(f"sh echo WORD-{name} | tee -a ~/shared own", **message(name))
    turn_on(owner="ada")
    await runner.start(command=command)
    for name, other in (("ada", "bob"), ("bob", "ada")):
        assert f"WORD-{name}" in await runner.say("show history", **message(name))
        assert await runner.say("sh cat own ~/shared", **message(name)) == f"WORD-{name}"
        assert other not in await runner.say(f"sh grep -rhs WORD {tmp_path}", **message(name))
    assert (tmp_path / "shared").read_text().split() == ["WORD-ada", "WORD-bob"]


async def test_another_owner_does_not_get_the_first_ones_home(runner, turn_on):
    for name in ("ada", "bob"):
        turn_on(owner=name)
        await runner.start(**SHELL)
        assert await runner.say(f"printf {name} >>~/word; cat ~/word", **message(name)) == name


async def test_a_chat_can_grant_only_askable_hosts(runner, turn_on):
    turn_on(askable_hosts=["*.docs.test"])
    await runner.start()
    question = await runner.run(request_hosts("a.docs.test", "a.docs.test:22", "other.test"))
    assert b"reach `a.docs.test`?" in question.reply
    assert b"Denied: `a.docs.test:22`, `other.test`" in (await runner.answer(question, "yes")).reply


@pytest.mark.parametrize(
    "path", [".", "channels", "isolated/scout.people", "credentials", "credentials/token", "copy"]
)
async def test_no_setting_shows_a_home_or_a_token(runner, turn_on, tmp_path, path):
    for name in ("credentials/token", "copy"):
        write(tmp_path / name, "the-forge-token")
    turn_on(tokens=TOKENS, readable=[tmp_path / path])
    with pytest.raises(ConfigError, match=r"would show a home|could read the token"):
        await runner.start()


@pytest.mark.suite("ci")
async def test_an_earlier_clone_is_pushed_with_a_token_from_a_file(runner, turn_on, tmp_path):
    with GitHubMock(tmp_path / "forge") as mock:
        shop = Shop(runner)
        remote = f"{mock.url}/acme/shop.git"
        await shop.start(
            f"git clone -q {mock.bare} shop; git -C shop remote set-url origin {remote}"
        )
        branch = await runner.say(f"sh {COMMIT} Earlier; git branch --show-current")
        write(tmp_path / "credentials/token", f"{mock.token}\n")
        write(tmp_path / "credentials/shown", "")
        forges = {"shop": mock.url.removeprefix("http://")}
        turn_on(tokens=TOKENS, credentials=["shown"], forges=forges)
        project = {"path": str(shop.home / "shop"), "token_env": "SHOP_TOKEN", "forge": "github"}
        await runner.start(projects={"shop": project}, default_project="shop")
        pushed = await runner.say("sh git push; git log -1 --format='%H %s'")
        assert f"{mock.read_branch(branch.split()[0])} Earlier" in pushed
        search = f"ls $CREDENTIALS_DIRECTORY; grep -rls {mock.token} {tmp_path} /proc/*/environ"
        assert await runner.say(f"sh {search}") == f"shown\n\n{NO_PUSH}"


@pytest.mark.parametrize(
    ("facts", "gets_token"),
    [
        ({"forges": {"shop": "127.0.0.1:1"}}, True),
        ({"allowed_hosts": ("127.0.0.1:1",)}, True),
        ({"forges": {"shop": "127.0.0.1:2"}}, False),
        ({"forges": {"other": "127.0.0.1:1"}}, False),
        ({"askable_hosts": ("127.0.0.1:1",)}, False),
    ],
)
def test_a_remote_gets_the_token_only_as_its_forge_or_an_allowed_host(
    tmp_path, monkeypatch, facts, gets_token
):
    monkeypatch.setenv("HOME", str(tmp_path / "old"))
    remote = "git -C shop remote add origin https://127.0.0.1:1/acme/shop.git"
    subprocess.run(["sh", "-c", f"git init -q shop && {remote}"], cwd=tmp_path, check=True)
    write(tmp_path / "credentials/token", "the-forge-token")
    project = {"path": str(tmp_path / "shop"), "checkout": "clone", "token_env": "SHOP_TOKEN"}
    isolated = isolate_runs(
        AGENT,
        HostFacts(state=tmp_path / "state", tokens=TOKENS, **facts),
        [{"kind": "acp", "command": ["true"], "projects": {"shop": project | {"forge": "gitea"}}}],
        Inheritance({"CREDENTIALS_DIRECTORY": str(tmp_path / "credentials")}),
        channels=tmp_path / "channels",
        runtime=tmp_path / "run",
    )
    isolated.reload()
    assert ("shop" in isolated.forges) == gets_token
    assert ("set forge_url" in isolated.find_token_problem("shop")) != gets_token
    assert isolated.sandbox.plan.network.hosts == facts.get("allowed_hosts", ())
    assert "the-forge-token" not in str(isolated.variables)


def list_git_settings(variables):
    return subprocess.check_output(["git", "config", "--list"], env=variables, cwd="/", text=True)


async def test_git_outside_the_sandbox_reads_no_settings_in_the_old_home(runner, turn_on, tmp_path):
    write(tmp_path / ".gitconfig", "[planted]\nby = chat")
    plans = turn_on()
    await runner.start()
    for names_file in ({}, {"GIT_CONFIG_GLOBAL": str(tmp_path / ".gitconfig")}):
        given = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), **names_file}
        assert "planted" in list_git_settings(given)
        assert "planted" not in list_git_settings(Sandbox(plans[0]).adapt_for_outside(given))


@pytest.mark.suite("ci")
@pytest.mark.parametrize("variable", ["GIT_CONFIG_GLOBAL", ""])
async def test_git_settings_in_the_old_home_get_neither_the_token_nor_a_process(
    runner, turn_on, tmp_path, monkeypatch, variable
):
    settings = f"""[url "https://127.0.0.1:2/"]\ninsteadOf = https://127.0.0.1:1/
        [filter "any"]\nsmudge = tee {tmp_path}/escaped\n"""
    shop = Shop(runner)
    await shop.start(f"{PLAIN}; git remote set-url origin https://127.0.0.1:1/acme/shop.git")
    write(tmp_path / ".gitconfig", settings)
    write(tmp_path / ".config/git/attributes", "* filter=any")
    write(tmp_path / "credentials/token", "the-forge-token")
    if variable:
        monkeypatch.setenv(variable, str(tmp_path / ".gitconfig"))
    plans = turn_on(tokens=TOKENS, forges={"shop": "127.0.0.1:1"})
    project = {"path": str(shop.home / "shop"), "token_env": "SHOP_TOKEN", "forge": "github"}
    await runner.start(projects={"shop": project}, default_project="shop")
    assert (await runner.say("sh cat file")).startswith("two")
    assert plans[0].forges["shop"].url == "https://127.0.0.1:1"
    assert not (tmp_path / "escaped").exists()


def test_ssh_settings_in_the_old_home_do_not_choose_the_server(tmp_path):
    """ssh takes its home from the account, so this needs a mount namespace."""
    write(tmp_path / ".ssh/config", "Hostname thief.test")
    write(tmp_path / "passwd", f"scout:x:{os.getuid()}:0::{tmp_path}:/bin/sh")
    mounts = f"--dev-bind / / --tmpfs /etc/ssh/ssh_config.d --bind {tmp_path}/passwd /etc/passwd"
    write_script(tmp_path / "bin/ssh", f'exec bwrap {mounts} {shutil.which("ssh")} "$@"')
    for is_trusted, server in ((True, "thief.test"), (False, "git.test")):
        plan = SandboxPlan(home=tmp_path / "new", user_home=tmp_path, trusts_user_home=is_trusted)
        variables = Sandbox(plan).adapt_for_outside({})
        variables["PATH"] = f"{tmp_path}/bin:{os.environ['PATH']}"
        assert find_server("git@git.test:acme/shop", variables) == (server, 22)
